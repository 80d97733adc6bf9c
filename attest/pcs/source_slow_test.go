package pcs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki/pcsserver"
)

// A download goes on when its only caller gives up, and a later caller finds the result.
func TestSlowAnswerOfIntelOutlivesTheAttempt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newFixtureAt(t, time.Now, nil)
		source := b.newSource(t, b.newClient(t, nil), nil)
		defer source.Close()
		b.server.Inject(pcsserver.TCBInfo, -1, pcsserver.Slow(6*time.Second))
		attempt, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		set, err := source.Get(attempt, defaultRequest())
		checkError(t, "first attempt", set, err, pcs.ErrTimeout)

		time.Sleep(2 * time.Second)
		if _, err := source.Get(attempt, defaultRequest()); err != nil { // the attempt has ended, so only the cache can answer
			t.Errorf("after the answer: got %v, want the cached set", err)
		}
		if n := b.countRequests(pcsserver.TCBInfo); n != 1 {
			t.Errorf("%d fetches, want 1", n)
		}
	})
}
