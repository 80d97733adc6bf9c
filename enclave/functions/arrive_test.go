package functions

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// Two hosts have had the same project, each with data of its own. When both get the table, the data of neither is removed.
func TestTwoHostsBringOneProject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		table := s.cfg.Table
		if err := s.host0().Close(); err != nil {
			t.Fatal(err)
		}
		var hosts []*world
		for i := range 2 {
			cfg := s.cfg
			cfg.Files, cfg.Table, cfg.Address = persisttest.NewFiles(), nil, ""
			w := &world{t: t, cfg: cfg, runner: s.runner, owner: s.owner, target: s.target}
			w.start()
			c := w.client("p", "v1")
			_, err := c.DeployWith(t.Context(), s.owner, "p", []byte("v1"), 1, Settings{})
			if errors.Is(err, ErrElsewhere) && i == 1 {
				_, err = c.DeployAnew(t.Context(), s.owner, "p", []byte("v1"), 2, Settings{})
			}
			if err != nil {
				t.Fatal(err)
			}
			call(t, c, "put", "k", fmt.Sprint("of host ", i))
			if err := w.host.Close(); err != nil {
				t.Fatal(err)
			}
			hosts = append(hosts, w)
		}
		for i, w := range hosts {
			w.cfg.Table, w.cfg.Address = table, fmt.Sprintf("http://host-%d", i)
			w.start()
			synctest.Wait()
		}
		for i, w := range hosts {
			if got := call(t, w.client("p", "v1"), "get", "k"); got != `"of host 0"` {
				t.Errorf("host %d has %s", i, got)
			}
		}
		if there, err := persist.Exists(hosts[1].cfg.Files, apart+storeName(s.project("p"))); err != nil || !there {
			t.Errorf("the other data is gone: %v", err)
		}
	})
}
