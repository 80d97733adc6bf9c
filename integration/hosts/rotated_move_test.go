package hosts

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// TestMoveGoesOnAfterARotation checks that an unfinished migration can be resumed after a key rotation.
func TestMoveGoesOnAfterARotation(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	alice := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	runtime := w.ApprovePolicy(alice, "policy: ops/functions\nallow:\n"+w.HostPolicyEntry("2")+"\napprovers: {threshold: 1, keys: ["+alice.Text()+"]}\n")
	var hosts [2]string
	for i, name := range []string{"old", "new"} {
		api := harness.Address(t)
		w.WriteHostConfig(name+".yaml", "2", "data/"+name, runtime, api, harness.Address(t))
		w.StartDaemon("msg=ready", "claviger-fn-sim", name+".yaml")
		hosts[i] = "http://" + api
	}
	fn := func(code int, want, command, host string, args ...string) {
		t.Helper()
		r := w.Run(append([]string{"claviger", "fn", command, "--dir", "passwords", "--sim", "world.json", "--host", host}, args...)...)
		if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, want) {
			t.Fatalf("fn %s %q: want %q: %+v", command, args, want, r)
		}
	}
	w.Claviger("fn", "init", "passwords", "--host", hosts[0], "--runtime", runtime)
	fn(0, "", "deploy", hosts[0])
	fn(0, "", "call", hosts[0], "add", `"my long token"`, `"example.org"`, `"ada"`, `"hunter2"`)

	// A proxy in front of the destination fails one request of the migration.
	target, err := url.Parse(hosts[1])
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	var orders atomic.Int32
	failing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/orders" && orders.Add(1) == 3 { // the third order has the first page of data
			http.Error(w, "the network fails", http.StatusBadGateway)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	defer failing.Close()
	fn(1, "Nothing is lost", "move", failing.URL, "--from", hosts[0])

	w.Claviger("key", "rotate", "ops/functions", "--sim", "world.json", "--out", "rotate.json")
	statement, err := os.ReadFile(filepath.Join(w.Dir, "rotate.json"))
	if err != nil {
		t.Fatal(err)
	}
	w.WriteFile("rotate.sig", string(alice.Sign(govern.Namespace, statement)))
	w.Claviger("policy", "submit", "rotate.json", "rotate.sig", "--sim", "world.json")

	fn(1, "project_elsewhere", "call", hosts[0], "list", `"my long token"`)
	fn(0, "", "move", hosts[1], "--from", hosts[0])
	fn(0, "hunter2", "call", hosts[1], "get", `"my long token"`, `"example.org"`)
}
