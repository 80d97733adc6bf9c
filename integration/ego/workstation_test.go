//go:build linux && amd64

package ego

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
)

var (
	ordersImage = sim.Image{Kind: enclave.SGX, Name: "orders", Signer: "acme", ProdID: 1, SVN: 1, Version: "1"}
	nodeServers = []string{"kds-a.example", "kds-b.example", "kds-c.example"}
)

// workstation is the shell of a user who follows the SGX guide. Each server is a folder below "servers".
type workstation struct {
	*site
	env []string
}

// newWorkstation returns a workstation on which the stand-in for EGo's compiler copies the file daemon, in place of building a daemon.
func newWorkstation(t *testing.T, daemon string) *workstation {
	t.Helper()
	w := &workstation{site: newSite(t)}
	checkout := harness.Checkout()
	path := filepath.Join(checkout, "integration/ego/testdata/tools") + ":" + os.Getenv("PATH")
	w.env = append(os.Environ(), "PATH="+path, "SITE="+w.dir, "CHECKOUT="+checkout, "EGOGUEST="+daemon,
		"CLAVIGER_SIM="+w.pathOf("world.json"), "CLAVIGER_CLUSTER=")
	w.writeFile("shell-state", "")
	w.copyCheckout("claviger")
	w.typeCommand("mkdir -p servers/{app.example,other.example,old.example," + strings.Join(nodeServers, ",") + "}")
	for _, image := range []sim.Image{nodeImage, runtimeImage, ordersImage} {
		w.writeFile("enclaves/"+image.Name+".mrenclave", fmt.Sprintf("%x\n", image.MREnclave()))
	}
	return w
}

// copyCheckout creates a checkout in the given folder. The scripts write into deploy/ego, so deploy is a copy. The rest is linked.
func (w *workstation) copyCheckout(folder string) {
	w.t.Helper()
	w.typeCommand(fmt.Sprintf(`to=%q; mkdir -p "$to"; ln -s "$CHECKOUT"/* "$to"; rm "$to/deploy"; mkdir "$to/deploy"
		tar -c -f - -C "$CHECKOUT/deploy" --exclude=mkosi.tools --exclude=mkosi.cache --exclude=mkosi.output . | tar -x -f - -C "$to/deploy"`, folder))
}

// writeOverlay changes one source file for the build of the sealing program. A build for EGo refuses a simulated cluster, and has no
// setting for that. With the change, it takes its usual path for hardware, but under the simulated root.
func (w *workstation) writeOverlay() {
	w.t.Helper()
	const name = "internal/workload/startup/startup.go"
	point, err := w.world.Root().Key.Bytes()
	if err != nil {
		w.t.Fatal(err)
	}
	source := readSource(w.t, name)
	for old, changed := range map[string]string{
		"import (":                   `import ("crypto/ecdsa"; "crypto/elliptic"; "github.com/claviger/claviger/attest"`,
		"if manifest.Root.Simulated": "if !manifest.Root.Simulated",
		"return platform.Open(":      "machine.Root = attest.SimulatedRoot(simulatedKey)\n\treturn platform.Open(",
	} {
		if n := strings.Count(source, old); n != 1 {
			w.t.Fatalf("%s has %q %d times, want once", name, old, n)
		}
		source = strings.Replace(source, old, changed, 1)
	}
	source += fmt.Sprintf("\nvar simulatedKey, _ = ecdsa.ParseUncompressedPublicKey(elliptic.P256(), %#v)\n", point)
	w.writeFile("overlay.go", source)
	w.writeFile("overlay.json", fmt.Sprintf(`{"Replace": {%q: %q}}`, w.pathOf("claviger/"+name), w.pathOf("overlay.go")))
}

// tryCommand runs a command, and answers its questions with yes. The guide's variables carry over to the next one.
func (w *workstation) tryCommand(command string) (output string, err error) {
	const saveState = `printf 'CLAVIGER_CLUSTER=%q node=%q orders=%q' "$CLAVIGER_CLUSTER" "${node:-}" "${orders:-}" >"$SITE/shell-state"`
	shell := exec.CommandContext(w.t.Context(), "bash", "-euc", ". ./shell-state\n"+command+"\n"+saveState)
	shell.Dir = w.dir
	shell.Env = w.env
	shell.Stdin = strings.NewReader("yes\nyes\n")
	raw, err := shell.CombinedOutput()
	return string(raw), err
}

// typeCommand is like tryCommand, for a command that must succeed.
func (w *workstation) typeCommand(command string) (output string) {
	w.t.Helper()
	output, err := w.tryCommand(command)
	if err != nil {
		w.t.Fatalf("%s: %v\n%s", command, err, output)
	}
	return output
}

// expectFailure runs a command that must fail, and print the given text.
func (w *workstation) expectFailure(command, text string) {
	w.t.Helper()
	output, err := w.tryCommand(command)
	if err == nil || !strings.Contains(output, text) {
		w.t.Fatalf("%s ended with %v, want a failure with %q:\n%s", command, err, text, output)
	}
}

// enclaveSettings is the part of enclave.json that the emulator applies.
type enclaveSettings struct {
	Mounts []struct{ Source, Target string }
	Env    []declaredVariable
}

type declaredVariable struct {
	Name     string
	FromHost bool
}

// signedSettings returns the settings with which 'ego sign' has signed a program.
func (w *workstation) signedSettings(image sim.Image) (settings enclaveSettings) {
	w.t.Helper()
	if err := json.Unmarshal([]byte(w.readFile("enclaves/"+image.Name+".json")), &settings); err != nil {
		w.t.Fatal(err)
	}
	return settings
}

// requestedStart returns the machine and the arguments for the last start of an enclave on a server.
func (w *workstation) requestedStart(server string, image sim.Image) (machine host, args []string) {
	w.t.Helper()
	root := filepath.Join("servers", server)
	words := strings.Split(strings.TrimSpace(w.readFile(root+"/start")), "\n")
	machine = host{program: w.pathOf(filepath.Join(root, words[0])), mounts: map[string]string{}}
	for _, mount := range w.signedSettings(image).Mounts {
		machine.mounts[mount.Target] = w.pathOf(filepath.Join(root, mount.Source))
	}
	// The launcher would take a missing path for a limit of this system, and skip the test.
	for _, path := range append(slices.Collect(maps.Values(machine.mounts)), machine.program) {
		if _, err := os.Stat(path); err != nil {
			w.t.Fatalf("start %s on %s: %v", image.Name, server, err)
		}
	}
	return machine, words[1:]
}

// startNode starts the unit that the installation script has enabled on the server with the given index in nodeServers.
func (w *workstation) startNode(i int) *process {
	w.t.Helper()
	const rootFile = "/var/lib/clavigerd/root.pem"
	server := nodeServers[i]
	machine, args := w.requestedStart(server, nodeImage)
	w.writeFile("servers/"+server+rootFile, w.readFile("root.pem"))
	node := w.startOn(server, nodeImage, machine, append([]string{"node", "--root", rootFile, "--door", w.addressAt(101 + i)}, args...)...)
	harness.Await(w.t, &node.Process, "management API")
	return node
}

// runProgram runs the sealing program on a server until it ends. It gets those variables of its command that enclave.json declares.
func (w *workstation) runProgram(server string) (output string, err error) {
	w.t.Helper()
	machine, args := w.requestedStart(server, ordersImage)
	variables := strings.Split(w.readFile("servers/"+server+"/environment"), "\x00")
	for _, variable := range append(variables, "CLAVIGER_WAIT="+harness.Timeout.String()) {
		name, _, _ := strings.Cut(variable, "=")
		if slices.Contains(w.signedSettings(ordersImage).Env, declaredVariable{Name: name, FromHost: true}) {
			machine.environment = append(machine.environment, variable)
		}
	}
	if !slices.ContainsFunc(machine.environment, func(v string) bool { return strings.HasPrefix(v, "CLAVIGER_PCCS=https://127.0.0.1:") }) {
		w.t.Fatalf("the program would ask Intel for collateral, because it has only these variables: %q", machine.environment)
	}
	p := w.startOn(server, ordersImage, machine, args...)
	err = p.Wait()
	w.killEnclave(p) // records its system calls
	return p.Output(), err
}
