package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const firstHardwarePage = "docs/how-to/first-hardware.md"

// TestFirstHardwarePage types the page's commands on a fake of each VM that it names. It differs from a reader in these ways:
//   - 'go install' is a dry run. The programs run their code for real hardware on the fake, and trust its simulated vendors.
//   - The node has free ports, and all collateral comes from a fake service.
//   - The pin of a simulated cluster is written as the development pin, so the test copies it to production.json.
func TestFirstHardwarePage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, tool := range []string{"jq", "ssh-keygen"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip("SKIPPED: " + tool + " is not installed")
		}
	}
	page := readPage(t, firstHardwarePage)
	for _, place := range []string{"c3-and-xeon", "azure-v6", "azure-intel", "aws-nitro-tpm"} {
		t.Run(place, func(t *testing.T) {
			u := newHardwareUser(t, place)
			defer func() { t.Log(u.transcript.String()) }()
			for line := range strings.Lines(strings.Join(markdowntest.Code(page, "sh"), "")) {
				u.typeCommand(strings.TrimSpace(line))
			}
			u.checkBothRunsUnseal(page)
			u.checkFilesToSend(page)
		})
	}
}

// hardwareUser follows the page on one fake VM.
type hardwareUser struct {
	fakeUser
	vendors string // the URL of the fake collateral service
	exports string // the page's export commands so far, which precede each later command
	printed string // the output of the last command
}

func newHardwareUser(t *testing.T, place string) *hardwareUser {
	u := &hardwareUser{fakeUser: newFakeUser(t, place, "first")}
	_, u.vendors = fakeWorld(t, u.fakeUser)
	if err := os.Symlink(harness.Checkout(), u.pathOf("claviger")); err != nil {
		t.Fatal(err)
	}
	u.writeOverlay()
	return u
}

// fakeVMStartup is a further file of package startup in the sealing program.
const fakeVMStartup = `package startup

import (
	"os"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/testing/fakevm"
)

func openFakeVM(original platform.Options) (*platform.Place, error) {
	world, err := sim.OpenWorld(os.Getenv("CLAVIGER_SIM"))
	if err != nil {
		return nil, err
	}
	vm, err := fakevm.New(world, os.Getenv("FAKE_PLATFORM"), os.Getenv("FAKE_MACHINE"))
	if err != nil {
		return nil, err
	}
	options := vm.Options()
	options.Log = original.Log
	options.Collateral = original.Collateral
	options.Collateral.URL = os.Getenv("FAKE_VENDORS")
	options.Collateral.AMDURL = os.Getenv("FAKE_VENDORS")
	return platform.Open(options)
}
`

// writeOverlay makes the sealing program use the fake VM. A released program has no setting for that.
func (u *hardwareUser) writeOverlay() {
	u.t.Helper()
	const name = "internal/workload/startup/startup.go"
	source := clitest.Read(u.t, harness.Checkout(name))
	for old, changed := range map[string]string{
		"if manifest.Root.Simulated": "if !manifest.Root.Simulated",
		"platform.Open(":             "openFakeVM(",
	} {
		if n := strings.Count(source, old); n != 1 {
			u.t.Fatalf("%s has %q %d times, want once", name, old, n)
		}
		source = strings.Replace(source, old, changed, 1)
	}
	u.writeFile("startup.go", source)
	u.writeFile("fakevm.go", fakeVMStartup)
	u.writeFile("overlay.json", fmt.Sprintf(`{"Replace": {%q: %q, %q: %q}}`,
		u.pathOf("claviger/"+name), u.pathOf("startup.go"), u.pathOf("claviger/internal/workload/startup/fakevm.go"), u.pathOf("fakevm.go")))
	u.env = append(u.env, "FAKE_PLATFORM="+u.place, "FAKE_MACHINE="+u.machine, "FAKE_VENDORS="+u.vendors)
}

// typeCommand runs a line of the page, and waits where the page tells its reader to wait.
func (u *hardwareUser) typeCommand(line string) {
	u.t.Helper()
	switch {
	case strings.HasPrefix(line, "export "):
		u.exports += line + "; "
	case strings.HasPrefix(line, "go install "):
		u.run(strings.Replace(line, "-C claviger", "-C claviger -n", 1) + " 2>/dev/null")
	case strings.HasPrefix(line, "claviger here "):
		u.run(u.onFakeVM(line) + " --collateral-dir cache --url " + u.vendors + " --amd-url " + u.vendors)
	case strings.HasPrefix(line, "clavigerd "):
		u.startNode(strings.TrimSuffix(line, "&"))
	case strings.Contains(line, "CLUSTER-ID"):
		u.run(strings.Replace(line, "CLUSTER-ID", u.extractValue(printedClusterID, u.printed), 1))
		u.awaitFile("first/a/cluster.json")
	case strings.HasPrefix(line, "claviger init seal "):
		u.run(line + " && cp orders/claviger.json orders/production.json")
	case strings.HasPrefix(line, "go run "):
		u.run(strings.Replace(line, "-C orders", "-C orders -overlay ../overlay.json", 1))
	default:
		u.run(line)
	}
}

func (u *hardwareUser) run(line string) {
	u.t.Helper()
	u.printed = u.runShell(0, "set -o pipefail; "+u.exports+line)
}

func (u *hardwareUser) startNode(line string) {
	u.t.Helper()
	u.redirectNodeFile(u.vendors)
	u.startShell("exec "+u.onFakeVM(line), "")
	u.waitUntil("node.log names the genesis statement", func() bool {
		log, _ := os.ReadFile(u.pathOf("node.log")) // the file may not exist yet
		return strings.Contains(string(log), "genesis-statement.json")
	})
}

func (u *hardwareUser) checkBothRunsUnseal(page string) {
	u.t.Helper()
	promised := u.extractValue(regexp.MustCompile("Both runs print `(.*?)`"), page)
	if log := clitest.Read(u.t, u.pathOf("seal.log")); strings.Count(log, promised) != 2 {
		u.t.Errorf("want %q twice in seal.log, got:\n%s", promised, log)
	}
	if blob := clitest.Read(u.t, u.pathOf("orders/data/orders.sealed")); strings.Contains(blob, "two chairs") {
		u.t.Errorf("the sealed file has the plain text: %q", blob)
	}
}

// checkFilesToSend checks that the files of the page's last table exist, that the reports have evidence, and that no file has a private key.
func (u *hardwareUser) checkFilesToSend(page string) {
	u.t.Helper()
	_, table, _ := strings.Cut(page, "| File |")
	names := regexp.MustCompile(`\w+\.(json|log)`).FindAllString(table, -1)
	if len(names) != 4 {
		u.t.Fatalf("the page asks for the files %q, want four", names)
	}
	var sent string
	for _, name := range names {
		content := clitest.Read(u.t, u.pathOf(name))
		if strings.HasSuffix(name, ".json") && !strings.Contains(content, `"quote":`) {
			u.t.Errorf("%s has no evidence:\n%s", name, content)
		}
		sent += content
	}
	keyLine := regexp.MustCompile(`(?m)^[^#\s]{40,}$`)
	for _, name := range []string{"operator.key", "share.key", "approver", "first/setup.key", "first/a/join.key"} {
		lines := keyLine.FindAllString(clitest.Read(u.t, u.pathOf(name)), -1)
		if len(lines) == 0 {
			u.t.Errorf("found no key in %s", name)
		}
		for _, line := range lines {
			if strings.Contains(sent, line) {
				u.t.Errorf("the files to send contain a part of %s", name)
			}
		}
	}
}
