package functions

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A host without registers does not start on a database whose hosts' store has one.
func TestHostWithoutRegistersStopsNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 2)
		c := s.deploys("p", "v1", Settings{})
		call(t, c, "add", "count")

		cfg := s.cfg
		cfg.Registers, cfg.NoFreshnessUnsafe, cfg.Files, cfg.Address = nil, true, persisttest.NewFiles(), "http://host-9"
		if host, err := New(t.Context(), cfg); err == nil { // the operator notices the wrong line, and stops it
			_ = host.Close()
		}
		time.Sleep(10 * time.Minute)
		if _, err := c.Call(t.Context(), "add", args("count")); err != nil {
			t.Errorf("ten minutes later: %v", err)
		}
		cfg = s.cfg
		cfg.Files = persisttest.NewFiles()
		host, err := New(t.Context(), cfg)
		if err != nil {
			t.Fatalf("a host that starts: %v", err)
		}
		_ = host.Close()
	})
}
