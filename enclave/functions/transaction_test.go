package functions

import (
	"testing"
	"testing/synctest"
)

// A call that asks another server cannot run again. So it begins with the newest data, and not with those that admitted it.
func TestRequestsBeginWithTheNewestData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.deploys("p", "v1", Settings{Fetch: []string{"https://api.example"}})
		call(t, s.at(0, "p", "v1"), "add", "a")
		before, err := s.host0().projects[s.project("p")].store.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan error)
		go func() {
			_, err := s.at(0, "p", "v1").Call(t.Context(), "askAdd", args("a"))
			ended <- err
		}()
		synctest.Wait() // it is admitted, and waits for the writer before it
		call(t, s.at(1, "p", "v1"), "add", "a")
		before.Rollback()
		s.entered()
		s.resume()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A reader sees the commit of another host while a writer is under way. That writer is late, and nobody has put back anything.
func TestLateWriterReportsNoRollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		s.deploys("p", "v1", Settings{})
		call(t, s.at(0, "p", "v1"), "add", "a")
		call(t, s.at(0, "p", "v1"), "get", "b") // shows that the function only reads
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
