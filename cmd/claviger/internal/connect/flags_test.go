package connect

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

func TestFlagsOfSGXAreRefusedForOtherKinds(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, nil)
	for _, flag := range []string{"--svn", "--signer", "--prod"} {
		for _, kind := range []string{"sgx", "tdx", "snp"} {
			var f ImageFlags
			cmd := new(cobra.Command)
			f.Register(cmd)
			if err := cmd.ParseFlags([]string{"--machine=m", "--image=i", "--kind", kind, flag, "0"}); err != nil {
				t.Fatal(err)
			}
			_, err := f.Launch(&Target{World: world})
			if (err == nil) != (kind == "sgx") || (err != nil && !strings.Contains(err.Error(), flag+" has no effect")) {
				t.Errorf("%s with --kind %s: got %v, want success for sgx, and otherwise an error that the flag has no effect", flag, kind, err)
			}
		}
	}
}

func TestOfflineCommandsSayWhichFileTheyFound(t *testing.T) {
	t.Chdir(t.TempDir())
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	m := api.Manifest{Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}, Simulated: true}, NodePolicy: []string{sim.App("node").Constraint()},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{key}}, Nonce: [32]byte{1}}
	manifest, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	id, err := api.ClusterID(manifest, key)
	if err != nil {
		t.Fatal(err)
	}
	raw, _ := json.Marshal(clusterfile.File{ClusterID: id, Manifest: manifest, IdentityKey: key, Endpoints: []string{"127.0.0.1:1"}})
	if err := os.WriteFile(clusterName, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, named := range []string{"", clusterName} {
		var stderr bytes.Buffer
		f := &Flags{Streams: &cli.Streams{Err: &stderr}, Cluster: named}
		if _, err := f.PinnedOffline(); err != nil {
			t.Fatal(err)
		}
		if text := stderr.String(); (strings.Contains(text, id.String()[:16]) && strings.Contains(text, "SIMULATED")) != (named == "") {
			t.Errorf("--cluster %q prints %q; want the cluster's id and SIMULATED exactly if the flag is empty", named, text)
		}
	}
}
