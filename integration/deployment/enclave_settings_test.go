package deployment

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/markdowntest"
)

// The EGo settings and the Gramine manifest give the host only the mounts and environment variables that the threat model lists.
func TestEnclavesTakeOnlyListedInputsFromTheHost(t *testing.T) {
	t.Parallel()
	appSettings := []string{"CLAVIGER_STORE", "CLAVIGER_LISTEN", "CLAVIGER_ENDPOINTS", "CLAVIGER_WAIT", "CLAVIGER_PCCS", "CLAVIGER_PCCS_CA"}
	for file, want := range map[string]struct {
		mount    string
		fromHost []string
	}{
		"deploy/ego/clavigerd/enclave.json":              {mount: "/var/lib/clavigerd"},
		"deploy/ego/claviger-fn/enclave.json":            {mount: "/var/lib/claviger-fn"},
		"cmd/claviger/internal/dev/newapp/enclave.json":  {mount: "/data", fromHost: appSettings},
		"cmd/claviger/internal/dev/newseal/enclave.json": {mount: "/data", fromHost: appSettings},
	} {
		var settings struct {
			Debug  bool
			Mounts []struct{ Target string }
			Env    []struct {
				Name     string
				FromHost bool
			}
		}
		if err := json.Unmarshal([]byte(repo.ReadFile(t, file)), &settings); err != nil {
			t.Fatalf("parse %s: %v", file, err)
		}
		if settings.Debug {
			t.Errorf("%s makes a debug enclave", file)
		}
		if len(settings.Mounts) != 1 || settings.Mounts[0].Target != want.mount {
			t.Errorf("%s mounts %v, want only %s", file, settings.Mounts, want.mount)
		}
		for _, variable := range settings.Env {
			if variable.FromHost && !slices.Contains(want.fromHost, variable.Name) {
				t.Errorf("%s takes %s from the host, want at most %v", file, variable.Name, want.fromHost)
			}
		}
	}

	manifest := markdowntest.First(t, repo.ReadFile(t, "docs/how-to/gramine.md"), "toml")
	if !strings.Contains(manifest, "loader.argv = [") {
		t.Error("the Gramine guide's manifest has no measured command line")
	}
	for _, setting := range []string{"insecure__", "passthrough", "_src_file", "allow_all_but_log"} {
		if strings.Contains(manifest, setting) {
			t.Errorf("the Gramine guide's manifest has %s, which takes input from the host", setting)
		}
	}
}
