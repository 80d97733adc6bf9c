package integration

import (
	"encoding/json"
	"os"
	"testing"
)

// The daemons' enclave.json lets the host neither debug the enclave nor set its environment, and mounts only the daemon's folder.
// The heap is not executable.
func TestEnclaveFilesOfTheDaemons(t *testing.T) {
	t.Parallel()
	for _, daemon := range []string{"clavigerd", "claviger-fn"} {
		raw, err := os.ReadFile("../deploy/ego/" + daemon + "/enclave.json")
		if err != nil {
			t.Fatal(err)
		}
		var c struct {
			Exe            string
			Debug          bool
			ExecutableHeap bool
			Mounts         []struct{ Source, Target string }
			Env            []struct{ FromHost bool }
		}
		if err := json.Unmarshal(raw, &c); err != nil {
			t.Fatal(err)
		}
		folder := "/var/lib/" + daemon
		if c.Exe != daemon || c.Debug || c.ExecutableHeap || len(c.Mounts) != 1 || c.Mounts[0].Source != folder || c.Mounts[0].Target != folder {
			t.Errorf("%s: %+v", daemon, c)
		}
		for _, variable := range c.Env {
			if variable.FromHost {
				t.Errorf("%s takes a variable from the host", daemon)
			}
		}
	}
}
