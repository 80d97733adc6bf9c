package functions

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/testing/ratiotest"
)

// BenchmarkSealedEcho compares, in one run, a warm sealed call of a JavaScript
// function inside the enclave with the engine's own time for the same call. The
// caller's side, sealing and opening, is timed apart.
func BenchmarkSealedEcho(b *testing.B) {
	const code = "export async function echo(x) { return x }"
	runner, err := realRunner()
	if err != nil {
		b.Fatal(err)
	}
	w := newTestHost(b, func(c *Config) { c.Runner = runner })
	w.deploy("p", code, 1)
	c := w.client("p", code)
	b.Run("engine", func(b *testing.B) {
		program, err := runner.Load(b.Context(), []byte(code))
		if err != nil {
			b.Fatal(err)
		}
		defer program.Close(b.Context())
		host := bareHost{}
		for b.Loop() {
			if _, err := program.Call(b.Context(), "echo", []byte(`["hello, world"]`), host); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("enclave", func(b *testing.B) {
		b.ReportAllocs()
		var sealed [][]byte // beforehand: the caller's side is not measured here
		for b.Loop() {
			if len(sealed) == 0 {
				b.StopTimer()
				for range 1000 {
					request, _ := w.captureCall(c, "echo", "hello, world")
					sealed = append(sealed, request)
				}
				b.StartTimer()
			}
			if _, err := w.host.Call(b.Context(), c.Target.Project, "echo", c.Target.Code, sealed[0]); err != nil {
				b.Fatal(err)
			}
			sealed = sealed[1:]
		}
	})
	b.Run("caller", func(b *testing.B) {
		sealed, opener := w.captureCall(c, "echo", "hello, world")
		reply, err := w.host.Call(b.Context(), c.Target.Project, "echo", c.Target.Code, sealed)
		if err != nil {
			b.Fatal(err)
		}
		for b.Loop() {
			w.captureCall(c, "echo", "hello, world")
			if _, err := opener.OpenReply(reply); err != nil {
				b.Fatal(err)
			}
		}
	})
}

// bareHost is the engine.Host of a function without kv.
type bareHost struct{ engine.Host }

func (bareHost) Now() time.Time { return time.Now() }

func (bareHost) Random(p []byte) error {
	_, err := rand.Read(p)
	return err
}

// BenchmarkCall measures what sealing, opening and bookkeeping add to a function:
// the fake engine costs nothing, and the call has no kv operations.
func BenchmarkCall(b *testing.B) {
	benchmarkSealedCall(b, "echo")
}

// BenchmarkPut adds one commit to a store whose fsync costs nothing.
func BenchmarkPut(b *testing.B) {
	benchmarkSealedCall(b, "put", "k", "v")
}

func benchmarkSealedCall(b *testing.B, function string, list ...string) {
	w := newTestHost(b)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	b.ReportAllocs()
	for b.Loop() {
		sealed, opener := w.captureCall(c, function, list...)
		reply, err := w.host.Call(b.Context(), c.Target.Project, function, c.Target.Code, sealed)
		if err != nil {
			b.Fatal(err)
		}
		if _, err := opener.OpenReply(reply); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkHTTP compares a sealed call with its caller, over HTTP, with the same server answering a constant to a request of
// the same size: go test -run '^$' -bench HTTP/ratio -benchtime 1x -v ./enclave/functions
func BenchmarkHTTP(b *testing.B) {
	const code = "export const echo = (x) => x"
	runner, err := realRunner()
	if err != nil {
		b.Fatal(err)
	}
	w := newTestHost(b, func(c *Config) { c.Runner = runner })
	w.deploy("p", code, 1)
	c := w.client("p", code)
	sealed, _ := w.captureCall(c, "echo", "hello, world")
	answer, err := w.host.Call(b.Context(), c.Target.Project, "echo", c.Target.Code, sealed)
	if err != nil {
		b.Fatal(err)
	}
	requestBody, err := json.Marshal(wire.CallDocument{CodeHash: c.Target.Code.String(), Request: sealed})
	if err != nil {
		b.Fatal(err)
	}
	responseBody, err := json.Marshal(wire.ReplyDocument{Reply: answer})
	if err != nil {
		b.Fatal(err)
	}
	constant := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		_, _ = w.Write(responseBody)
	}))
	b.Cleanup(constant.Close)
	ask := func() error {
		r, err := c.HTTP.Post(constant.URL, "application/json", bytes.NewReader(requestBody))
		if err != nil {
			return err
		}
		defer r.Body.Close()
		_, err = io.Copy(io.Discard, r.Body)
		return err
	}
	call := func() error {
		_, err := c.Call(b.Context(), "echo", []byte(`["hello, world"]`))
		return err
	}
	for _, side := range []struct {
		name string
		run  func() error
	}{{"constant", ask}, {"sealed", call}} {
		b.Run(side.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if err := side.run(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	b.Run("ratio", func(b *testing.B) { ratiotest.Compare(b, "sealed", ask, call) })
}
