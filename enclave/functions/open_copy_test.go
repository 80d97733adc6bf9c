package functions

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// A host with files stops to serve a project that has gone on elsewhere, as one without data does after a minute.
func TestOpenCopyOfAProjectThatHasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kept := newLocalWorld(t, withRegisters)
		kept.deploy("p", "v1", 1)
		call(t, kept.client("p", "v1"), "put", "mallory", "allowed")

		cfg := kept.cfg
		cfg.Files, cfg.Table, cfg.Address = cfg.Files.(*persisttest.Files).Clone(), new(persisttest.Table), "http://host-0"
		moved := &world{t: t, cfg: cfg, runner: kept.runner, owner: kept.owner, target: kept.target}
		moved.start()
		call(t, moved.client("p", "v1"), "put", "mallory", "revoked")
		moved.deploy("p", "v2", 2)

		time.Sleep(time.Hour)
		c := kept.client("p", "v1")
		c.Target.Registered = true
		if got, err := c.Call(t.Context(), "get", args("mallory")); err == nil {
			t.Errorf("an hour after both were replaced, the old code reads %s", got.Value)
		}
	})
}
