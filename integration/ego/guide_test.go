//go:build linux && amd64

package ego

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
)

func readSource(t testing.TB, name string) string {
	t.Helper()
	raw, err := os.ReadFile(harness.Checkout(name))
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

const guidePage = "docs/how-to/sgx.md"

// guideCommands returns the commands that lead from prepared machines to a sealed file.
func guideCommands(t *testing.T) (commands []string) {
	t.Helper()
	_, text, _ := strings.Cut(readSource(t, guidePage), "\n## Start the nodes\n")
	text, _, found := strings.Cut(text, "\n## Reproduce a build\n")
	if !found {
		t.Fatalf("%s lacks the headings around its commands", guidePage)
	}
	for _, block := range markdowntest.Code(text, "sh") {
		block = strings.TrimSuffix(block, "\n")
		commands = append(commands, strings.Split(strings.ReplaceAll(block, "\\\n", ""), "\n")...)
	}
	return commands
}

func TestGuideHasTwentyCommands(t *testing.T) {
	t.Parallel()
	if commands := guideCommands(t); len(commands) != 20 {
		t.Errorf("the guide promises 20 commands, and has %d:\n%s", len(commands), strings.Join(commands, "\n"))
	}
}

// Under EGo, a panic and a full heap end a daemon with exit code 2.
func TestUnitsRestartACrashedDaemon(t *testing.T) {
	t.Parallel()
	for _, daemon := range []string{"clavigerd", "claviger-fn"} {
		unit := readSource(t, "deploy/ego/"+daemon+"/"+daemon+".service")
		got := regexp.MustCompile(`(?m)^Restart(PreventExitStatus)?=.*`).FindAllString(unit, -1)
		if want := []string{"Restart=on-failure", "RestartPreventExitStatus=3"}; !slices.Equal(got, want) {
			t.Errorf("the unit of %s has %q, want %q", daemon, got, want)
		}
	}
}

// testGuide types the commands of the SGX guide. It differs from a reader in these ways:
//   - The scripts in testdata/tools stand in for EGo's tools and SSH, and 'go install' is a dry run.
//   - The nodes are egoguest on free ports, the commands trust the simulator, and all collateral comes from a simulated PCCS.
//   - The sealing program is compiled to trust the simulated root; see writeOverlay.
//   - The pin of a simulated cluster is written as the development pin, so the test copies it to production.json.
func testGuide(t *testing.T) {
	w := newWorkstation(t)
	adapt := strings.NewReplacer(
		"--node kds-a.example", "--node "+w.addressAt(1), "--node kds-b.example", "--node "+w.addressAt(2), "--node kds-c.example", "--node "+w.addressAt(3),
		"go install -C claviger", "go install -C claviger -n",
		"cluster init", "cluster init --sim world.json",
		"cluster apply", "cluster apply --sim world.json --timeout "+harness.Timeout.String(),
	)
	var nodes []*process
	for _, command := range guideCommands(t) {
		if strings.HasPrefix(command, "claviger policy allow") {
			w.checkBuildIsRefused()
		}
		w.typeCommand(adapt.Replace(command))
		switch {
		case strings.Contains(command, "deploy/ego/install"):
			nodes = w.startNodes()
		case strings.HasPrefix(command, "claviger cluster init"):
			w.useSimulatedCollateral()
		case strings.HasPrefix(command, "claviger init seal"):
			w.typeCommand("cp orders/claviger.json orders/production.json")
		}
	}
	w.checkProgramUnseals("app.example")
	if blob := w.readFile("servers/app.example/data/orders.sealed"); strings.Contains(blob, "two chairs") {
		t.Errorf("the sealed file has the plain text: %q", blob)
	}

	// The file opens on another server, after a rotation, and without one of the nodes.
	w.typeCommand("claviger key rotate acme/orders --key ../approver")
	w.killEnclave(nodes[0])
	w.typeCommand(`scp -r orders "$SITE/servers/app.example/data" other.example:; ssh other.example ego run orders`)
	w.checkProgramUnseals("other.example")
	w.checkSystemCalls()
}

func (w *workstation) checkBuildIsRefused() {
	w.t.Helper()
	w.typeCommand("scp -r orders data other.example:; ssh other.example ego run orders early")
	output, err := w.runProgram("other.example")
	if err == nil || !strings.Contains(output, "claviger policy allow") {
		w.t.Fatalf("a build that is not allowed ended with %v, want a refusal with the command that allows it:\n%s", err, output)
	}
}

func (w *workstation) checkProgramUnseals(server string) {
	w.t.Helper()
	promised := regexp.MustCompile("It prints `(.*?)`").FindStringSubmatch(readSource(w.t, guidePage))
	if promised == nil {
		w.t.Fatal("the guide does not say what the program prints")
	}
	output, err := w.runProgram(server)
	if err != nil || !strings.Contains(output, promised[1]) {
		w.t.Fatalf("on %s the program ended with %v, want it to print %q:\n%s", server, err, promised[1], output)
	}
}
