//go:build linux

package images

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// Lines of a node's console.
const (
	setupIsListening = `the setup endpoint is listening`
	nodeIsReady      = `msg=ready`
)

// dataDiskSize is small, because claviger-init reads the whole disk to check that it is empty.
const dataDiskSize = 256 << 20

// simulatedNode builds the profile node-disk with clavigerd-sim. Each version has another measurement on the simulator.
func simulatedNode(t *testing.T, version string) *image {
	t.Helper()
	return buildImage(t, simulatedNodeRecipe(t, "node-disk", version))
}

func simulatedNodeRecipe(t *testing.T, profile, version string) recipe {
	t.Helper()
	return recipe{profile: profile, programs: map[string]string{"clavigerd": buildSimulatedCommand(t, "clavigerd-sim", version)}}
}

// awaitState waits for a line on the console, and records the time since power-on.
func (m *machine) awaitState(state, pattern string) {
	m.t.Helper()
	m.waitFor(pattern)
	m.site.addToTranscript("# %s: %s %v after power", m.hardware.name, state, m.timeSinceBoot())
}

// TestSharedFolder boots the profile node, whose data is in a folder of the host. The node bootstraps a cluster there.
func TestSharedFolder(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	virtiofsd := "/usr/libexec/virtiofsd"
	if !fileExists(virtiofsd) {
		virtiofsd = "/usr/lib/qemu/virtiofsd" // Debian 12
	}
	if _, err := exec.LookPath(virtiofsd); err != nil {
		t.Skip("SKIPPED: virtiofsd is missing; 'bash .ci/release images' installs it")
	}
	t.Parallel()
	img := buildImage(t, simulatedNodeRecipe(t, "node", "1"))

	shared, socket := filepath.Join(s.dir, "shared"), filepath.Join(s.private, "virtiofs")
	must(t, os.Mkdir(shared, 0o700))
	s.startScript(virtiofsd + " --socket-path=" + socket + " -o source=" + shared)
	s.retryScript("test -S " + socket)
	m := s.bootMachine(hardware{name: "kds-a", image: img.raw, args: []string{
		"-object", "memory-backend-memfd,id=memory,size=1024M,share=on", "-machine", "memory-backend=memory",
		"-chardev", "socket,id=folder,path=" + socket, "-device", "vhost-user-fs-pci,chardev=folder,tag=claviger",
	}})
	m.awaitState("the setup endpoint is listening", setupIsListening)
	m.checkRegisters(img)

	s.runCommand("claviger cluster operator-key --out alice.key --share-key alice-share.key >alice.txt")
	s.pinSimulatedNode("registers.json", "1")
	s.runCommand("claviger cluster init alone --from-nodes --expected registers.json --operator alice.txt --node kds-a.example")
	s.runCommand("claviger cluster apply alone --yes")
	id := mustFind(t, s.runCommand("claviger cluster approve --node kds-a.example"), clusterIDPattern)
	s.runCommand("claviger cluster approve --node kds-a.example --cluster-id " + id + " --key alice.key")
	s.runCommand("claviger cluster apply alone --yes")
	s.runCommand("claviger cluster status --cluster shared/cluster.json")
}
