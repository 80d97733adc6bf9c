//go:build unix

package signingtest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/cmd/internal/simnode"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/faulttest"
)

var slots = []string{"a", "b", "c"}

// machine runs a key node with its management API, on the network in memory.
type machine struct {
	slot        string
	port        int
	stop        func() // nil while the machine is off
	state       diskState
	backup      diskImage
	backupState diskState
}

func (m *machine) isOff() bool { return m.stop == nil }

// network is the network in memory. A node in this process can only stop cleanly. It cannot give up its vote while the
// network refuses new connections, so the others then see a crash.
type network struct {
	faulttest.Network
	refuses atomic.Bool
}

func (n *network) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	if n.refuses.Load() {
		return nil, &net.OpError{Op: "dial", Net: kind, Err: syscall.ECONNREFUSED}
	}
	return n.Network.DialContext(ctx, kind, addr)
}

// diskImage has the content of each file of a disk.
type diskImage map[string][]byte

func (m *machine) diskPath() string { return "disk-" + m.slot }

func (m *machine) bootNode(ctx context.Context) {
	check(os.MkdirAll(m.diskPath(), 0o700))
	args := []string{"--setup", m.diskPath() + "/node.yaml", "--door", fmt.Sprint("127.0.0.1:", m.port+100)}
	env := []string{"CLAVIGER_SIM=world.json", "CLAVIGER_MACHINE=" + m.slot}
	m.stop = runInBackground(ctx, func(ctx context.Context) {
		simnode.Run(ctx, args, env, nil, io.Discard, io.Discard)
	})
}

// runInBackground starts a server, and returns when it is idle.
func runInBackground(ctx context.Context, serve func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		serve(ctx)
	}()
	synctest.Wait()
	return func() {
		cancel()
		<-done
	}
}

func (m *machine) stopNode() {
	if m.stop != nil {
		m.stop()
		m.stop = nil
	}
}

func (m *machine) readDisk() diskImage {
	synctest.Wait()
	image := diskImage{}
	check(filepath.WalkDir(m.diskPath(), func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			image[path], err = os.ReadFile(path)
		}
		return err
	}))
	return image
}

// cutPower stops the node, and replaces its disk, so that nothing of an orderly shutdown remains.
func (w *world) cutPower(m *machine, disk diskImage) {
	w.network.refuses.Store(true)
	m.stopNode()
	w.network.refuses.Store(false)
	check(os.RemoveAll(m.diskPath()))
	for path, content := range disk {
		writeFile(path, content)
	}
}

// zeroSectors clears one sector in each archive. It spares the last record, whose damage nobody could tell from an
// interrupted write.
func (d diskImage) zeroSectors(depth int) {
	const sector, lastRecord = 512, 6 << 10
	for _, path := range slices.Sorted(maps.Keys(d)) {
		if strings.HasSuffix(path, ".records") {
			end := len(bytes.TrimRight(d[path], "\x00"))
			at := max((end-lastRecord)/sector-depth, 0) * sector
			clear(d[path][at:min(at+sector, end)])
		}
	}
}

// Statements expire at midnight, and waiting is cheap only while no node runs. So the nodes always boot this long
// before midnight.
const evening = 40 * time.Second

func untilMidnight() time.Duration {
	const day = 24 * time.Hour
	return time.Until(time.Now().Truncate(day).Add(day))
}

func sleepUntilEvening(days int) {
	time.Sleep(evening + time.Duration(days)*24*time.Hour)
	time.Sleep(untilMidnight() - evening)
}

func (w *world) passMidnight(step) {
	if untilMidnight() <= evening {
		time.Sleep(untilMidnight() + time.Second)
	}
}

func (w *world) bootstrapCluster(nodes int) {
	time.Sleep(time.Until(time.Date(2027, time.March, 1, 0, 0, 0, 0, time.UTC)) - evening)
	w.hardware = must(sim.CreateWorld("world.json"))
	w.prepareFirmware()
	writeFile("operator.txt", w.mustRun("cluster operator-key --out operator.key --share-key share.key").stdout)
	writeFile("registers.json", fmt.Sprintf(`{"constraint": %q}`, simworld.NodeImage.Constraint()))
	line := "cluster init lab --from-nodes --expected registers.json --operator operator.txt"
	for i, slot := range slots[:nodes] {
		m := &machine{slot: slot, port: 60000 + i}
		m.bootNode(w.ctx)
		w.machines = append(w.machines, m)
		line += fmt.Sprint(" --node 127.0.0.1:", m.port)
	}
	w.mustRun(line)
	w.mustRun("cluster apply lab --key operator.key --yes")
	w.connectObserver()
	w.observePolicy(false) // the observer learns the epoch
	w.noteEpoch()
}

func (w *world) takeSnapshot(step) {
	file := fmt.Sprintf("snapshot-%d.zip", w.model.clock)
	w.runLine("cluster snapshot lab " + file) // it fails while a node is down, but still writes the file
	if fileExists(file) {
		w.snapshot = file
		w.snapshotAt = w.model.clock
	}
}

func (w *world) backUpDisks(step) {
	for _, m := range w.machines {
		m.backup = m.readDisk()
		m.backupState = m.state
	}
}

// failNode cuts the power of one node, if the others keep their quorum.
func (w *world) failNode(s step) {
	m := w.machineOf(s)
	if m == nil || len(w.runningMachines()) < len(slots) {
		return
	}
	w.cutPower(m, m.readDisk())
	time.Sleep(4 * time.Second) // for an election
}

// failAllNodes cuts the power, and gives each disk the fate that the step names: gone, old or damaged.
func (w *world) failAllNodes(s step) restoreInputs {
	in := restoreInputs{nodes: len(w.machines), snapshot: w.snapshotAt, declared: s.has("declared")}
	var disks []diskImage
	var intact, damaged []diskState
	for _, m := range w.machines {
		disk := m.readDisk()
		switch fate := s.option(m.slot); {
		case fate == "gone":
			disk = nil
		case fate == "damaged":
			disk.zeroSectors(s.number("depth", 0))
			damaged = append(damaged, m.state)
		case fate == "old" && m.backup != nil:
			disk = m.backup
			if m.backupState.epoch == m.state.epoch {
				intact = append(intact, m.backupState)
			}
		default:
			intact = append(intact, m.state)
			in.current++
		}
		disks = append(disks, disk)
	}
	in.damaged = len(damaged) > 0
	in.hasQuorum = w.model.mayShowQuorum(intact, damaged)
	w.stopClients()
	for i, m := range w.machines {
		w.cutPower(m, disks[i])
	}
	return in
}

var (
	lossRow     = regexp.MustCompile(`(?m)^LOSS `)
	newSnapshot = regexp.MustCompile(`lab/snapshots/\S+\.zip`)
)

// restoreCluster plays a power cut and the guide's restore.
func (w *world) restoreCluster(s step) {
	hadLoneVoter := len(w.machines) > 1 && len(lastOf(w.model.configurations)) == 1
	in := w.failAllNodes(s)
	sleepUntilEvening(s.number("days", 0))
	for _, m := range w.machines {
		m.bootNode(w.ctx)
	}
	line := "cluster restore lab " + w.snapshot + " --key operator.key --share-key share.key --yes"
	for _, name := range s.list("journals") {
		if fileExists(name + ".journal") {
			line += " --journal " + name + ".journal"
			in.journals = append(in.journals, name)
		}
	}
	if in.declared {
		line += " --accept-lost-entries"
	}
	out := w.mustRun(line)
	w.snapshot = lastOf(newSnapshot.FindAllString(out.text, -1))
	w.snapshotAt = w.model.clock

	w.connectObserver()
	reportsLoss := lossRow.MatchString(out.text)
	lostAt := 0
	w.forEachPolicy(func() { lostAt = max(lostAt, w.judgeLoss(in, reportsLoss)) })
	w.noteEpoch()
	check(os.RemoveAll(repairFile))
	w.noteEvent("a restore", true)
	w.noteEvent("a loss", lostAt > 0)
	w.noteEvent("a restore after a lone voter", hadLoneVoter)
	w.noteEvent("a loss after a lone voter", hadLoneVoter && lostAt > 0)
	w.noteEvent("an unreported loss", lostAt > 0 && !reportsLoss)
}

// judgeLoss reads what a restore has left of the policy w.model. It returns the time of the first lost change, or 0.
func (w *world) judgeLoss(in restoreInputs, reportsLoss bool) (lostAt int) {
	m := w.model
	history := m.history
	m.history = nil
	w.observePolicy(false)
	lostAt = m.firstLostChange(history, w.observeSecret())
	m.secretWrites = nil
	m.repairers = nil
	w.report(m.judgeRestore(in, lostAt, reportsLoss)...)
	if reportsLoss {
		m.noteLoss()
	} else if lostAt > 0 {
		m.acceptAll()
	}
	return lostAt
}
