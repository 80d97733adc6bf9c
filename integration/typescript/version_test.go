package typescript

import (
	"encoding/json"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/buildinfo"
)

// TestNpmPackageNamesTheRelease checks the version that 'npm pack' gives the clients in a checkout.
func TestNpmPackageNamesTheRelease(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"typescript/package.json", "typescript/package-lock.json", "node/package.json"} {
		var manifest struct{ Version string }
		if err := json.Unmarshal([]byte(repo.ReadFile(t, "clients/"+file)), &manifest); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if manifest.Version != buildinfo.Release {
			t.Errorf("clients/%s has version %q; in its folder, run: npm version --no-git-tag-version %s", file, manifest.Version, buildinfo.Release)
		}
	}
}
