package typescript

import (
	"encoding/json"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/buildinfo"
)

// TestNpmPackageNamesTheRelease checks the version that 'npm pack' gives the client in a checkout.
func TestNpmPackageNamesTheRelease(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"package.json", "package-lock.json"} {
		var manifest struct{ Version string }
		if err := json.Unmarshal([]byte(repo.ReadFile(t, "clients/typescript/"+file)), &manifest); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if manifest.Version != buildinfo.Release {
			t.Errorf("%s has version %q; in clients/typescript, run: npm version --no-git-tag-version %s", file, manifest.Version, buildinfo.Release)
		}
	}
}
