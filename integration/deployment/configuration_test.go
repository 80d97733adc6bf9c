package deployment

import (
	"encoding/pem"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestConfigurationsOfThePages: the production daemons take every key that the guides show. Here they end because there is
// no enclave; a mistake in the configuration ends them before.
func TestConfigurationsOfThePages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	all, recovery := daemonConfigurations(t), configurations(t, "deploy/README.md")
	if code, out := started(t, "clavigerd", strings.Replace(all["clavigerd"], recovery[0], recovery[1], 1)); !pastConfiguration.MatchString(out) {
		t.Errorf("for a rehearsal clavigerd ends with exit code %d:\n%s", code, out)
	}
	for daemon, text := range all {
		if code, out := started(t, daemon, text); !pastConfiguration.MatchString(out) {
			t.Errorf("%s ends with exit code %d:\n%s", daemon, code, out)
		}
		if code, out := started(t, daemon, text+"\nsome_key: 1\n"); code != 2 || !strings.Contains(out, "some_key") {
			t.Errorf("%s takes a key that there is not, exit code %d:\n%s", daemon, code, out)
		}
	}
}

// configurations returns the YAML blocks of a page.
func configurations(t *testing.T, page string) []string {
	t.Helper()
	return markdowntest.Code(repo.ReadFile(t, page), "yaml")
}

// daemonConfigurations returns a configuration for each production daemon in an enclave, put together from the guides, with every
// key that they show.
func daemonConfigurations(t *testing.T) map[string]string {
	t.Helper()
	all := configurations(t, "docs/reference/configuration.md")
	if len(all) != 4 {
		t.Fatalf("%d configurations", len(all))
	}
	recovery := configurations(t, "deploy/README.md")
	own := regexp.MustCompile(`(?m)^collateral: .*$`)
	for i, text := range all[:2] { // the next block is the same section for a PCCS
		if all[i] = own.ReplaceAllLiteralString(text, all[2]); all[i] == text {
			t.Errorf("configuration %d has no collateral", i)
		}
	}
	digits := strings.NewReplacer("<64 hex digits>", strings.Repeat("ab", 32))
	return map[string]string{
		"clavigerd": all[0] + recovery[0], "claviger-fn": digits.Replace(all[1]),
	}
}

// pastConfiguration matches the reasons for which a daemon ends here after it has read its configuration. The exit code does not tell: it
// is 2 whenever --check finds a fault, too, such as the missing cluster file.
var pastConfiguration = regexp.MustCompile(`^(claviger[\w-]*: |\{"error":")(not supported by this environment|this binary pins no cluster|.*address already in use)`)

// started runs a daemon with a configuration, and flags before it, until it ends.
func started(t *testing.T, daemon, text string, flags ...string) (code int, out string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	issued := httptest.NewTLSServer(nil) // any certificate does
	issued.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issued.Certificate().Raw})
	for name, content := range map[string][]byte{filepath.Base(file): []byte(text), "ca.pem": authority, "pccs.pem": authority} {
		if err := os.WriteFile(filepath.Join(filepath.Dir(file), name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), harness.Command(t, daemon), append(flags, file)...)
	said, _ := cmd.CombinedOutput()
	return cmd.ProcessState.ExitCode(), string(said)
}
