//go:build linux && amd64

package ego

import (
	"encoding/base64"
	"testing"

	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/testing/harness"
)

// With 'ego marblerun', a Coordinator of the host chooses the environment. Each daemon must exit before it opens the TEE, which in this
// test would fail with another message.
func TestHostChosenEnvironmentIsRefused(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configureNode("a", "")
	for _, command := range [][]string{
		{"node", "/data/node.yaml"},
		{"node", "--setup", "--door", "127.0.0.1:0", "/data/new-node.yaml"},
		{"fn", "--setup", "--management", "127.0.0.1:0", "--pin", anyPin(t), "/data/new-fn.yaml"},
	} {
		for variable, want := range map[string]string{
			"EDG_EGO_PREMAIN=1":                      "started with 'ego marblerun'",
			"EDG_EGO_PREMAIN=":                       "started with 'ego marblerun'",
			"GODEBUG=asyncpreemptoff=1,http2debug=2": "can log traffic",
		} {
			machine := host{mounts: map[string]string{"/data": s.pathOf("a")}, environment: []string{variable}}
			p := startGuest(t, machine, append(command, "--root", "/data/root.pem")...)
			if err := p.Wait(); err == nil || !p.Says(want) {
				t.Errorf("%v with %s ended with %v, want a refusal with %q:\n%s", command, variable, err, want, p.Output())
			}
		}
	}
}

// anyPin returns a valid pin, of a cluster that does not run.
func anyPin(t *testing.T) string {
	t.Helper()
	pin, err := clusterfile.Read(harness.Checkout("integration/compat/data/0.10.0/attest/cluster.json"))
	if err != nil {
		t.Fatal(err)
	}
	pin.MinEpoch, pin.MinNodePolicy = 1, 1
	raw, err := pin.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return base64.StdEncoding.EncodeToString(raw)
}
