package functions

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// A call of which Result has said that it was never accepted is not accepted afterwards. Start sends its callers to Result after an unknown
// outcome.
func TestNeverAcceptedIsForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		c := s.deploys("p", "v1", Settings{})
		var held *http.Request
		c.Once, c.HTTP = true, &http.Client{Transport: tripper(func(r *http.Request) (*http.Response, error) {
			if r.Method != http.MethodPost || held != nil {
				return s.RoundTrip(r)
			}
			held = r.Clone(t.Context())
			held.Body, _ = r.GetBody()
			return nil, errors.New("the load balancer has given up")
		})}
		id, err := c.Start(t.Context(), "add", args("paid"))
		if !errors.Is(err, ErrUnknown) {
			t.Fatal(err)
		}
		_, told := c.Result(t.Context(), id)
		if !errors.Is(told, ErrRefused) || errors.Is(told, ErrUnknown) {
			return // the caller knows that it may still happen
		}
		if _, err := c.Start(t.Context(), "add", args("paid")); err != nil {
			t.Fatal(err)
		}
		if _, err := s.RoundTrip(held); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if got := call(t, c, "get", "paid"); got != `"x"` {
			t.Errorf("the caller was told %q, has started the call again, and the data has %s", told, got)
		}
	})
}
