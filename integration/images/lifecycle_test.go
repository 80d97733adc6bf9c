//go:build linux

package images

import (
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var lifecycleParts = flag.String("walk.parts", "power,wave,reboot,guest,functions,update,recovery,restore", "what TestImagesFromBootstrapToRestore does after the bootstrap")

var slots = []string{"a", "b", "c"}

// lifecycle is a cluster of three emulated nodes, with the state that the parts of the test share.
type lifecycle struct {
	*site
	nodes     map[string]*machine // by slot
	image     *image              // that the nodes run
	clusterID string
	key       string // an app's key, which must never change
	guest     *guest
}

// TestImagesFromBootstrapToRestore runs the real images through a cluster's lifecycle: bootstrap, a power failure, a maintenance wave,
// a guest, a function host, an update, a recovery and a restore. An app's key must stay the same throughout.
func TestImagesFromBootstrapToRestore(t *testing.T) {
	testtier.Release(t)
	w := &lifecycle{site: newSite(t), nodes: map[string]*machine{}}
	t.Parallel()
	part := func(name string, run func()) {
		if slices.Contains(strings.Split(*lifecycleParts, ","), name) {
			w.runTimed(name, run)
		}
	}
	w.runTimed("bootstrap", w.bootstrapCluster)
	part("power", w.losePower)
	part("wave", w.playMaintenanceWave)
	part("reboot", w.playRebootOfAll)
	part("guest", func() {
		w.guest = prepareGuest(w.site)
		w.guest.firstBoots()
	})
	part("functions", w.callFunction)
	part("update", w.updateNodes)
	part("recovery", w.recoverFromDisks)
	part("restore", w.restoreFromSnapshot)
}

func (w *lifecycle) bootstrapCluster() {
	w.image = simulatedNode(w.t, "1")
	for _, slot := range slots {
		w.nodes[slot] = w.bootMachine(hardware{name: "kds-" + slot, image: w.image.raw, disks: []string{emptyDisk(w.t, dataDiskSize)}})
	}
	for _, slot := range slots {
		w.nodes[slot].awaitState("the setup endpoint is listening", setupIsListening)
	}
	w.pinSimulatedNode("registers.json", "1")
	var out string
	for _, command := range commandsOf(w.t, "how-to/bootstrap.md", "Create the cluster") {
		if strings.Contains(command, "operator-key") {
			w.runScript(strings.ReplaceAll(command, "alice", "bob") + "\n" + strings.ReplaceAll(command, "alice", "carol"))
		}
		out = w.runAfter(typesYes, command)
		if strings.Contains(command, "cluster init") { // an emulated machine can need more than the default of a minute to boot
			w.runScript("echo 'settings: {stop_wait: 4m}' >>production/cluster.yaml")
		}
	}
	w.clusterID = mustFind(w.t, out, clusterMatches)
	w.runScript("cp production/cluster.json .")
	w.checkCluster()
}

// checkCluster waits for three nodes, compares their registers with their image, and requests the app's key.
func (w *lifecycle) checkCluster() {
	w.t.Helper()
	w.runCommand("claviger cluster status --cluster cluster.json --wait 3 --timeout 3m")
	for _, slot := range slots {
		w.nodes[slot].checkRegisters(w.image)
	}
	w.checkKey()
}

// checkKey checks that the app's key is unchanged. It names the root generation, as an app does for its data, because a recovery adds
// one.
func (w *lifecycle) checkKey() {
	w.t.Helper()
	out := w.runScript("claviger key derive --cluster cluster.json --machine laptop --image orders --name db --purpose aes-256 --generation 1 --timeout 2m")
	key := mustFind(w.t, out, `(?m)^key +([0-9a-f]{64})$`)
	if w.key != "" && key != w.key {
		w.t.Fatalf("the app's key has changed:\n%s", out)
	}
	w.key = key
}

// bootAgain boots a node with its old disk and the present image.
func (w *lifecycle) bootAgain(slot string) *machine {
	h := w.nodes[slot].hardware
	h.image = w.image.raw
	w.nodes[slot] = w.bootMachine(h)
	return w.nodes[slot]
}

// losePower cuts the power of the node that bootstrapped the cluster, so that this node has to join for the first time.
func (w *lifecycle) losePower() {
	w.nodes["a"].cutPower()
	w.addToTranscript("# kds-a loses power")
	w.checkKey()
	w.bootAgain("a").awaitState("ready", nodeIsReady)
	w.checkCluster()
}

func (w *lifecycle) callFunction() {
	img := buildImage(w.t, recipe{profile: "functions", programs: map[string]string{"claviger-fn": buildCommand(w.t, "claviger-fn-sim")}})
	build := simworld.RuntimeImage
	build.Kind = simworld.NodeImage.Kind
	w.runCommand("ssh-keygen -q -t ed25519 -N '' -f dora")
	w.runCommand("claviger cluster team hosting --member dora.pub --policies 1 --cluster cluster.json --key alice.key --key bob.key")
	w.runCommand(fmt.Sprintf("claviger policy new hosting/functions --approver dora.pub --allow %q >functions.yaml", build.Recommended()))
	policy := mustFind(w.t, w.runCommand("claviger policy propose functions.yaml --cluster cluster.json --key dora"), `(POLICY:[0-9a-f]{64})`)

	data := w.t.TempDir()
	writeFile(w.t, filepath.Join(data, "cluster.json"), readFile(w.t, filepath.Join(w.dir, "cluster.json")))
	writeFile(w.t, filepath.Join(data, "world.json"), readFile(w.t, w.world))
	writeFile(w.t, filepath.Join(data, "fn.yaml"), `
listen: {api: 0.0.0.0:7401, admin: 0.0.0.0:7402}
data: data
cluster: cluster.json
runtime: `+policy+`
open_to_any_owner: true
sim: {world: world.json, machine: functions, kind: tdx}
`)
	m := w.bootMachine(hardware{name: "functions", image: img.raw, disks: []string{diskWith(w.t, "claviger", data)}, memoryMiB: 2048})
	defer m.cutPower()
	m.waitFor(`claviger-init: starting`)
	w.retryScript("curl --fail --silent --max-time 10 http://functions.example:7402/readyz")
	w.addToTranscript("# functions: ready %v after power", m.timeSinceBoot())
	m.checkRegisters(img)

	w.runCommand("claviger fn init passwords --host http://functions.example:7401 --runtime " + policy)
	w.runCommand("claviger fn deploy --dir passwords --cluster cluster.json --timeout 3m")
	const call = "claviger fn call --dir passwords --cluster cluster.json --timeout 3m "
	w.runCommand(call + "add 'my long token' example.org ada hunter2")
	mustFind(w.t, w.runCommand(call+"get 'my long token' example.org"), `("password":"hunter2")`)
}

// steadyRequests requests the key until the file stop exists, and ends at the first failure.
const steadyRequests = `
count=0 longest=0
until [ -e stop ]; do
  began=${EPOCHREALTIME/./}
  claviger key derive --cluster production/cluster.json --machine laptop --image orders --name db --purpose aes-256 --generation 1 --timeout 2m | grep -c %s
  took=$(((${EPOCHREALTIME/./} - began) / 1000))
  longest=$((took > longest ? took : longest))
  count=$((count + 1))
  sleep 2
done
rm stop
echo "$count key requests, and none has failed; the longest took $longest ms"`

func (w *lifecycle) endSteadyRequests(requests *process) {
	w.runScript("touch stop")
	w.addToTranscript("# %s", requests.waitFor(`\d+ key requests, and none has failed.* ms`)[0])
}

// updateNodes scrapes the nodes, takes a snapshot, rolls out the second image, and replaces a dead node.
func (w *lifecycle) updateNodes() {
	w.image = simulatedNode(w.t, "2")
	requests := w.startScript(fmt.Sprintf(steadyRequests, w.key))
	prometheus := w.startScript("exec prometheus --config.file production/prometheus/scrape.yaml --storage.tsdb.path metrics --web.listen-address 127.0.0.1:9090")
	w.retryScript(`curl --silent 'http://127.0.0.1:9090/api/v1/query?query=sum(claviger_ready)' | grep -F ',"3"]'`)
	prometheus.Kill()
	w.runCommand(commandsOf(w.t, "how-to/recovery.md", "Take a snapshot")[0])

	w.pinSimulatedNode("production/registers.json", "2")
	commands := commandsOf(w.t, "how-to/upgrading.md", "Upgrade the nodes")
	w.runAfter(typesYes, commands[0])
	apply := w.startScript(typesYes + "\n" + commands[1])
	for _, slot := range slots {
		apply.waitFor("restart node " + slot + " at ")
		w.nodes[slot].shutDown()
		w.bootAgain(slot)
	}
	apply.waitFor(clusterMatches)
	<-apply.Done()
	w.addToTranscript("$ %s\n%s", commands[1], apply.Output())

	w.nodes["b"].cutPower()
	w.bootEmpty("b", "kds-d")
	w.runCommand("sed -i s/kds-b.example/kds-d.example/ production/cluster.yaml")
	w.runAfter(typesYes, "claviger cluster apply production")
	w.runScript("cp production/cluster.json .")
	w.endSteadyRequests(requests)
	w.checkCluster()
}

func (w *lifecycle) bootEmpty(slot, name string) {
	h := hardware{name: name, image: w.image.raw, disks: []string{emptyDisk(w.t, dataDiskSize)}}
	if old := w.nodes[slot].hardware; old.name == name {
		h.host = old.host
	}
	w.nodes[slot] = w.bootMachine(h)
	w.nodes[slot].awaitState("the setup endpoint is listening", setupIsListening)
}

// recoverFromDisks cuts the power of all nodes, and brings the cluster back from their disks.
func (w *lifecycle) recoverFromDisks() {
	for _, slot := range slots {
		w.nodes[slot].cutPower()
	}
	w.addToTranscript("# all nodes lose power")
	for _, slot := range slots {
		w.bootAgain(slot)
	}
	for _, slot := range slots {
		w.nodes[slot].awaitState("the setup endpoint is listening", setupIsListening)
	}
	w.restoreTogether("")
	w.checkCluster()
	if w.guest != nil {
		w.guest.bootAfterRecovery()
	}
}

// restoreFromSnapshot erases all disks, and brings the cluster back from a snapshot.
func (w *lifecycle) restoreFromSnapshot() {
	w.runCommand("claviger cluster snapshot production last.zip")
	for _, slot := range slots {
		w.nodes[slot].cutPower()
		w.bootEmpty(slot, w.nodes[slot].hardware.name)
	}
	w.restoreTogether(" last.zip")
	w.checkCluster()
}

// restoreTogether runs the guide's commands for both operators at once. It replaces the guide's snapshot with the given one, which may
// be empty. The guest's approver then reopens its policy.
func (w *lifecycle) restoreTogether(snapshot string) {
	var script strings.Builder
	for i, command := range commandsOf(w.t, "how-to/recovery.md", "Restore the cluster") {
		command = strings.Replace(command, " production monday.zip", fmt.Sprintf(" clone-%d%s", i, snapshot), 1)
		fmt.Fprintf(&script, "rm -rf clone-%[1]d; cp -a production clone-%[1]d; %[2]s --yes --wait & operators+=($!)\n", i, command)
	}
	script.WriteString(`for operator in "${operators[@]}"; do wait "$operator"; done; rm -r production; mv clone-0 production`)
	mustFind(w.t, w.runCommand(script.String()), `(RESTORED)`)
	if w.guest != nil {
		w.runCommand("claviger repair --cluster production --key erin")
	}
}

// pinSimulatedNode stands in for 'claviger measure --json', because the simulated daemon's measurements do not come from its image.
func (s *site) pinSimulatedNode(file, version string) {
	build := simworld.NodeImage
	build.Version = version
	writeFile(s.t, filepath.Join(s.dir, file), fmt.Sprintf(`{"constraint": %q}`, build.Recommended()))
}
