package httpapi

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/kds/api"
)

// Long bodies from unauthenticated clients share a bounded amount of memory. Short requests need none of it.
func TestLongBodiesShareAMemoryLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const path, short, beyond = "/v1/admin/statements", `{"statement":"AAAA"}`, 1000
		release := make(chan struct{})
		h, err := newHandler(Config{Service: &fake{do: func(context.Context) error { <-release; return nil }}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		const others = sharedBodyBytes - 5*beyond/2 // leaves capacity for two long bodies
		h.sharedBytes.Store(others)
		s, long := &fixture{handler: h.newRouter(routes)}, short+strings.Repeat(" ", perRequestBodyBytes+beyond-len(short))
		var all sync.WaitGroup
		served := func(body string) {
			all.Go(func() {
				if w := s.sendRequest("POST", path, body, nil); w.Code != http.StatusOK {
					t.Errorf("POST within the limit: got %d %s, want 200", w.Code, w.Body)
				}
			})
			synctest.Wait()
		}
		served(long)
		served(long)
		wantProblem(t, s.sendRequest("POST", path, long, nil), http.StatusServiceUnavailable, api.CodeBusy)
		served(short)
		close(release)
		all.Wait()
		if taken := h.sharedBytes.Load(); taken != others {
			t.Errorf("%d bytes are taken after the requests have ended, want %d", taken, others)
		}
		wantProblem(t, s.sendRequest("POST", path, strings.Repeat(" ", api.MaxLongListBody+1), nil), http.StatusRequestEntityTooLarge, api.CodeTooLarge)
		if err := (&api.AdminRequest{Statement: []byte{1}, States: make([]byte, api.MaxLongStates+1)}).Check(); !errors.Is(err, api.ErrTooLarge) {
			t.Errorf("a list that is too long: got %v, want ErrTooLarge", err)
		}
	})
}

// An unauthenticated client fills a long body with empty elements, each of which would take far more memory than its three
// bytes. The test measures the whole process, so it is not parallel.
func TestLongBodiesOfManyMembers(t *testing.T) {
	h, err := New(Config{Service: &fake{}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	const members = api.MaxLongListBody/3 - 20
	for path, body := range map[string]string{
		"/v1/admin/statements": `{"statement":"AAAA","approvals":[` + strings.Repeat(`{},`, members) + `{}]}`,
		"/v1/policies":         `{"signatures":[` + strings.Repeat(`"",`, members) + `""]}`,
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		w := (&fixture{handler: h}).sendRequest("POST", path, body, nil)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; used > 8*api.MaxLongListBody {
			t.Errorf("%s: a body of %d bytes has taken %d, want at most %d", path, len(body), used, 8*api.MaxLongListBody)
		}
		wantProblem(t, w, http.StatusRequestEntityTooLarge, api.CodeTooLarge)
	}
}
