//go:build linux

package images

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
)

const (
	firstComposeRelease = "74e410a4" // 0.11.0
	devOperator         = " --key claviger-dev/dev-operator.key"
)

// replaceDevCluster puts a cluster of one real node in the place of 'claviger dev', which has no snapshots.
func (c *composeSite) replaceDevCluster() {
	c.cluster.Kill()
	// The approver's key stays, because the development image names it as a reader of the logs.
	c.runScript(`find claviger-dev -mindepth 1 ! -name dev-approver ! -name dev-approver.pub -delete
		install -m600 "$CLAVIGER_SIM" claviger-dev/world.json`)
	c.startEmptyNode("first")
	c.runScript(`claviger cluster operator-key --out claviger-dev/dev-operator.key --share-key ../share.key >../operator.txt
		claviger here --machine builder --image clavigerd --kind tdx --json >../registers.json
		claviger cluster init ../lab --from-nodes --expected ../registers.json --operator ../operator.txt --node 127.0.0.1:7101
		claviger cluster apply ../lab --yes` + devOperator + `
		cp ../lab/cluster.json claviger-dev`)
}

func (c *composeSite) startEmptyNode(machine string) {
	const script = "mkdir ../%s; CLAVIGER_MACHINE=%[1]s exec %q --setup ../%[1]s/node.yaml --door 127.0.0.1:7201"
	c.cluster = c.startScript(fmt.Sprintf(script, machine, buildCommand(c.t, "clavigerd-sim")))
	c.cluster.waitFor(`management API`)
}

// restoreCluster loses the node with its disk, and restores a snapshot on another machine.
func (c *composeSite) restoreCluster() {
	c.runCommand("claviger cluster snapshot ../lab ../last.zip")
	c.cluster.Kill()
	c.startEmptyNode("second")
	mustFind(c.t, c.runCommand("claviger cluster restore ../lab ../last.zip --share-key ../share.key --yes"+devOperator), `(RESTORED)`)
	c.runAfter(typesYes, "claviger repair --cluster ../lab/cluster.json"+devApprover)
}

// createDiskWithFirstRelease stores the note with the command, the image and the example of the first release that ran Compose files.
func (c *composeSite) createDiskWithFirstRelease() {
	release := cachedRelease(c.t, firstComposeRelease)
	c.runScript(fmt.Sprintf("cp -R %q/examples/compose ../earlier; sed -i 's,image: ,&%s/,' ../earlier/compose.yaml", release, c.registry))
	m := c.runGuestUp("earlier-release", release+"/claviger guest up ../earlier --name notes --disk-size 1")
	m.expectInShell("claviger version | grep -cF 0.11.0", "1")
	c.expectNote(1, fmt.Sprintf("--data %q http://localhost:8080", exampleNote))
	// A power failure during the first start would leave a regular file, which the next boot must replace.
	m.expectInShell("cp --remove-destination /etc/passwd /srv/volumes/notes/postgresql.auto.conf", "")
	m.powerOff()
	c.runScript("mv ../earlier/out-dev/data.raw out-dev; claviger certificate bundle --cluster ../lab/cluster.json >ca.pem")
}

// cachedRelease returns a folder with the command claviger and the examples of a commit. Later runs use it again.
func cachedRelease(t *testing.T, commit string) string {
	const script = `git archive "$0" | tar -x -C "$1"
		mkdir -p "$2"
		cp -R "$1/examples" "$2"
		CGO_ENABLED=0 go build -C "$1" -trimpath -buildvcs=false -ldflags=-w -o "$2/claviger" ./cmd/claviger`
	folder := filepath.Join(cacheFolder(t), "releases", commit)
	if !fileExists(folder + "/claviger") {
		build := exec.Command("bash", "-eo", "pipefail", "-c", script, commit, t.TempDir(), folder)
		build.Dir = checkout
		runOnHost(t, build)
	}
	return folder
}
