package engine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// onlyFetch is a Host that does not let calls sleep.
type onlyFetch struct {
	*testHost
	body io.ReadCloser
}

func (h onlyFetch) Fetch(context.Context, *FetchRequest) (*FetchResponse, error) {
	return &FetchResponse{Status: 200, Body: h.body}, nil
}

// A second concurrent read of a body is refused, even through the host primitive. Decompressors are not safe for concurrent use:
// they write to memory outside the sandbox, and would panic.
func TestBodiesHaveOneReader(t *testing.T) {
	t.Parallel()
	// The operations are 20 fetch, 21 read, 22 cancel, 23 wait and 24 result. The result -5 is refuseInvalid.
	const script = `(host) => {
		const end = () => { const id = host(23, -1); host(24); return id };
		const id = host(20, '{"Method":"GET","URL":"https://a"}', undefined);
		if (end() !== id) return "no response";
		const said = [];
		for (let i = 0; i < 3; i++) {
			const reads = [host(21, id), host(21, id), host(21, id)];
			said.push(reads[0] === end(), reads[1], reads[2]);
		}
		const given = host(21, id);
		host(22, given); // a piece is missing from here on
		said.push(host(21, id), host(22, id), host(21, id));
		return String(said);
	}`
	if got, want := string(withPrimitive(t, onlyFetch{newHost(), newBody(iotest.OneByteReader(strings.NewReader("hello")))}, script)), "true,-5,-5,true,-5,-5,true,-5,-5,-5,,-5"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// A call still ends after it has aborted more requests than may be in flight at once.
func TestAbortedFetches(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export async function f(n) {
		for (let i = 0; i < n; i++) { const c = new AbortController(); fetch("https://a", { signal: c.signal }).catch(() => {}); c.abort(); }
		return n; }`)
	host := newWeb(func(ctx context.Context, _ *FetchRequest) (*FetchResponse, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := p.Call(ctx, "f", []byte("[500]"), host)
		done <- err
	}()
	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-ctx.Done():
		t.Error("the call goes on for ever")
	}
}

// A panic while handling a server's response fails only that call, and does not crash the process.
func TestPanickingRequest(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export const f = async () => (await fetch("https://a")).text()`)
	for name, host := range map[string]*webHost{
		"a request": newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) { panic("secret") }),
		"a read": newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) {
			return &FetchResponse{Status: 200, Body: newBody(panickingBody{})}, nil
		}),
	} {
		if _, err := p.Call(t.Context(), "f", []byte("[]"), host); !errors.Is(err, errPanic) || !errors.Is(err, ErrHost) || strings.Contains(err.Error(), "secret") {
			t.Errorf("a panic in %s: %v, want errPanic and ErrHost without the panic's text", name, err)
		}
	}
}

type panickingBody struct{}

func (panickingBody) Read([]byte) (int, error) { panic("secret") }

func TestBrokenConnectionIsNotTheEndOfABody(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export const f = async () => (await fetch("https://a")).text()`)
	broken := fmt.Errorf("the connection broke: %w", io.EOF)
	for name, host := range map[string]*webHost{
		"a request with io.EOF":   newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) { return nil, io.EOF }),
		"a request that wraps it": newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) { return nil, broken }),
		"a read that wraps it": newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) {
			truncated := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(broken))
			return &FetchResponse{Status: 200, Body: newBody(truncated)}, nil
		}),
	} {
		_, err := p.Call(t.Context(), "f", []byte("[]"), host)
		if !errors.Is(err, ErrHost) || !errors.Is(err, io.EOF) {
			t.Errorf("%s: %v, want the host's error", name, err)
		}
	}
}

// failsOnceBody returns an error together with its data, and io.EOF afterwards.
type failsOnceBody struct{ failed bool }

func (b *failsOnceBody) Read(p []byte) (int, error) {
	if b.failed {
		return 0, io.EOF
	}
	b.failed = true
	return copy(p, "half"), io.ErrUnexpectedEOF
}

func TestErrorThatArrivesWithDataFailsTheBody(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export const f = async () => (await fetch("https://a")).text()`)
	host := newWeb(func(context.Context, *FetchRequest) (*FetchResponse, error) {
		return &FetchResponse{Status: 200, Body: newBody(&failsOnceBody{})}, nil
	})
	_, err := p.Call(t.Context(), "f", []byte("[]"), host)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("%v, want the reader's error", err)
	}
}
