package httpserver

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

func TestReadBody(t *testing.T) {
	t.Parallel()
	const most = 300 << 10
	cut := errors.New("cut")
	for name, tc := range map[string]struct {
		size, declared int64 // the body's real length, and its Content-Length
		fails          error // returned by the reader after the body
		memoryLimit    int64
		want           error
	}{
		"nothing":               {},
		"small":                 {size: 10, declared: 10},
		"all":                   {size: most, declared: most, memoryLimit: most},
		"of its own":            {size: Own - 1, declared: Own - 1},
		"unknown length":        {size: most, declared: -1, memoryLimit: most},
		"says too much":         {size: most + 1, declared: most + 1, want: ErrTooLarge},
		"has too much":          {size: most + 1, declared: -1, memoryLimit: most, want: ErrTooLarge},
		"over the memory limit": {size: most, declared: most, memoryLimit: 100 << 10, want: ErrNoRoom},
		"cut":                   {size: 10, declared: 20, fails: io.ErrUnexpectedEOF, want: ErrCut},
		"another failure":       {size: 10, declared: 20, fails: cut, want: cut},
		"slow":                  {size: 10, declared: 20, fails: os.ErrDeadlineExceeded, want: ErrSlow},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sent := bytes.Repeat([]byte("x"), int(tc.size))
			var body io.Reader = bytes.NewReader(sent)
			if tc.fails != nil {
				body = io.MultiReader(body, iotest.ErrReader(tc.fails))
			}
			r := httptest.NewRequest("POST", "/", body)
			r.ContentLength = tc.declared
			taken := int64(0)
			got, err := ReadBody(httptest.NewRecorder(), r, most, func(more int64) bool {
				taken += more
				return taken <= tc.memoryLimit
			})
			if !errors.Is(err, tc.want) {
				t.Errorf("ReadBody: %v, want %v", err, tc.want)
			}
			if err == nil && !bytes.Equal(got, sent) {
				t.Errorf("ReadBody returned %d bytes that differ from the %d sent", len(got), len(sent))
			}
			if err != nil && got != nil {
				t.Errorf("ReadBody returned %d bytes with the error %v, want nil", len(got), err)
			}
		})
	}
	r := httptest.NewRequest("POST", "/", bytes.NewReader(make([]byte, most)))
	if got, err := ReadBody(httptest.NewRecorder(), r, most, nil); err != nil || len(got) != most {
		t.Errorf("without a budget: %d bytes, %v", len(got), err)
	}
}

// A body gets a grace period of 5 s, and one more second for every 32 KiB received. So a client that stalls after 320 KiB is cut off
// after about 15 s, without waiting for the server's own timeout.
func TestPace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var err error
		var took time.Duration
		l, stop := startServer(t, Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			began := time.Now()
			_, err = io.Copy(io.Discard, io.LimitReader(Pace{Grace: 5 * time.Second, Rate: 32 << 10}.Body(w, r), 1<<20))
			took = time.Since(began)
		})})
		c := l.dial(other)
		defer c.Close()
		go func() {
			io.WriteString(c, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\n")
			c.Write(make([]byte, 320<<10)) // for ten seconds more
		}()
		_, _ = io.Copy(io.Discard, c)
		if !errors.Is(err, os.ErrDeadlineExceeded) || took < 15*time.Second || took > 17*time.Second {
			t.Errorf("the body ended after %v with %v", took, err)
		}
		stop()
	})
}

func TestStallTimeoutLeavesTheServerItsBodyAndForm(t *testing.T) {
	t.Parallel()
	original := httptest.NewRequest("POST", "/", strings.NewReader("--b\r\nContent-Disposition: form-data; name=a\r\n\r\n1\r\n--b--\r\n"))
	original.Header.Set("Content-Type", "multipart/form-data; boundary=b")
	body := original.Body
	withBodyStallTimeout(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if original.Body != body {
			t.Errorf("the server's request has a body of type %T", original.Body)
		}
		if err := r.ParseMultipartForm(0); err != nil {
			t.Error(err)
		}
	})).ServeHTTP(httptest.NewRecorder(), original)
	if original.MultipartForm == nil {
		t.Error("the server's request lacks the form, so the server would not remove its temporary files")
	}
}

func TestHandlerGetsUndeclaredTrailers(t *testing.T) {
	t.Parallel()
	original, err := http.ReadRequest(bufio.NewReader(strings.NewReader(
		"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nSum: 1\r\n\r\n")))
	if err != nil {
		t.Fatal(err)
	}
	var sum string
	withBodyStallTimeout(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, err = io.ReadAll(r.Body)
		sum = r.Trailer.Get("Sum")
	})).ServeHTTP(httptest.NewRecorder(), original)
	if err != nil || sum != "1" {
		t.Errorf("the trailer is %q and the error %v, want 1", sum, err)
	}
}
