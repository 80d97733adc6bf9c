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

// Strangers send many long bodies at once. These share a bounded room, and shorter requests need none of it.
func TestLongBodiesShareTheirRoom(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const path, short, beyond = "/v1/admin/statements", `{"statement":"AAAA"}`, 1000
		release := make(chan struct{})
		h, err := newHandler(Config{Service: &fake{do: func(context.Context) error { <-release; return nil }}, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		const others = sharedBodyBytes - 5*beyond/2 // they leave room for two
		h.sharedBytes.Store(others)
		s, long := &stand{handler: h.newRouter(routes)}, short+strings.Repeat(" ", perRequestBodyBytes+beyond-len(short))
		var all sync.WaitGroup
		served := func(body string) {
			all.Go(func() {
				if w := s.ask("POST", path, body, nil); w.Code != http.StatusOK {
					t.Errorf("%d: %s", w.Code, w.Body)
				}
			})
			synctest.Wait()
		}
		served(long)
		served(long)
		wantProblem(t, s.ask("POST", path, long, nil), http.StatusServiceUnavailable, api.CodeBusy)
		served(short)
		close(release)
		all.Wait()
		if taken := h.sharedBytes.Load(); taken != others {
			t.Errorf("%d bytes are taken after the requests have ended", taken)
		}
		wantProblem(t, s.ask("POST", path, strings.Repeat(" ", api.MaxLongListBody+1), nil), http.StatusRequestEntityTooLarge, api.CodeTooLarge)
		if err := (&api.AdminRequest{Statement: []byte{1}, States: make([]byte, api.MaxLongStates+1)}).Check(); !errors.Is(err, api.ErrTooLarge) {
			t.Errorf("a list that is too long: %v", err)
		}
	})
}

// A stranger fills a long body with empty members, each of which would take far more memory than its three bytes. The test counts all memory of
// the process, so it runs alone.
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
		w := (&stand{handler: h}).ask("POST", path, body, nil)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; used > 8*api.MaxLongListBody {
			t.Errorf("%s: a body of %d bytes has taken %d", path, len(body), used)
		}
		wantProblem(t, w, http.StatusRequestEntityTooLarge, api.CodeTooLarge)
	}
}
