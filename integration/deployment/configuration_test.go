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

// The production daemons accept every setting that the manual shows, and reject an unknown one. They cannot run without an enclave, but
// they read their configuration first, so the error message shows whether they have accepted it.
func TestConfigurationsOfThePages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	all := daemonConfigurations(t)
	recovery := readYAMLBlocks(t, "deploy/README.md")
	if code, out := runDaemon(t, "clavigerd", strings.Replace(all["clavigerd"], recovery[0], recovery[1], 1)); !pastConfiguration.MatchString(out) {
		t.Errorf("clavigerd does not accept the documented configuration for a rehearsal, exit code %d:\n%s", code, out)
	}
	for daemon, text := range all {
		if code, out := runDaemon(t, daemon, text); !pastConfiguration.MatchString(out) {
			t.Errorf("%s does not accept the documented configuration, exit code %d:\n%s", daemon, code, out)
		}
		if code, out := runDaemon(t, daemon, text+"\nsome_key: 1\n"); code != 2 || !strings.Contains(out, "some_key") {
			t.Errorf("%s with an unknown setting: exit code %d, want 2 and an error that names some_key:\n%s", daemon, code, out)
		}
	}
}

// readYAMLBlocks returns the YAML blocks of a page.
func readYAMLBlocks(t *testing.T, page string) []string {
	t.Helper()
	return markdowntest.Code(repo.ReadFile(t, page), "yaml")
}

// daemonConfigurations returns configurations for clavigerd and claviger-fn that have every setting in the manual's examples. The reference
// page has four blocks: the key node, the function host, a collateral section for a PCCS, and the archive server.
func daemonConfigurations(t *testing.T) map[string]string {
	t.Helper()
	all := readYAMLBlocks(t, "docs/reference/configuration.md")
	if len(all) != 4 {
		t.Fatalf("the configuration reference has %d YAML blocks, want 4", len(all))
	}
	recovery := readYAMLBlocks(t, "deploy/README.md")
	collateralLine := regexp.MustCompile(`(?m)^collateral: .*$`)
	for i, text := range all[:2] { // give both daemons the collateral section for a PCCS
		if all[i] = collateralLine.ReplaceAllLiteralString(text, all[2]); all[i] == text {
			t.Errorf("configuration %d has no collateral", i)
		}
	}
	digits := strings.NewReplacer("<64 hex digits>", strings.Repeat("ab", 32))
	return map[string]string{
		"clavigerd": all[0] + recovery[0], "claviger-fn": digits.Replace(all[1]),
	}
}

// pastConfiguration matches the errors with which a daemon exits in these tests after it has accepted its configuration. The exit code does
// not show that, because it is also 2 for other faults that --check finds, such as a missing cluster file.
var pastConfiguration = regexp.MustCompile(`^(claviger[\w-]*: |\{"error":")(not supported by this environment|this binary pins no cluster|.*address already in use)`)

// runDaemon runs a daemon with the given configuration and flags, and returns its exit code and output.
func runDaemon(t *testing.T, daemon, text string, flags ...string) (code int, out string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	issued := httptest.NewTLSServer(nil) // only a source of a certificate for the CA files
	issued.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issued.Certificate().Raw})
	for name, content := range map[string][]byte{filepath.Base(file): []byte(text), "ca.pem": authority, "pccs.pem": authority} {
		if err := os.WriteFile(filepath.Join(filepath.Dir(file), name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), harness.Command(t, daemon), append(flags, file)...)
	output, _ := cmd.CombinedOutput()
	return cmd.ProcessState.ExitCode(), string(output)
}
