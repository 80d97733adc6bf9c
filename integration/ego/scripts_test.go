//go:build linux && amd64

package ego

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	buildNode   = "claviger/deploy/ego/build clavigerd"
	installNode = "claviger/deploy/ego/install clavigerd kds-a.example"
	nodeFolder  = "claviger/deploy/ego/clavigerd"
)

// newScriptWorkstation returns a workstation for tests that start no enclave.
func newScriptWorkstation(t *testing.T) *workstation {
	t.Helper()
	daemon := filepath.Join(t.TempDir(), "daemon")
	if err := os.WriteFile(daemon, []byte("a daemon\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	return newWorkstation(t, daemon)
}

func (w *workstation) checkNothingIsInstalled() {
	w.t.Helper()
	if files := w.typeCommand("find servers -type f"); files != "" {
		w.t.Errorf("the servers have received files:\n%s", files)
	}
}

func TestBuildGivesOneMRENCLAVEInEveryFolder(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	w.copyCheckout("bob/other name")
	want := fmt.Sprintf("%x\n", nodeImage.MREnclave())
	for _, build := range []string{
		buildNode,
		"$SITE/" + buildNode,
		"'bob/other name/deploy/ego/build' clavigerd",
		"cd 'bob/other name/deploy/ego' && ./build clavigerd",
	} {
		if got := w.typeCommand("(" + build + ") 2>/dev/null"); got != want {
			t.Errorf("%s printed %q, want only %q", build, got, want)
		}
		if got := w.readFile("last-build"); !strings.HasPrefix(got, "GOWORK=off -tags ego -trimpath -buildvcs=false -o ") {
			t.Errorf("%s has compiled with flags that depend on the folder: %s", build, got)
		}
	}

	// This shows that the stand-in would reveal a script that signs from outside.
	if w.typeCommand("exec 2>/dev/null; ego sign "+nodeFolder+"/enclave.json >/dev/null; ego uniqueid "+nodeFolder+"/clavigerd") == want {
		t.Error("the stand-in for EGo ignores the folder in the argument of 'ego sign'")
	}
}

func TestBuildPinsTheClusterOfAFunctionHost(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	w.typeCommand(`printf '{"min_node_policy":1}' >pin.json`)
	w.expectFailure("claviger/deploy/ego/build claviger-fn", "usage")
	w.expectFailure("claviger/deploy/ego/build claviger-fn "+strings.Repeat("c1", 32), "cluster status --pin")
	w.typeCommand("claviger/deploy/ego/build claviger-fn pin.json")
	if got := w.readFile("last-build"); !strings.Contains(got, "-tags ego,aot -trimpath -buildvcs=false -ldflags -X main.pin=eyJtaW5fbm9kZV9wb2xpY3kiOjF9") {
		t.Errorf("the function host was compiled with %s", got)
	}
	w.typeCommand("claviger/deploy/ego/install claviger-fn app.example")
	if got, want := w.readFile("servers/app.example/start"), "unpacked\n--setup\n/var/lib/claviger-fn/fn.yaml\n"; got != want {
		t.Errorf("the unit has started %q, want %q", got, want)
	}
}

func TestBuildRefusesAnAbsoluteReplacement(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	w.writeFile("orders/enclave.json", `{"exe": "orders"}`)
	w.writeFile("orders/go.mod", "module orders\n\nreplace github.com/claviger/claviger => /home/alice/claviger\n")
	w.expectFailure("claviger/deploy/ego/build orders", "absolute path")
}

func TestBuildRefusesAnOlderEGo(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	w.typeCommand("EGO_VERSION=1.100.0 EGO_GO_VERSION=1.27.10 " + buildNode)
	for setting, want := range map[string]string{
		"EGO_VERSION=1.9.0":     "ego has version 1.9.0",
		"EGO_VERSION=1.11.0":    "ego has version 1.11.0", // it has the same Go, but an older Open Enclave
		"EGO_VERSION=none":      "ego is missing, or names no version",
		"EGO_GO_VERSION=1.26.1": "ego-go has version 1.26.1",
	} {
		w.expectFailure(setting+" "+buildNode, want)
	}
	w.expectFailure(installNode, "not a signed enclave")
	w.checkNothingIsInstalled()
}

func TestUnsignedBuildIsNeverInstalled(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	w.typeCommand("mkdir -p servers/kds-a.example/opt/ego")
	w.expectFailure(installNode, "not a signed enclave")

	// Somebody compiles by hand, and forgets to sign. The earlier bundle is still there.
	w.typeCommand(buildNode + `; cp "$EGOGUEST" ` + nodeFolder + "/clavigerd")
	w.expectFailure(installNode, "not a signed enclave")

	// A build fails, after one that succeeded.
	w.typeCommand(buildNode)
	w.expectFailure("EGOGUEST=absent "+buildNode, "absent")
	w.expectFailure(installNode, "not a signed enclave")
	w.checkNothingIsInstalled()
}

// Scripts that were written for release 0.12.0 sign by hand, and their servers have EGo.
func TestInstallTakesAProgramThatWasSignedByHand(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	const arguments = "\n--setup\n/var/lib/clavigerd/node.yaml\n"
	w.typeCommand(`cp "$EGOGUEST" ` + nodeFolder + "/clavigerd; ego sign " + nodeFolder + "/enclave.json")
	w.expectFailure(installNode, "/opt/ego")
	w.checkNothingIsInstalled()

	w.typeCommand("mkdir -p servers/kds-a.example/opt/ego; " + installNode)
	if got, want := w.readFile("servers/kds-a.example/start"), "./usr/local/bin/clavigerd"+arguments; got != want {
		t.Errorf("the unit has started %q, want %q", got, want)
	}

	// The same server later gets a bundle, and then needs no EGo.
	w.typeCommand("rm -r servers/kds-a.example/opt; " + buildNode + "; " + installNode)
	if got, want := w.readFile("servers/kds-a.example/start"), "unpacked"+arguments; got != want {
		t.Errorf("the unit has started %q, want %q", got, want)
	}
}

func TestInstallShowsWhyTheEnclaveDoesNotStart(t *testing.T) {
	t.Parallel()
	w := newScriptWorkstation(t)
	const cause = "failed to open /dev/sgx_enclave"
	w.writeFile("servers/kds-a.example/failure", cause)
	w.typeCommand(buildNode)
	w.expectFailure(installNode+" kds-b.example", cause)
	if files := w.typeCommand("find servers/kds-b.example -type f"); files != "" {
		t.Errorf("the next server has received files:\n%s", files)
	}
}
