//go:build linux

package lifecycle

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/harness"
)

// lifecycleEvent is an operation that workloads must survive, and a row of the tables in keylifecycle.md. Its function follows the manual's
// procedure. If interrupt is true, it also kills processes halfway through. doc.go defines the other terms.
type lifecycleEvent struct {
	name string
	play func(env *lifecycleEnv, interrupt bool)
}

var (
	rescheduleEvent = lifecycleEvent{"move", (*lifecycleEnv).rescheduleMachines}
	firmwareEvent   = lifecycleEvent{"new firmware", (*lifecycleEnv).updateFirmware}
	kernelEvent     = lifecycleEvent{"new kernel", (*lifecycleEnv).updateKernel}
	releaseEvent    = lifecycleEvent{"new release", (*lifecycleEnv).updateRelease}
	rotationEvent   = lifecycleEvent{"rotation", (*lifecycleEnv).rotateKeys}
	retirementEvent = lifecycleEvent{"retirement", (*lifecycleEnv).retireOldestVersion}
	recoveryEvent   = lifecycleEvent{"recovery", (*lifecycleEnv).recoverCluster}
	restoreEvent    = lifecycleEvent{"restore", (*lifecycleEnv).restoreBackups}

	allEvents = []lifecycleEvent{rescheduleEvent, firmwareEvent, kernelEvent, releaseEvent, rotationEvent, retirementEvent, recoveryEvent, restoreEvent}
)

// rescheduleMachines restarts one node and all workloads on new machines. Each call takes the next node.
func (env *lifecycleEnv) rescheduleMachines(interrupt bool) {
	slot := nodeSlots[env.moves%len(nodeSlots)]
	env.moves++
	env.Nodes[slot].Kill()
	if interrupt {
		env.slots[slot].machine = env.uniqueName("vm-")
		env.launchNode(slot, "", []string{"msg="})
		env.crashWorkloads()
		env.Nodes[slot].Kill()
	}
	env.slots[slot].machine = env.uniqueName("vm-")
	env.bootNode(slot)
	for _, w := range env.allWorkloads() {
		w.machine = env.uniqueName("vm-")
	}
	env.restartWorkloads()
}

// restartWorkloads restarts the workloads that have a policy. It only stops the others, because they may be unable to start with a new image.
func (env *lifecycleEnv) restartWorkloads() {
	env.forEachWorkload(func(w *workload) error {
		w.stopWith(syscall.SIGTERM)
		if w.tenant.policy == "" {
			return nil
		}
		return w.startWorkload()
	})
}

func (env *lifecycleEnv) crashWorkloads() {
	env.forEachWorkload(func(w *workload) error { return w.restartWith(syscall.SIGKILL) })
}

func (env *lifecycleEnv) killLeader() {
	leader := env.AwaitVoters(len(nodeSlots))
	env.Nodes[leader].Kill()
	env.bootNode(leader)
}

// restartNodes restarts one node after the other.
func (env *lifecycleEnv) restartNodes(interrupt bool) {
	for i, slot := range nodeSlots {
		env.StopNode(slot)
		env.bootNode(slot)
		env.AwaitVoters(len(nodeSlots))
		if interrupt && i == 0 {
			env.killLeader()
		}
	}
}

// updateFirmware simulates a planned firmware update: the provider announces it, operators and approvers allow it, and then it is installed.
func (env *lifecycleEnv) updateFirmware(interrupt bool) {
	env.announceFirmware(interrupt)
	env.installFirmware(interrupt)
}

func (env *lifecycleEnv) announceFirmware(bool) {
	env.endorsement = env.uniqueName("endorsement-")
	env.mustRunClaviger("sim", "firmware", "--announce", env.endorsement)
	env.mustRunClaviger("cluster", "firmware", env.endorsement, "--key", "operator.key")
	env.allowFirmware()
}

// allowFirmware allows the announced firmware for the builds of all policies.
func (env *lifecycleEnv) allowFirmware() {
	for _, n := range env.tenantsWithPolicy() {
		env.mustRunClaviger("policy", "firmware", n.policyName(), env.endorsement, "--key", "approver")
	}
}

func (env *lifecycleEnv) installFirmware(interrupt bool) {
	env.mustRunClaviger("sim", "firmware", "--same-rtmr0")
	env.endorsement = ""
	env.firmware++
	if interrupt {
		env.crashWorkloads()
	}
	env.restartNodes(interrupt)
	env.restartWorkloads()
}

// updateKernel allows the next version of the workloads' images, restarts the workloads with it, and revokes the old version.
func (env *lifecycleEnv) updateKernel(interrupt bool) {
	for _, n := range env.tenantsWithPolicy() {
		env.allowVersions(n, env.version, env.version+1)
	}
	env.version++
	if interrupt {
		env.killLeader()
		env.crashWorkloads()
	}
	env.restartWorkloads()
	for _, n := range env.tenantsWithPolicy() {
		env.allowVersions(n, env.version)
	}
	if env.endorsement != "" {
		env.allowFirmware()
	}
}

// updateRelease installs a software release, first on the nodes and then in the workloads.
func (env *lifecycleEnv) updateRelease(interrupt bool) {
	env.nodeVersion++
	next := []string{env.imageEntry(env.vm, nodeImage, env.nodeVersion)}
	if env.endorsement != "" {
		next = append(next, imageOnFirmware(env.vm, nodeImage, env.nodeVersion, env.firmware+1).Recommended())
	}
	slices.Sort(next)
	args := []string{"cluster", "policy", "--key", "operator.key"}
	for _, line := range next {
		args = append(args, "--add", line)
	}
	for _, old := range env.NodePolicy() {
		flag := "--remove" // no machine has this entry's firmware any more
		if env.onAWS() || slices.ContainsFunc(next, func(line string) bool { return strings.Fields(line)[0] == strings.Fields(old)[0] }) {
			flag = "--then-remove"
		}
		args = append(args, flag, old)
	}
	env.mustRunClaviger(args...)
	env.restartNodes(interrupt)
	env.updateKernel(interrupt)
	env.requireNoError(keepTrying(func() error {
		if now := env.NodePolicy(); !slices.Equal(now, next) {
			return fmt.Errorf("the node policy still allows the old build: %q", now)
		}
		return nil
	}))
}

// rotateKeys rotates the keys of all policies. It does not wait for the stores, so the next event may find them still re-encrypting.
func (env *lifecycleEnv) rotateKeys(interrupt bool) {
	if interrupt {
		env.rotateAndFreeze()
		env.forEachWorkload(func(w *workload) error { w.stopWith(syscall.SIGKILL); return nil })
		env.killLeader()
		env.forEachWorkload((*workload).startWorkload)
		return
	}
	for _, n := range env.tenantsWithPolicy() {
		env.declareAllStarted(n)
		n.counter++
		rotate := []string{"key", "rotate", n.policyName(), "--key", "approver"}
		if env.alternatesRoots && n.counter%2 == 0 && n.root < env.generation {
			n.root = env.generation
			rotate = append(rotate, "--generation", fmt.Sprint(n.root))
		}
		env.mustRunClaviger(rotate...)
	}
}

// rotateAndFreeze rotates the keys, and suspends each app and function host with SIGSTOP while it re-encrypts its stores.
func (env *lifecycleEnv) rotateAndFreeze() {
	frozen := make(chan error, 1)
	before := map[*workload]int{}
	env.forEachStore(func(w *workload) error { return w.workloadDriver.(interface{ writeBallast() error }).writeBallast() })
	for _, w := range env.storeWorkloads() {
		var err error
		before[w], err = w.asStore().countWrittenBytes()
		env.requireNoError(err)
	}
	go func() {
		frozen <- inParallel(env.storeWorkloads(), func(w *workload) error { return w.asStore().freezeInRotation(before[w]) })
	}()
	env.rotateKeys(false)
	env.requireNoError(<-frozen)
	for _, w := range env.storeWorkloads() {
		if w.asStore().isReencrypted() {
			env.T.Logf("%s was too fast: its rotation was over before the signal", w.id)
		}
	}
}

func (env *lifecycleEnv) storeWorkloads() []*workload {
	return slices.DeleteFunc(env.allWorkloads(), func(w *workload) bool { return w.asStore() == nil })
}

func (env *lifecycleEnv) forEachStore(do func(*workload) error) {
	env.T.Helper()
	env.requireNoError(inParallel(env.storeWorkloads(), do))
}

// retireOldestVersion retires the oldest key version of each policy.
func (env *lifecycleEnv) retireOldestVersion(interrupt bool) {
	for _, n := range env.tenantsWithPolicy() {
		env.retireUpTo(n, n.oldest, interrupt)
	}
	if interrupt {
		env.killLeader()
		env.crashWorkloads()
	}
}

var neededBy = regexp.MustCompile(`still needed by (.*)\.`)

// tryRetirement acts as a careful approver, who retires a version only if the command lists no holder but those that are gone. It returns
// the command's output, and whether it retired the version.
func (env *lifecycleEnv) tryRetirement(n *tenant, counter int, gone ...string) (output string, done bool) {
	env.T.Helper()
	args := []string{n.policyName(), "--key-version", fmt.Sprint(counter), "--key", "approver"}
	_, refusal := env.runClaviger(nil, append([]string{"key", "retire"}, args...)...)
	if refusal == nil {
		env.T.Fatalf("version %d was retired without --lose-data-unsafe", counter)
	}
	if !strings.Contains(refusal.Error(), "would destroy the key versions") {
		return refusal.Error(), false
	}
	if needs := neededBy.FindStringSubmatch(refusal.Error()); needs != nil {
		for need := range strings.SplitSeq(needs[1], ", ") {
			if holder, _, _ := strings.Cut(need, " "); !slices.Contains(gone, holder) && !n.isReplacedDisk(holder) {
				return refusal.Error(), false
			}
		}
	}
	for _, command := range [][]string{{"key", "disable"}, {"key", "retire", "--lose-data-unsafe"}} {
		var err error
		if output, err = env.runClaviger(nil, append(command, args...)...); err != nil {
			return err.Error(), false
		}
	}
	n.oldest = counter + 1
	return output, true
}

// retireUpTo repeats tryRetirement until it succeeds. When the output names a workload, that workload's admin re-encrypts its data. Stores
// re-encrypt themselves. Afterwards each workload takes a new backup, because the retirement makes earlier ones unreadable.
func (env *lifecycleEnv) retireUpTo(n *tenant, counter int, interrupt bool, gone ...string) (output string) {
	env.T.Helper()
	env.declareAllStarted(n)
	moved := map[*workload]bool{}
	env.requireNoError(keepTrying(func() error {
		var done bool
		if output, done = env.tryRetirement(n, counter, gone...); done {
			return nil
		}
		named := slices.DeleteFunc(slices.Clone(n.workloads), func(w *workload) bool { return moved[w] || !strings.Contains(output, w.holderName()) })
		for _, w := range named {
			moved[w] = true
		}
		env.requireNoError(inParallel(named, func(w *workload) error { return w.reencryptData(interrupt) }))
		return errors.New(output)
	}))
	env.requireNoError(inParallel(n.workloads, (*workload).saveBackup))
	return output
}

// recoverCluster kills all nodes at once, and recovers the cluster from their archives. If there is a join key, the nodes restart on new
// machines. The approver and the writer then reopen the policies. The workloads keep running.
func (env *lifecycleEnv) recoverCluster(interrupt bool) {
	env.recoverWith(interrupt)
	if env.release == "" && len(env.tenantsWithPolicy()) > 0 {
		env.repairPolicies()
	}
	if interrupt {
		env.killLeader()
		env.crashWorkloads()
	}
}

// repairPolicies runs the one command after a recovery. A writer that has stored nothing has no journal, so the approver does without it.
func (env *lifecycleEnv) repairPolicies() {
	writer := []string{"--key", "writer"}
	if _, err := os.Stat(env.filePath("writer.journal")); err != nil {
		writer = []string{"--without-writer", "writer"}
	}
	env.mustRunClaviger(append([]string{"repair", "--key", "approver"}, writer...)...)
	for _, n := range env.tenantsWithPolicy() {
		n.awaitsAllStarted = true
	}
}

// declareAllStarted signs the statement for which the first rotation or retirement after a recovery asks.
func (env *lifecycleEnv) declareAllStarted(n *tenant) {
	if n.awaitsAllStarted {
		env.mustRunClaviger("repair", n.policyName(), "--all-started", "--key", "approver")
		n.awaitsAllStarted = false
	}
}

// recoverWith recovers the nodes, with additional flags for 'cluster recover approve'. The policies stay closed.
func (env *lifecycleEnv) recoverWith(interrupt bool, flags ...string) {
	known := []string{"--root", "root.pem", "--cluster-id", env.queryJSONField("cluster_id", "cluster", "status")}
	for _, constraint := range env.NodePolicy() {
		known = append(known, "--constraint", constraint)
	}
	var archives []string
	for _, slot := range nodeSlots {
		if env.Nodes[slot].Lives() {
			env.requireNoError(env.Nodes[slot].Cmd.Process.Kill())
		}
	}
	for _, slot := range nodeSlots {
		<-env.Nodes[slot].Done()
		archives = append(archives, env.slots[slot].data)
		if env.joinKey != "" {
			env.slots[slot].machine = env.uniqueName("vm-")
		}
	}
	report := env.returnShares(archives, known)
	if interrupt {
		env.Nodes["a"].Kill()
		report = env.returnShares(archives, known)
	}
	approve := slices.Concat([]string{"cluster", "recover", "approve", "--report", report, "--destroyed", "all"}, known, flags)
	if env.joinKey != "" {
		approve = append(approve, "--moves-by", env.joinKey, "--moves-allow", "100")
	}
	env.mustRunClaviger(slices.Concat(approve, []string{"--statement", env.queryJSONField("statement_sha256", approve...), "--key", "operator.key"})...)
	env.generation++
	env.requireNoError(env.Nodes["a"].Await(harness.Timeout, "msg=ready"))
	env.bootNode("b")
	env.bootNode("c")
	env.AwaitVoters(len(nodeSlots))
}

// returnShares starts node a in recovery mode, gives it the recovery shares, and returns the path of its report.
func (env *lifecycleEnv) returnShares(archives, known []string) string {
	list, err := json.Marshal(archives)
	env.requireNoError(err)
	env.launchNode("a", fmt.Sprintf("recovery: {archives: %s}", list), []string{"the recovery waits"}, "--recover")
	dir := env.slots["a"].data + "/recovery/"
	args := slices.Concat([]string{"cluster", "recover", "return", "--request", dir + "recovery-request.json"}, known)
	shares, err := filepath.Glob(env.filePath("data/a/shares/share-*.hex"))
	env.requireNoError(err)
	for _, share := range shares {
		args = append(args, "--share", share)
	}
	env.mustRunClaviger(args...)
	env.AwaitFile(dir + "recovery-report.json")
	return dir + "recovery-report.json"
}

// restoreBackups simulates the loss of all workloads' disks and databases, and restores their latest backups.
func (env *lifecycleEnv) restoreBackups(interrupt bool) {
	env.forEachWorkload(func(w *workload) error {
		w.stopWith(syscall.SIGKILL)
		w.entries = w.saved.entries
		return w.workloadDriver.restoreBackup(w.saved.file, interrupt)
	})
}

// imageEntry is like imageConstraint, but for a policy or the node policy.
func (env *lifecycleEnv) imageEntry(kind enclave.Kind, name string, version int) string {
	return imageOnFirmware(kind, name, version, env.firmware).Recommended()
}

// imageOnFirmware returns an image after firmware updates, none of which changes RTMR0.
func imageOnFirmware(kind enclave.Kind, name string, version int, updates uint16) sim.Image {
	return sim.Image{Kind: kind, Name: name, Version: fmt.Sprint(version), Firmware: updates, SameRTMR0: updates}
}
