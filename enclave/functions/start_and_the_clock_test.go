package functions

import (
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// What a call from Start stores happens once, whatever the clock says.
func TestStartHappensOnceWhateverTheClockSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		w := newLocalWorld(t, withRegisters, func(c *Config) {
			c.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		w.deploy("p", "v1", 1)
		c := w.client("p", "v1")
		c.Once, c.Target.Registered = true, true
		c.HTTP = &http.Client{Transport: relapsing(t, w, func() {
			synctest.Wait() // the call has run
			ahead.Store(int64(records.ResultsKept + time.Hour))
			w.host.pool.Worker.Wake(wire.ProjectID(w.project("p"))) // as a schedule does, or any call that uses kv
			synctest.Wait()
		})}
		began := time.Now()
		_, err := c.Start(t.Context(), "add", args("paid"))
		took := time.Since(began)
		synctest.Wait()
		if got := call(t, w.client("p", "v1"), "get", "paid"); got != `"x"` {
			t.Errorf("one Start, which returned %v after %v, has left %s", err, took, got)
		}
	})
}
