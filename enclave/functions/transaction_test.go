package functions

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/client"
)

// A call that fetches cannot be rerun. So it must start on the newest data, not on the data from when it was admitted.
func TestRequestsBeginWithTheNewestData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.partitionHosts()
		s.deployNext("p", "v1", client.Settings{Fetch: []string{"https://api.example"}})
		mustCall(t, s.clientAt(0, "p", "v1"), "add", "a")
		before := make(chan error)
		go func() {
			_, err := s.clientAt(0, "p", "v1").Call(t.Context(), "askAdd", args("b"))
			before <- err
		}()
		s.awaitPausedCall()
		ended := make(chan error)
		go func() {
			_, err := s.clientAt(0, "p", "v1").Call(t.Context(), "askAdd", args("a"))
			ended <- err
		}()
		synctest.Wait() // the second call is admitted, and waits for the first one's write lock
		mustCall(t, s.clientAt(1, "p", "v1"), "add", "a")
		s.resumeCall()
		s.awaitPausedCall()
		s.resumeCall()
		if err := errors.Join(<-before, <-ended); err != nil {
			t.Error(err)
		}
	})
}

// A reader sees another host's commit while a local writer still works on older data. That must not count as a rollback.
func TestLateWriterReportsNoRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.partitionHosts()
		s.deployNext("p", "v1", client.Settings{})
		mustCall(t, s.clientAt(0, "p", "v1"), "add", "a")
		mustCall(t, s.clientAt(0, "p", "v1"), "get", "b") // teaches the host that the function only reads
		ended := make(chan error)
		go func() {
			_, err := s.clientAt(0, "p", "v1").Call(t.Context(), "addSlowly", args("a"))
			ended <- err
		}()
		s.awaitPausedCall()
		mustCall(t, s.clientAt(1, "p", "v1"), "add", "b")
		mustCall(t, s.clientAt(0, "p", "v1"), "get", "b")
		s.resumeCall()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A writing call starts without checking for a newer deployment. It must not be refused under the caller limits of a replaced one.
func TestReplacedCallerLimitsDoNotApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.partitionHosts()
		c := s.clientAt(0, "p", "v1")
		c.Target.Key = make([]byte, client.CallerKeySize)
		for i, perMinute := range []int{1, 100} {
			settings := client.Settings{Callers: []client.Caller{{Name: "a", Key: client.HashCallerKey(c.Target.Key), PerMinute: perMinute}}}
			must(s.clientAt(1, "p", "v1").DeployWith(t.Context(), s.owner, "p", []byte("v1"), uint64(i+1), settings))
			mustCall(t, c, "add", "a")
		}
	})
}
