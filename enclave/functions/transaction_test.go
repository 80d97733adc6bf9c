package functions

import (
	"errors"
	"testing"
	"testing/synctest"
)

// A call that fetches cannot be rerun. So it must start on the newest data, not on the data from when it was admitted.
func TestRequestsBeginWithTheNewestData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.cutApart()
		s.deploys("p", "v1", Settings{Fetch: []string{"https://api.example"}})
		call(t, s.at(0, "p", "v1"), "add", "a")
		before := make(chan error)
		go func() {
			_, err := s.at(0, "p", "v1").Call(t.Context(), "askAdd", args("b"))
			before <- err
		}()
		s.entered()
		ended := make(chan error)
		go func() {
			_, err := s.at(0, "p", "v1").Call(t.Context(), "askAdd", args("a"))
			ended <- err
		}()
		synctest.Wait() // the second call is admitted, and waits for the first one's write lock
		call(t, s.at(1, "p", "v1"), "add", "a")
		s.resume()
		s.entered()
		s.resume()
		if err := errors.Join(<-before, <-ended); err != nil {
			t.Error(err)
		}
	})
}

// A reader sees another host's commit while a local writer still works on older data. That must not count as a rollback.
func TestLateWriterReportsNoRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.cutApart()
		s.deploys("p", "v1", Settings{})
		call(t, s.at(0, "p", "v1"), "add", "a")
		call(t, s.at(0, "p", "v1"), "get", "b") // teaches the host that the function only reads
		ended := make(chan error)
		go func() {
			_, err := s.at(0, "p", "v1").Call(t.Context(), "addSlowly", args("a"))
			ended <- err
		}()
		s.entered()
		call(t, s.at(1, "p", "v1"), "add", "b")
		call(t, s.at(0, "p", "v1"), "get", "b")
		s.resume()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A writing call starts without checking for a newer deployment. It must not be refused under the caller limits of a replaced one.
func TestReplacedLimitsRefuseNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.cutApart()
		c := s.at(0, "p", "v1")
		c.Target.Key = make([]byte, CallerKeySize)
		for i, perMinute := range []int{1, 100} {
			settings := Settings{Callers: []Caller{{Name: "a", Key: HashCallerKey(c.Target.Key), PerMinute: perMinute}}}
			must(s.at(1, "p", "v1").DeployWith(t.Context(), s.owner, "p", []byte("v1"), uint64(i+1), settings))
			call(t, c, "add", "a")
		}
	})
}
