package connect

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

func TestVariableDoesNotSilentlyOverrideAnotherCluster(t *testing.T) {
	production, staging := t.TempDir(), t.TempDir()
	writeCluster(t, production, api.RootOfTrust{ID: [32]byte{1}, Simulated: true}, "127.0.0.1:1")
	writeCluster(t, staging, api.RootOfTrust{ID: [32]byte{2}, Simulated: true}, "127.0.0.1:1")

	for name, c := range map[string]struct {
		workingDir, flag string
		refused, warned  bool
	}{
		"in the variable's folder":       {workingDir: production},
		"outside any cluster's folder":   {workingDir: t.TempDir()},
		"in another cluster's folder":    {workingDir: staging, refused: true},
		"the flag names the same":        {workingDir: staging, flag: production},
		"the flag names another cluster": {workingDir: staging, flag: staging, warned: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(c.workingDir)
			var stderr strings.Builder
			f := &Flags{Cluster: c.flag, Streams: &cli.Streams{Err: &stderr, Env: []string{ClusterVariable + "=" + production}}}
			_, err := f.Pinned()
			if (err != nil) != c.refused {
				t.Errorf("Pinned: got %v, want a refusal: %t", err, c.refused)
			}
			if strings.Contains(stderr.String(), "names another cluster") != c.warned {
				t.Errorf("stderr = %q, want a warning about another cluster: %t", &stderr, c.warned)
			}
		})
	}
}
