package integration

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// TestFunctionsAfterARotation: a function host keeps its projects through a rotation, its next start and the next deployment.
func TestFunctionsAfterARotation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := newWorld(t)
	w.node("a", "--genesis")
	alice := governtest.New(1)
	w.claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	runtime := w.approved(alice, "policy: ops/functions\nallow:\n"+w.buildOf("2")+"\napprovers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	api := address(t)
	w.functionHost("host.yaml", "2", "data/policy", runtime, api, address(t))
	host := w.start("msg=ready", "claviger-fn-sim", "host.yaml")

	read := func(name string) []byte {
		raw, err := os.ReadFile(filepath.Join(w.dir, name))
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	w.claviger("fn", "init", "passwords", "--host", "http://"+api)
	project := filepath.Join("passwords", "project.yaml")
	w.write(project, regexp.MustCompile(`(?m)^runtime: .*`).ReplaceAllString(string(read(project)), "runtime: "+runtime))
	w.claviger("fn", "deploy", "--dir", "passwords", "--sim", "world.json")
	w.claviger("fn", "call", "--dir", "passwords", "--sim", "world.json", "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)
	entry := func(when string) {
		t.Helper()
		r := w.run("claviger", "fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`)
		if r.stdout != "{\"user\":\"ada\",\"password\":\"hunter2\"}\n" {
			t.Errorf("%s: %+v", when, r)
		}
	}
	entry("before the rotation")

	w.claviger("key", "rotate", "ops/functions", "--sim", "world.json", "--out", "rotate.json")
	w.write("rotate.sig", string(alice.Sign(govern.Namespace, read("rotate.json"))))
	w.claviger("policy", "submit", "rotate.json", "rotate.sig", "--sim", "world.json")
	entry("after the rotation")

	host.Stop(t)
	w.start("msg=ready", "claviger-fn-sim", "host.yaml")
	entry("after the next start of the host")
	if r := w.run("claviger", "fn", "deploy", "--dir", "passwords", "--sim", "world.json"); r.code != 0 {
		t.Errorf("the owner deploys again: %+v", r)
	}
	entry("after the next deployment")
}
