package hosts

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// TestFunctionsAfterARotation checks that a project keeps its data through a key rotation, the host's next restart, and the next
// deployment.
func TestFunctionsAfterARotation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	alice := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	runtime := w.ApprovePolicy(alice, "policy: ops/functions\nallow:\n"+w.HostPolicyEntry("2")+"\napprovers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	api := harness.Address(t)
	w.WriteHostConfig("host.yaml", "2", "data/policy", runtime, api, harness.Address(t))
	host := w.StartDaemon("msg=ready", "claviger-fn-sim", "host.yaml")

	read := func(name string) []byte {
		raw, err := os.ReadFile(filepath.Join(w.Dir, name))
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	w.Claviger("fn", "init", "passwords", "--host", "http://"+api)
	project := filepath.Join("passwords", "project.yaml")
	w.WriteFile(project, regexp.MustCompile(`(?m)^runtime: .*`).ReplaceAllString(string(read(project)), "runtime: "+runtime))
	w.Claviger("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	w.Claviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	entry := func(when string) {
		t.Helper()
		r := w.Run("claviger", "fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`)
		if r.Stdout != "{\"user\":\"ada\",\"password\":\"hunter2\"}\n" {
			t.Errorf("read the entry %s: got %+v, want the stored password", when, r)
		}
	}
	entry("before the rotation")

	w.Claviger("key", "rotate", "ops/functions", "--sim", "world.json", "--out", "rotate.json")
	w.WriteFile("rotate.sig", string(alice.Sign(govern.Namespace, read("rotate.json"))))
	w.Claviger("policy", "submit", "rotate.json", "rotate.sig", "--sim", "world.json")
	entry("after the rotation")

	host.Stop(t)
	w.StartDaemon("msg=ready", "claviger-fn-sim", "host.yaml")
	entry("after the next start of the host")
	if r := w.Run("claviger", "fn", "deploy", "--dir", "passwords", "--sim", "world.json"); r.Code != 0 {
		t.Errorf("deploy after the rotation: got %+v, want exit code 0", r)
	}
	entry("after the next deployment")
}
