//go:build linux

package lifecycle

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
)

// yearEvent is an operation that workloads must survive, and a row of the tables in keylifecycle.md. Its function follows the manual's
// procedure. If interrupt is true, it also kills processes halfway through. doc.go defines the other terms.
type yearEvent struct {
	name string
	play func(y *yearWorld, interrupt bool)
}

var (
	moveEvent       = yearEvent{"move", (*yearWorld).move}
	firmwareEvent   = yearEvent{"new firmware", (*yearWorld).newFirmware}
	kernelEvent     = yearEvent{"new kernel", (*yearWorld).newKernel}
	releaseEvent    = yearEvent{"new release", (*yearWorld).newRelease}
	rotationEvent   = yearEvent{"rotation", (*yearWorld).rotate}
	retirementEvent = yearEvent{"retirement", (*yearWorld).retire}
	recoveryEvent   = yearEvent{"recovery", (*yearWorld).recoverCluster}
	restoreEvent    = yearEvent{"restore", (*yearWorld).restore}

	yearEvents = []yearEvent{moveEvent, firmwareEvent, kernelEvent, releaseEvent, rotationEvent, retirementEvent, recoveryEvent, restoreEvent}
)

// move restarts one node and all workloads on new machines. Each call takes the next node.
func (y *yearWorld) move(interrupt bool) {
	slot := yearSlots[y.moves%len(yearSlots)]
	y.moves++
	y.Nodes[slot].Kill()
	if interrupt {
		y.slots[slot].machine = y.unique("vm-")
		y.launchNode(slot, "", []string{"msg="})
		y.killUsers()
		y.Nodes[slot].Kill()
	}
	y.slots[slot].machine = y.unique("vm-")
	y.bootNode(slot)
	for _, c := range y.users() {
		c.machine = y.unique("vm-")
	}
	y.restartUsers()
}

// restartUsers restarts the workloads that have a policy. It only stops the others, because they may be unable to start with a new image.
func (y *yearWorld) restartUsers() {
	y.each(func(c *column) error {
		c.stop(syscall.SIGTERM)
		if c.tenant.policy == "" {
			return nil
		}
		return c.start()
	})
}

func (y *yearWorld) killUsers() {
	y.each(func(c *column) error { return c.restart(syscall.SIGKILL) })
}

func (y *yearWorld) killLeader() {
	leader := y.AwaitVoters(len(yearSlots))
	y.Nodes[leader].Kill()
	y.bootNode(leader)
}

// restartNodes restarts one node after the other.
func (y *yearWorld) restartNodes(interrupt bool) {
	for i, slot := range yearSlots {
		y.StopNode(slot)
		y.bootNode(slot)
		y.AwaitVoters(len(yearSlots))
		if interrupt && i == 0 {
			y.killLeader()
		}
	}
}

// newFirmware simulates a planned firmware update: the provider announces it, operators and approvers allow it, and then it is installed.
func (y *yearWorld) newFirmware(interrupt bool) {
	y.announceFirmware(interrupt)
	y.installFirmware(interrupt)
}

func (y *yearWorld) announceFirmware(bool) {
	y.endorsement = y.unique("endorsement-")
	y.must("sim", "firmware", "--announce", y.endorsement)
	y.must("cluster", "firmware", y.endorsement, "--key", "operator.key")
	y.letFirmwareIn()
}

// letFirmwareIn allows the announced firmware for the builds of all policies.
func (y *yearWorld) letFirmwareIn() {
	for _, n := range y.governed() {
		y.must("policy", "firmware", n.policyName(), y.endorsement, "--key", "approver")
	}
}

func (y *yearWorld) installFirmware(interrupt bool) {
	y.must("sim", "firmware")
	y.endorsement = ""
	y.firmware++
	if interrupt {
		y.killUsers()
	}
	y.restartNodes(interrupt)
	y.restartUsers()
}

// newKernel allows the next version of the workloads' images, restarts the workloads with it, and revokes the old version.
func (y *yearWorld) newKernel(interrupt bool) {
	for _, n := range y.governed() {
		y.allow(n, y.version, y.version+1)
	}
	y.version++
	if interrupt {
		y.killLeader()
		y.killUsers()
	}
	y.restartUsers()
	for _, n := range y.governed() {
		y.allow(n, y.version)
	}
	if y.endorsement != "" {
		y.letFirmwareIn()
	}
}

// newRelease installs a software release, first on the nodes and then in the workloads.
func (y *yearWorld) newRelease(interrupt bool) {
	y.nodeVersion++
	next := []string{y.build(y.vm, nodeImage, y.nodeVersion)}
	if y.endorsement != "" {
		next = append(next, sim.Image{Kind: y.vm, Name: nodeImage, Version: fmt.Sprint(y.nodeVersion), Firmware: y.firmware + 1}.Constraint())
	}
	slices.Sort(next)
	args := []string{"cluster", "policy", "--key", "operator.key"}
	for _, line := range next {
		args = append(args, "--add", line)
	}
	for _, old := range y.NodePolicy() {
		flag := "--remove" // no machine has this entry's firmware any more
		if y.onAWS() || slices.ContainsFunc(next, func(line string) bool { return strings.Fields(line)[0] == strings.Fields(old)[0] }) {
			flag = "--then-remove"
		}
		args = append(args, flag, old)
	}
	y.must(args...)
	y.restartNodes(interrupt)
	y.newKernel(interrupt)
	y.check(keepTrying(func() error {
		if now := y.NodePolicy(); !slices.Equal(now, next) {
			return fmt.Errorf("the old build of the nodes has not ended: %q", now)
		}
		return nil
	}))
}

// rotate rotates the keys of all policies. It does not wait for the stores, so the next event may find them still re-encrypting.
func (y *yearWorld) rotate(interrupt bool) {
	if interrupt {
		y.rotateAndFreeze()
		y.each(func(c *column) error { c.stop(syscall.SIGKILL); return nil })
		y.killLeader()
		y.each((*column).start)
		return
	}
	for _, n := range y.governed() {
		y.must("key", "rotate", n.policyName(), "--key", "approver")
		n.counter++
	}
}

// rotateAndFreeze rotates the keys, and suspends each app and function host with SIGSTOP while it re-encrypts its stores.
func (y *yearWorld) rotateAndFreeze() {
	frozen := make(chan error, 1)
	before := map[*column]int{}
	y.eachStore(func(c *column) error { return c.keyUser.(interface{ fill() error }).fill() })
	for _, c := range y.storeUsers() {
		var err error
		before[c], err = c.stores().output()
		y.check(err)
	}
	go func() {
		frozen <- inParallel(y.storeUsers(), func(c *column) error { return c.stores().freezeInRotation(before[c]) })
	}()
	y.rotate(false)
	y.check(<-frozen)
	for _, c := range y.storeUsers() {
		if c.stores().hasMoved() {
			y.T.Logf("%s was too fast: its rotation was over before the signal", c.id)
		}
	}
}

func (y *yearWorld) storeUsers() []*column {
	return slices.DeleteFunc(y.users(), func(c *column) bool { return c.stores() == nil })
}

func (y *yearWorld) eachStore(do func(*column) error) {
	y.T.Helper()
	y.check(inParallel(y.storeUsers(), do))
}

// retire retires the oldest key version of each policy.
func (y *yearWorld) retire(interrupt bool) {
	for _, n := range y.governed() {
		y.retireUpTo(n, n.oldest, interrupt)
	}
	if interrupt {
		y.killLeader()
		y.killUsers()
	}
}

// tryRetirement runs 'key retire' once, and returns its output and whether it retired the version.
func (y *yearWorld) tryRetirement(n *tenant, counter int, flags ...string) (output string, done bool) {
	y.T.Helper()
	out, err := y.command(nil, append([]string{"key", "retire", n.policyName(), "--counter", fmt.Sprint(counter), "--key", "approver"}, flags...)...)
	if err != nil {
		return err.Error(), false
	}
	n.oldest = counter + 1
	return out, true
}

// retireUpTo repeats 'key retire' until it succeeds. When a refusal names a workload, that workload's admin re-encrypts its data. Stores
// re-encrypt themselves. Afterwards each workload takes a new backup, because the retirement makes earlier ones unreadable.
func (y *yearWorld) retireUpTo(n *tenant, counter int, interrupt bool, flags ...string) (output string) {
	y.T.Helper()
	moved := map[*column]bool{}
	y.check(keepTrying(func() error {
		var done bool
		if output, done = y.tryRetirement(n, counter, flags...); done {
			return nil
		}
		named := slices.DeleteFunc(slices.Clone(n.users), func(c *column) bool { return moved[c] || !strings.Contains(output, c.holder()) })
		for _, c := range named {
			moved[c] = true
		}
		y.check(inParallel(named, func(c *column) error { return c.reencrypt(interrupt) }))
		return errors.New(output)
	}))
	y.check(inParallel(n.users, (*column).save))
	return output
}

// recoverCluster kills all nodes at once, and recovers the cluster from their archives. If there is a join key, the nodes restart on new
// machines. The workloads keep running.
func (y *yearWorld) recoverCluster(interrupt bool) { y.recoverWith(interrupt) }

// recoverWith is recoverCluster with additional flags for 'cluster recover approve'.
func (y *yearWorld) recoverWith(interrupt bool, flags ...string) {
	known := []string{"--root", "root.pem", "--cluster-id", y.field("cluster_id", "cluster", "status")}
	for _, constraint := range y.NodePolicy() {
		known = append(known, "--constraint", constraint)
	}
	var archives []string
	for _, slot := range yearSlots {
		if y.Nodes[slot].Lives() {
			y.check(y.Nodes[slot].Cmd.Process.Kill())
		}
	}
	for _, slot := range yearSlots {
		<-y.Nodes[slot].Done()
		archives = append(archives, y.slots[slot].data)
		if y.joinKey != "" {
			y.slots[slot].machine = y.unique("vm-")
		}
	}
	report := y.returnShares(archives, known)
	if interrupt {
		y.Nodes["a"].Kill()
		report = y.returnShares(archives, known)
	}
	approve := slices.Concat([]string{"cluster", "recover", "approve", "--report", report, "--destroyed", "all"}, known, flags)
	if y.joinKey != "" {
		approve = append(approve, "--moves-by", y.joinKey, "--moves-allow", "100")
	}
	y.must(slices.Concat(approve, []string{"--statement", y.field("statement_sha256", approve...), "--key", "operator.key"})...)
	y.generation++
	y.check(y.Nodes["a"].Await(harness.Timeout, "msg=ready"))
	y.bootNode("b")
	y.bootNode("c")
	y.AwaitVoters(len(yearSlots))
	if interrupt {
		y.killLeader()
		y.killUsers()
	}
}

// returnShares starts node a in recovery mode, gives it the recovery shares, and returns the path of its report.
func (y *yearWorld) returnShares(archives, known []string) string {
	list, err := json.Marshal(archives)
	y.check(err)
	y.launchNode("a", fmt.Sprintf("recovery: {archives: %s}", list), []string{"the recovery waits"}, "--recover")
	dir := y.slots["a"].data + "/recovery/"
	args := slices.Concat([]string{"cluster", "recover", "return", "--request", dir + "recovery-request.json"}, known)
	shares, err := filepath.Glob(y.path("data/a/shares/share-*.hex"))
	y.check(err)
	for _, share := range shares {
		args = append(args, "--share", share)
	}
	y.must(args...)
	y.AwaitFile(dir + "recovery-report.json")
	return dir + "recovery-report.json"
}

// restore simulates the loss of all workloads' disks and databases, and restores their latest backups.
func (y *yearWorld) restore(interrupt bool) {
	y.each(func(c *column) error {
		c.stop(syscall.SIGKILL)
		c.entries = c.saved.entries
		return c.keyUser.restore(c.saved.file, interrupt)
	})
}
