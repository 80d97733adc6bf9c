//go:build linux && amd64

package ego

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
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

func TestGuideCountsItsCommands(t *testing.T) {
	t.Parallel()
	commands := guideCommands(t)
	promises := regexp.MustCompile(`(\d+) commands`).FindAllStringSubmatch(readSource(t, guidePage), -1)
	if len(promises) == 0 {
		t.Fatal("the guide does not say how many commands it has")
	}
	for _, promise := range promises {
		if promise[1] != strconv.Itoa(len(commands)) {
			t.Errorf("the guide promises %s, and has %d:\n%s", promise[0], len(commands), strings.Join(commands, "\n"))
		}
	}
}

func TestGuideInstallsTheEGoThatBuildRequires(t *testing.T) {
	t.Parallel()
	tag, _, _ := strings.Cut(readSource(t, "deploy/ego/toolchain"), " ")
	download := fmt.Sprintf("/releases/download/%s/ego_%s_amd64_", tag, strings.TrimPrefix(tag, "v"))
	if !strings.Contains(readSource(t, guidePage), download) {
		t.Errorf("%s lacks %s", guidePage, download)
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

// testGuide types the commands of the SGX guide. All machines have the status SWHardeningNeeded, as patched servers do, and can reach only
// a PCCS with a self-signed certificate. The test differs from a reader in these ways:
//   - The scripts in testdata/tools stand in for EGo's tools and SSH, and 'go install' is a dry run.
//   - The nodes are egoguest on free ports, and the commands trust the simulator.
//   - A simulated cluster lists no machines, so the program runs on servers of its own, one of which is outdated.
//   - The node policy also accepts INTEL-SA-00334, which the simulator lists for that status, as Intel does for its oldest servers.
//   - The sealing program is compiled to trust the simulated root; see writeOverlay.
//   - The pin of a simulated cluster is written as the development pin, so the test copies it to production.json.
func testGuide(t *testing.T) {
	w := newWorkstation(t, buildGuest(t, guestTags))
	w.writeOverlay()
	w.addCommandLine()
	w.tcb = map[string]attest.Status{"old.example": attest.StatusOutOfDate}
	for _, server := range append([]string{"app.example", "other.example"}, nodeServers...) {
		w.tcb[server] = attest.StatusSWHardeningNeeded
	}
	adapt := strings.NewReplacer(
		"--node kds-a.example", "--node "+w.addressAt(1), "--node kds-b.example", "--node "+w.addressAt(2), "--node kds-c.example", "--node "+w.addressAt(3),
		"https://pccs.example:8081", w.startPrivatePCCS(),
		"ADVISORY:", "ADVISORY:INTEL-SA-00334 ADVISORY:",
		"pccs.pem kds-a.example:", "pccs.pem app.example:", "ssh kds-a.example", "ssh app.example",
		"go install -C claviger", "go install -C claviger -n",
		"cluster init", "cluster init --sim world.json",
		"cluster apply", "cluster apply --sim world.json --timeout "+harness.Timeout.String(),
	)
	commands := guideCommands(t)
	deployment := adapt.Replace(strings.Join(commands[len(commands)-2:], "\n")) // copies the program to app.example, and starts it
	var first *process
	for _, command := range commands {
		command = adapt.Replace(command)
		switch {
		case strings.HasPrefix(command, "claviger cluster apply"):
			w.checkOutdatedNodeIsRefused(command)
			first = w.startNode(0)
		case strings.HasPrefix(command, "claviger policy allow"):
			w.checkProgramIsRefused(deployment, "other.example", "claviger policy allow")
		}
		w.typeCommand(command)
		if strings.HasPrefix(command, "claviger init seal") {
			w.typeCommand("cp orders/claviger.json orders/production.json")
		}
	}
	w.checkProgramUnseals("app.example")
	if blob := w.readFile("servers/app.example/data/orders.sealed"); strings.Contains(blob, "two chairs") {
		t.Errorf("the sealed file has the plain text: %q", blob)
	}
	w.checkProgramIsRefused(deployment, "old.example", "OutOfDate")

	// The file opens on another server, after a rotation, and without one of the nodes.
	w.typeCommand("claviger key rotate acme/orders --key approver")
	w.killEnclave(first)
	w.typeCommand(strings.NewReplacer("app.example", "other.example", "orders/data", "servers/app.example/data", ` "two chairs"`, "").Replace(deployment))
	w.checkProgramUnseals("other.example")
	w.checkSystemCalls()
	t.Logf("followed %d commands", len(commands))
}

// addCommandLine puts claviger on the workstation's PATH. Its route to Intel is a proxy that fails the test.
func (w *workstation) addCommandLine() {
	w.t.Helper()
	proxy := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		w.t.Errorf("the command line has tried to reach %s", request.Host)
		response.WriteHeader(http.StatusForbidden)
	}))
	w.t.Cleanup(proxy.Close)
	// 'init seal' runs Go, which may need the user's own proxy.
	w.writeFile("bin/claviger", fmt.Sprintf("#!/bin/sh\n[ \"$1\" = init ] || export HTTPS_PROXY=%s NO_PROXY= no_proxy=\nexec %q \"$@\"\n",
		proxy.URL, harness.Command(w.t, "claviger")))
	w.typeCommand("chmod +x bin/claviger")
	w.env = append(w.env, "PATH="+w.pathOf("bin")+":"+strings.TrimSpace(w.typeCommand(`echo "$PATH"`)))
}

// checkOutdatedNodeIsRefused tries the bootstrap while the first server lacks a firmware update. It leaves the other nodes running.
func (w *workstation) checkOutdatedNodeIsRefused(apply string) {
	w.t.Helper()
	patched := w.tcb[nodeServers[0]]
	w.tcb[nodeServers[0]] = attest.StatusOutOfDate
	outdated := w.startNode(0)
	w.startNode(1)
	w.startNode(2)
	w.expectFailure(apply, "overdue")

	// The guide's node policy refuses it even if the operators accept its date.
	const spec = "production/cluster.yaml"
	w.typeCommand("cp " + spec + " strict.yaml")
	w.typeCommand("sed -i '/^exceptions:/d' " + spec)
	w.typeCommand("echo 'exceptions: {firmware: {nodes: {sgx: 2020-01-01}}}' >>" + spec)
	w.expectFailure(apply, "INTEL-SA-01153")
	w.typeCommand("mv strict.yaml " + spec)
	w.killEnclave(outdated)
	w.tcb[nodeServers[0]] = patched
}

// checkProgramIsRefused types the commands that deploy the program, for another server. The refusal must contain the given text.
func (w *workstation) checkProgramIsRefused(deployment, server, text string) {
	w.t.Helper()
	w.typeCommand(strings.ReplaceAll(deployment, "app.example", server))
	output, err := w.runProgram(server)
	if err == nil || !strings.Contains(output, text) {
		w.t.Fatalf("on %s the program ended with %v, want a refusal with %q:\n%s", server, err, text, output)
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
	if strings.Contains(output, "no collateral") {
		w.t.Errorf("on %s the program could not use the PCCS:\n%s", server, output)
	}
}
