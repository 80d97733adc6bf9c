package deployment

import (
	"bytes"
	"encoding/json"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

var (
	execStart = regexp.MustCompile(`(?m)^ExecStart=(\S+)( --%i)? /var/lib/(\S+)/\S+\.yaml$`)
	stateDir  = regexp.MustCompile(`(?m)^StateDirectory=(\S+)$`)
	extraTree = regexp.MustCompile(`(?m)^(?:ExtraTrees=|    )(\.\./[^:\s]+):`)
)

// TestUnitsStartTheDaemons checks that the daemons accept the command lines of their systemd units, with the manual's configurations. Each
// must get as far as failing for lack of an enclave or a cluster, or because the test has taken its port.
func TestUnitsStartTheDaemons(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	configs := daemonConfigurations(t)
	archive := readYAMLBlocks(t, "docs/reference/configuration.md")[3:]
	if len(archive) != 1 {
		t.Fatalf("docs/reference/configuration.md has %d configurations of the archive server, want 1", len(archive))
	}
	configs["claviger-archive"] = texttest.ReplaceOnce(t, archive[0], "127.0.0.1:7400", taken.Addr().String())
	units, err := filepath.Glob("../../deploy/systemd/*.service")
	if err != nil || len(units) != 4 {
		t.Fatalf("found %d units (error: %v), want 4", len(units), err)
	}
	for _, unit := range units {
		text := repo.ReadFile(t, unit[len("../../"):])
		start, state := execStart.FindStringSubmatch(text), stateDir.FindStringSubmatch(text)
		if start == nil || state == nil || state[1] != start[3] {
			t.Errorf("%s has ExecStart %q and StateDirectory %q, want the configuration file in that directory", unit, start, state)
			continue
		}
		flags := [][]string{nil}
		if start[2] != "" { // a template unit, whose instance name becomes a flag
			flags = [][]string{{"--genesis"}, {"--recover"}, {"--rehearse"}}
		}
		for _, f := range flags {
			if code, out := runDaemon(t, start[1], configs[start[1]], f...); !pastConfiguration.MatchString(out) {
				t.Errorf("%s: %s %q does not accept its flags or configuration, exit code %d:\n%s", unit, start[1], f, code, out)
			}
		}
	}
}

// TestGuestUnitsStart checks that the command lines of the guest's systemd units are valid. Each must fail only because this machine is not
// a TDX guest. Each must also refuse to run without AES instructions.
func TestGuestUnitsStart(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	units, err := filepath.Glob("../../deploy/systemd/guest/*.service")
	if err != nil || len(units) != 3 {
		t.Fatalf("found %d guest units (error: %v), want 3", len(units), err)
	}
	for _, unit := range units {
		_, line, found := strings.Cut(repo.ReadFile(t, unit[len("../../"):]), "\nExecStart=claviger ")
		if !found {
			t.Fatalf("%s does not start claviger", unit)
		}
		line, _, _ = strings.Cut(line, "\n")
		for from, to := range map[string]string{"$OPTIONS": "--config " + writeGuestConfig(t), "$DEVICE": "/dev/null", "%i": "data",
			"credentials ": "credentials --key db=db.key --socket " + filepath.Join(t.TempDir(), "s") + " ",
			"agent ":       "agent --vault 127.0.0.1:0 --vault-token-file " + filepath.Join(t.TempDir(), "token") + " "} {
			line = strings.ReplaceAll(line, from, to)
		}
		for _, name := range []string{"claviger-guest", "claviger"} { // claviger executes the claviger-guest in its own folder
			out, err := exec.Command(harness.Command(t, name), strings.Fields(line)...).CombinedOutput()
			if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 || !strings.Contains(string(out), "TDX guest") {
				t.Errorf("%s: %s %s: got %v, want exit code 1 and an error about the TDX guest\n%s", unit, name, line, err, out)
			}
		}
		withoutAES := exec.Command(harness.Command(t, "claviger-guest"), strings.Fields(line)...)
		withoutAES.Env = append(os.Environ(), "GODEBUG=cpu.aes=off")
		if out, _ := withoutAES.CombinedOutput(); runtime.GOARCH == "amd64" && !strings.Contains(string(out), "no AES instructions") {
			t.Errorf("%s without AES instructions: want an error that names them, got:\n%s", unit, out)
		}
	}
}

// writeGuestConfig writes the guest.yaml of the reference page and a cluster file, and returns the path of the former.
func writeGuestConfig(t *testing.T) string {
	t.Helper()
	shown := readYAMLBlocks(t, "docs/reference/guest.md")
	if len(shown) != 1 {
		t.Fatalf("docs/reference/guest.md has %d configurations, want 1", len(shown))
	}
	m := api.Manifest{Version: api.ManifestVersion, Name: "test", Root: api.RootOfTrust{ID: [32]byte{1}}, NodePolicy: []string{"C:aa"}, Nonce: [32]byte{2},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{bytes.Repeat([]byte{3}, 32)}}}
	manifest, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	key := make([]byte, 32)
	id, err := api.ClusterID(manifest, key)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	raw, err := json.Marshal(map[string]any{
		"cluster_id": id, "manifest": manifest, "identity_key": key, "endpoints": []string{"127.0.0.1:1"},
		"min_epoch": 1, "min_node_policy": 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "cluster.json"), raw, 0o600); err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(dir, "guest.yaml")
	if err := os.WriteFile(config, []byte(strings.ReplaceAll(shown[0], "<64 hex digits>", id.String())), 0o600); err != nil {
		t.Fatal(err)
	}
	return config
}

// kernelCommandLine matches that setting of mkosi, with its indented lines.
var kernelCommandLine = regexp.MustCompile(`(?m)^KernelCommandLine=(.*(?:\n[ \t]+.*)*)`)

// The kernel command line of every image turns off UEFI variables and hibernation. The owner of a VM can set these variables, and no
// measurement register shows them.
func TestImagesIgnoreUEFIVariables(t *testing.T) {
	profiles, err := filepath.Glob("../../deploy/image/mkosi.profiles/*.conf")
	if err != nil || len(profiles) == 0 {
		t.Fatalf("found the profiles %q (error: %v), want at least one", profiles, err)
	}
	for _, profile := range profiles {
		var options []string
		recipe := repo.ReadFile(t, "deploy/image/mkosi.conf") + repo.ReadFile(t, profile[len("../../"):])
		for _, setting := range kernelCommandLine.FindAllStringSubmatch(recipe, -1) {
			added := strings.Fields(setting[1])
			options = append(options, added...)
			if len(added) == 0 { // an empty setting resets the list
				options = nil
			}
		}
		for _, option := range []string{"efi=noruntime", "nohibernate", "noresume"} {
			if !slices.Contains(options, option) || slices.Contains(options, "efi=runtime") {
				t.Errorf("%s boots without %s: %q", profile, option, options)
			}
		}
	}
}

// Everything that the Containerfile and the mkosi recipes copy into an image is a command that builds, or a file in the repository.
func TestImageRecipesCopyOnlyExistingFiles(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var built []string
	for line := range strings.Lines(repo.ReadFile(t, "deploy/Containerfile")) {
		if files, found := strings.CutPrefix(line, "COPY --chmod=755 "); found {
			names := strings.Fields(files)
			built = append(built, names[:len(names)-1]...)
		}
	}
	configs, err := filepath.Glob("../../deploy/image/mkosi.profiles/*.conf")
	if err != nil {
		t.Fatal(err)
	}
	files := 0
	for _, config := range append(configs, "../../deploy/image/mkosi.conf", "../../deploy/image/init.conf") {
		for _, m := range extraTree.FindAllStringSubmatch(repo.ReadFile(t, config[len("../../"):]), -1) {
			if name, found := strings.CutPrefix(m[1], "../../dist/linux-amd64/"); found {
				built = append(built, name)
				continue
			}
			files++
			if _, err := os.Stat(filepath.Join("../../deploy/image", m[1])); err != nil {
				t.Errorf("%s copies a missing file: %v", config, err)
			}
		}
	}
	if len(built) != 9 || files != 5 {
		t.Fatalf("the recipes copy the commands %q and %d files, want 9 commands and 5 files", built, files)
	}
	for _, name := range built {
		if _, err := os.Stat(harness.Command(t, name)); err != nil {
			t.Error(err)
		}
	}
}
