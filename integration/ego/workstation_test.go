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

func newWorkstation(t *testing.T) *workstation {
	t.Helper()
	w := &workstation{site: newSite(t)}
	checkout := harness.Checkout()
	path := []string{filepath.Join(checkout, "integration/ego/testdata/tools"), harness.CommandDir(t, "claviger"), os.Getenv("PATH")}
	w.env = append(os.Environ(), "PATH="+strings.Join(path, ":"), "SITE="+w.dir, "CHECKOUT="+checkout, "EGOGUEST="+buildGuest(t, guestTags),
		"CLAVIGER_SIM="+w.pathOf("world.json"), "CLAVIGER_CLUSTER=")
	w.writeFile("shell-state", "")

	// The guide writes into deploy/ego, so that folder is a copy. The rest of the checkout is linked.
	w.typeCommand(`mkdir claviger; ln -s "$CHECKOUT"/* claviger; rm claviger/deploy; mkdir claviger/deploy
		tar -c -f - -C "$CHECKOUT/deploy" --exclude=mkosi.tools --exclude=mkosi.cache --exclude=mkosi.output . | tar -x -f - -C claviger/deploy`)
	w.typeCommand("mkdir -p servers/{app.example,other.example," + strings.Join(nodeServers, ",") + "}")
	for _, image := range []sim.Image{nodeImage, ordersImage} {
		w.writeFile("enclaves/"+image.Name+".mrenclave", fmt.Sprintf("%x\n", image.MREnclave()))
	}
	w.writeOverlay()
	return w
}

// writeOverlay changes one source file for the build of the sealing program. A build for EGo refuses a simulated cluster, and has no
// setting for that. With the change, it takes its usual path for hardware, but under the simulated root.
func (w *workstation) writeOverlay() {
	w.t.Helper()
	const name = "internal/startup/startup.go"
	point, err := w.world.Root().Key.Bytes()
	if err != nil {
		w.t.Fatal(err)
	}
	source := readSource(w.t, name)
	for old, changed := range map[string]string{
		"import (":                     `import ("crypto/ecdsa"; "crypto/elliptic"; "github.com/claviger/claviger/attest"`,
		"if manifest.Root.Simulated {": "if !manifest.Root.Simulated {",
		"platform.Options{":            "platform.Options{Root: attest.SimulatedRoot(simulatedKey), ",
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

// typeCommand runs a command, and answers its questions with yes. The working directory and the selected cluster carry over to the next one.
func (w *workstation) typeCommand(command string) {
	w.t.Helper()
	const saveState = `printf 'cd %q; CLAVIGER_CLUSTER=%q' "$PWD" "$CLAVIGER_CLUSTER" >"$SITE/shell-state"`
	shell := exec.CommandContext(w.t.Context(), "bash", "-euc", ". ./shell-state\n"+command+"\n"+saveState)
	shell.Dir = w.dir
	shell.Env = w.env
	shell.Stdin = strings.NewReader("yes\nyes\n")
	if output, err := shell.CombinedOutput(); err != nil {
		w.t.Fatalf("%s: %v\n%s", command, err, output)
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

// requestedStart returns the machine and the arguments for the last 'ego run' on a server.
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

// startNodes starts the units that the installation script has enabled.
func (w *workstation) startNodes() (nodes []*process) {
	w.t.Helper()
	const rootFile = "/var/lib/clavigerd/root.pem"
	for i, server := range nodeServers {
		machine, args := w.requestedStart(server, nodeImage)
		w.writeFile("servers/"+server+rootFile, w.readFile("root.pem"))
		node := w.startOn(server, nodeImage, machine, append([]string{"node", "--root", rootFile, "--door", w.addressAt(101 + i)}, args...)...)
		harness.Await(w.t, &node.Process, "management API")
		nodes = append(nodes, node)
	}
	return nodes
}

// runProgram runs the sealing program on a server until it ends.
func (w *workstation) runProgram(server string) (output string, err error) {
	w.t.Helper()
	machine, args := w.requestedStart(server, ordersImage)
	for name, value := range map[string]string{"CLAVIGER_PCCS": w.pccs, "CLAVIGER_WAIT": harness.Timeout.String()} {
		if !slices.Contains(w.signedSettings(ordersImage).Env, declaredVariable{Name: name, FromHost: true}) {
			w.t.Fatalf("the project's enclave.json does not take %s from the host", name)
		}
		machine.environment = append(machine.environment, name+"="+value)
	}
	p := w.startOn(server, ordersImage, machine, args...)
	err = p.Wait()
	w.killEnclave(p) // records its system calls
	return p.Output(), err
}
