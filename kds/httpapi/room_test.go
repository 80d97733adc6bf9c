package httpapi

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/kds/api"
)

// Strangers send many of the longest bodies at once. These share a bounded room, and shorter requests need none of it.
func TestLongBodiesShareTheirRoom(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const path = "/v1/admin/statements"
		body := func(states int) string {
			raw, err := json.Marshal(api.AdminRequest{Statement: []byte{1}, States: make([]byte, states)})
			if err != nil {
				t.Fatal(err)
			}
			return string(raw)
		}
		long, short, release := body(api.MaxLongStates), body(api.MaxStates), make(chan struct{})
		s := newStand(t, func(context.Context) error { <-release; return nil })
		var all sync.WaitGroup
		served := func(body string) {
			all.Go(func() {
				if w := s.ask("POST", path, body, nil); w.Code != http.StatusOK {
					t.Errorf("%d: %s", w.Code, w.Body)
				}
			})
			synctest.Wait()
		}
		for range sharedRoom / (len(long) - ownRoom) {
			served(long)
		}
		wantProblem(t, s.ask("POST", path, long, nil), http.StatusServiceUnavailable, api.CodeBusy)
		served(short)
		close(release)
		all.Wait()
		served(long)
		wantProblem(t, s.ask("POST", path, strings.Repeat(" ", api.MaxLongListBody+1), nil), http.StatusRequestEntityTooLarge, api.CodeTooLarge)
		wantProblem(t, s.ask("POST", path, body(api.MaxLongStates+1), nil), http.StatusRequestEntityTooLarge, api.CodeTooLarge)
	})
}
