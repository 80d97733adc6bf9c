//go:build linux

package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/kds/api"
)

// This file has the runner's main loop. Each round injects faults, removes them, waits for the cluster to recover, and checks its
// consistency. doc.go defines the terms.

// The time limits are generous, to allow for busy machines. The report has the measured times.
const (
	chaosHealLimit  = 60 * time.Second // from the last fault's end until every slot has a ready boot
	chaosServeLimit = 20 * time.Second // from there until a release
	chaosGapLimit   = 30 * time.Second // without a release in a tolerated round
)

// runner holds the components and the statistics of a run.
type runner struct {
	cluster *chaosCluster
	clients *clientPool
	nemesis *nemesis
	gaps    *gapMeter
	rounds  int
	wild    int
	heals   []time.Duration // for each round, the time until all nodes were ready
	serves  []time.Duration // for each round, the time from then until the first key release
}

// runnerMain is the runner's main function. It returns the exit code.
func runnerMain(isolated bool) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	run := &runner{gaps: newGapMeter()}
	err := run.runRounds(ctx, isolated)
	if run.clients != nil {
		run.clients.stopClients()
	}
	if run.cluster != nil {
		run.cluster.killNodes()
		err = errors.Join(err, run.joinViolations())
		run.printReport(err)
	}
	if err != nil {
		fmt.Printf("chaos: FAILED with seed %d: %v\n", *chaosSeed, err)
		return 1
	}
	return 0
}

func (r *runner) joinViolations() error {
	var errs []error
	for _, c := range r.cluster.violations.allMessages() {
		errs = append(errs, errors.New(c))
	}
	return errors.Join(errs...)
}

func (r *runner) runRounds(ctx context.Context, isolated bool) (err error) {
	fmt.Printf("chaos: seed %d, %d nodes, %.1f minutes\n", *chaosSeed, *chaosNodes, *chaosMinutes)
	if r.cluster, err = newChaosCluster(os.Getenv(chaosDirEnv), os.Getenv(chaosBinEnv), *chaosNodes, isolated); err != nil {
		return err
	}
	if err := r.cluster.bootstrapNodes(chaosHealLimit); err != nil {
		return err
	}
	switch {
	case !isolated:
		fmt.Println("chaos: loopback addresses, no namespaces: nothing happens to packets, and no disk is full")
	case r.cluster.network.tc == "netem":
		fmt.Println("chaos: each node in a network namespace, on a switch of ours; tc netem works too")
	default:
		fmt.Printf("chaos: each node in a network namespace, on a switch of ours that loses, delays, reorders and cuts; this kernel's tc has no netem, so the fault tc is %q\n", r.cluster.network.tc)
	}
	if r.clients, err = startClients(r.cluster, r.gaps); err != nil {
		return err
	}
	r.nemesis = newNemesis(r.cluster, *chaosSeed, *chaosOnly)
	r.nemesis.leader = r.findLeader
	watch, unwatch := context.WithCancel(ctx)
	defer unwatch()
	for _, slot := range r.cluster.slots {
		go r.watchSlot(watch, slot)
	}
	const leastRounds = 2 // so that a short run has other faults than its wave
	end := time.Now().Add(time.Duration(*chaosMinutes * float64(time.Minute)))
	for (r.rounds < leastRounds || time.Now().Before(end)) && ctx.Err() == nil {
		if err := r.runRound(ctx); err != nil {
			return err
		}
	}
	r.gaps.beginFault("")
	if ctx.Err() == nil && r.clients.trail.matched == 0 {
		return errors.New("no receipt was compared with the audit trail")
	}
	if ctx.Err() == nil && r.nemesis.isWaveDue(1) && r.nemesis.waves.departures == 0 {
		return errors.New("no node has given up its vote")
	}
	return ctx.Err()
}

// runRound injects faults, removes them, and checks the cluster and the clients' history.
func (r *runner) runRound(ctx context.Context) error {
	r.rounds++
	begin := time.Now()
	if err := r.nemesis.keepCopies(); err != nil {
		return err
	}
	if err := r.injectRound(); err != nil {
		return err
	}
	if r.nemesis.wild {
		r.wild++
	}
	kind := map[bool]string{true: "wild", false: "tolerated"}[r.nemesis.wild]
	fmt.Printf("round %d, %s, victims %s: %s\n", r.rounds, kind, r.nemesis.victimNames(), strings.Join(r.nemesis.injected, "; "))
	healed := time.Now()
	if err := r.nemesis.healAll(); err != nil {
		return err
	}
	if err := r.awaitRecovery(healed); err != nil {
		return err
	}
	before := r.clients.history.formatCounts()
	if err := r.clients.pauseAndCheck(r.awaitAgreement); err != nil {
		return err
	}
	fmt.Printf("  %.1f s, healed in %.1f s, served after %.1f s; %s\n", time.Since(begin).Seconds(), r.heals[len(r.heals)-1].Seconds(),
		r.serves[len(r.serves)-1].Seconds(), before)
	select {
	case <-r.cluster.violations.first:
		return errors.New("a violation")
	case <-ctx.Done():
		return ctx.Err()
	default:
		return nil
	}
}

// injectRound injects the faults of the current round. The nodes that a wave leaves must release a key on their own.
func (r *runner) injectRound() error {
	if r.nemesis.isRebootDue(r.rounds) {
		r.gaps.beginFault(rebootKind)
		return r.nemesis.injectReboot()
	}
	if !r.nemesis.isWaveDue(r.rounds) {
		return r.nemesis.injectFaults(func(kind string) {
			if r.nemesis.wild {
				kind += wildSuffix
			}
			r.gaps.beginFault(kind)
		})
	}
	r.gaps.beginFault(waveKind)
	if err := r.nemesis.injectWave(); err != nil {
		return err
	}
	if !r.awaitRelease() {
		return fmt.Errorf("no key was released within %v after the stop of %s", chaosServeLimit, r.nemesis.victimNames())
	}
	return nil
}

// awaitRelease reports whether a client gets a key within chaosServeLimit from now.
func (r *runner) awaitRelease() bool {
	for begin := time.Now(); !r.gaps.lastRelease().After(begin); time.Sleep(10 * time.Millisecond) {
		if time.Since(begin) > chaosServeLimit {
			return false
		}
	}
	return true
}

// awaitRecovery waits until every slot has a ready node on its home host, and then until a key is released.
func (r *runner) awaitRecovery(healed time.Time) error {
	for {
		waiting := r.unreadySlots()
		if waiting == "" {
			break
		}
		if time.Since(healed) > chaosHealLimit {
			return fmt.Errorf("not ready %v after everything was healed: %s", chaosHealLimit, waiting)
		}
		select {
		case <-r.cluster.violations.first:
			return errors.New("a violation")
		case <-time.After(20 * time.Millisecond):
		}
		if err := r.reviveEnded(); err != nil {
			return err
		}
	}
	r.heals = append(r.heals, time.Since(healed))
	if !r.awaitRelease() {
		return fmt.Errorf("all slots are ready and no key was released within %v", chaosServeLimit)
	}
	r.serves = append(r.serves, time.Since(healed)-r.heals[len(r.heals)-1])
	if gap := r.gaps.longestTolerated(); gap > chaosGapLimit {
		return fmt.Errorf("no key was released for %v although a quorum was healthy", gap)
	}
	return nil
}

// reviveEnded restarts the nodes that stop as a late effect of a fault: those that were superseded by their clone, gave up joining, or ran
// out of disk space. The new boot must not exit.
func (r *runner) reviveEnded() error {
	for _, slot := range r.cluster.slots {
		switch {
		case slot.home.isRunning() && slot.home.hasFailedStore(): // it has noticed the full disk only now
			slot.home.killNode()
		case slot.home.isReady() && reportsSuperseded(testcluster.WhyNotReady(slot.home.admin)):
			slot.home.killNode() // its clone took over the slot, so it waits for an operator to restart it
		case slot.home.isRunning():
			continue
		}
		slot.home.mayEnd.Store(false)
		if err := slot.home.startNode(); err != nil {
			return err
		}
	}
	return nil
}

// unreadySlots names the slots without a ready boot.
func (r *runner) unreadySlots() string {
	var list []string
	for _, slot := range r.cluster.slots {
		if !slot.home.isRunning() || !slot.home.proc.ready.Load() {
			list = append(list, slot.name)
		} else if why := testcluster.WhyNotReady(slot.home.admin); why != "" {
			list = append(list, slot.name+": "+why)
		}
	}
	return strings.Join(list, "; ")
}

// hasFailedStore reports whether the store has stopped by itself.
func (e *nodeHost) hasFailedStore() bool {
	m, err := testcluster.Metrics(e.admin)
	return err == nil && m["claviger_raft_failed"] != 0
}

// findLeader returns the first slot whose node reports that it leads, or "".
func (r *runner) findLeader() string {
	for _, slot := range r.cluster.slots {
		if m, err := testcluster.Metrics(slot.home.admin); err == nil && m["claviger_raft_leader"] == 1 {
			return slot.name
		}
	}
	return ""
}

// awaitAgreement waits up to 15 seconds for all nodes to agree. All faults must be removed, and the clients paused.
func (r *runner) awaitAgreement() error {
	var err error
	for end := time.Now().Add(15 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if err = r.checkRaftMetrics(); err != nil {
			continue
		}
		if err = r.checkLogsAndMembers(); err == nil {
			return nil
		}
	}
	return err
}

// checkRaftMetrics requires one leader, the same term, indexes and number of members at all nodes, and no failed or halted store.
func (r *runner) checkRaftMetrics() error {
	var first map[string]float64
	leaders := 0.0
	for _, slot := range r.cluster.slots {
		if slot.spare.isRunning() {
			return fmt.Errorf("%s has two processes", slot.name)
		}
		m, err := testcluster.Metrics(slot.home.admin)
		if err != nil {
			return err
		}
		leaders += m["claviger_raft_leader"]
		if first == nil {
			first = m
		}
		for _, name := range []string{"claviger_raft_term", "claviger_raft_applied_index", "claviger_raft_commit_index"} {
			if m[name] != first[name] || m[name] == 0 {
				return fmt.Errorf("%s is %v at %s and %v at %s", name, first[name], r.cluster.slots[0].name, m[name], slot.name)
			}
		}
		if m["claviger_raft_members"] != float64(len(r.cluster.slots)) || m["claviger_raft_failed"]+m["claviger_raft_halted"] != 0 {
			return fmt.Errorf("%s has %v members, failed %v, halted %v", slot.name, m["claviger_raft_members"], m["claviger_raft_failed"], m["claviger_raft_halted"])
		}
	}
	if leaders != 1 {
		return fmt.Errorf("%v leaders", leaders)
	}
	return nil
}

// watchSlot reports a violation if two boots of a slot are both ready for 5 seconds. A short overlap is allowed, because a superseded boot
// needs time to learn of its removal.
func (r *runner) watchSlot(ctx context.Context, slot *clusterSlot) {
	since := time.Now()
	for ctx.Err() == nil {
		if testcluster.WhyNotReady(slot.spare.admin) != "" || testcluster.WhyNotReady(slot.home.admin) != "" {
			since = time.Now()
		}
		if time.Since(since) > 5*time.Second {
			r.cluster.violations.reportf("two boots of slot %s have been ready for 5 s", slot.name)
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(250 * time.Millisecond):
		}
	}
}

// checkLogsAndMembers queries each node. All must report the same transparency log, and exactly one voter for each slot.
func (r *runner) checkLogsAndMembers() error {
	type head struct {
		epoch, size uint64
		root        api.ID
	}
	var want head
	for i, slot := range r.cluster.slots {
		cl, err := r.cluster.clientOf("shop-inspector", workloadtest.OrdersImage, slot.home.api)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		c, err := cl.Cluster(ctx)
		cancel()
		cl.Close()
		if err != nil {
			return err
		}
		got := head{c.Epoch, c.LogSize, c.LogRoot}
		if i == 0 {
			want = got
		}
		if got != want {
			return fmt.Errorf("%s has log %+v, %s has %+v", r.cluster.slots[0].name, want, slot.name, got)
		}
		if err := r.oneVoterEach(c); err != nil {
			return fmt.Errorf("%s says: %w", slot.name, err)
		}
	}
	return nil
}

func (r *runner) oneVoterEach(c api.Cluster) error {
	seen, leaders := map[string]int{}, 0
	for _, m := range c.Members {
		if m.Voter {
			seen[m.Slot]++
		}
		if m.Leader {
			leaders++
		}
	}
	for _, slot := range r.cluster.slots {
		if seen[slot.name] != 1 {
			return fmt.Errorf("slot %s has %d voters: %+v", slot.name, seen[slot.name], c.Members)
		}
	}
	if len(c.Members) != len(r.cluster.slots) || leaders != 1 {
		return fmt.Errorf("%d members and %d leaders", len(c.Members), leaders)
	}
	return nil
}

// formatCounts summarises the clients' operations in one line.
func (l *clientHistory) formatCounts() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprintf("so far %d releases, %d reads, %d unknown of which %d happened, %d intruders refused", l.releases, l.reads, l.unknown, l.tookEffect, l.refused)
}

// printReport prints the statistics of the run and, after a failure, the ends of the logs.
func (r *runner) printReport(failed error) {
	fmt.Printf("chaos: seed %d, %d nodes: %d rounds, %d of them wild\n", *chaosSeed, *chaosNodes, r.rounds, r.wild)
	if r.nemesis == nil || r.clients == nil || r.clients.history == nil {
		return
	}
	l := r.clients.history
	var kinds []string
	total := 0
	for kind, n := range r.nemesis.counts {
		kinds = append(kinds, fmt.Sprintf("%s %d", kind, n))
		total += n
	}
	slices.Sort(kinds)
	fmt.Printf("  faults: %d (%s)\n", total, strings.Join(kinds, ", "))
	fmt.Printf("  requests: %d releases and %d reads answered, %d attempts with unknown outcome of which %d had happened, %d reads failed, %d intruders refused\n",
		l.releases, l.reads, l.unknown, l.tookEffect, l.failed, l.refused)
	fmt.Printf("  rollback register: %s\n", r.clients.register.formatCounts())
	fmt.Printf("  histories checked by porcupine: %d, without a violation: %t\n", l.windows, failed == nil)
	fmt.Printf("  audit trail: %d lines; each of %d receipts matches one\n", r.clients.trail.request.After.Number, r.clients.trail.matched)
	fmt.Printf("  longest time without a release: %.2f s in tolerated rounds, %.2f s in all (%s); boots: %d\n",
		r.gaps.longestTolerated().Seconds(), r.gaps.longest.Seconds(), r.gaps.worst, r.cluster.boots)
	fmt.Printf("  clone alarms: %d; impostors refused: %d times; stores that stopped over a full disk: %d\n",
		r.cluster.clones.Load(), r.cluster.refusedImpostors.Load(), r.cluster.filled.Load())
	fmt.Printf("  votes given up in waves: %d; waves that left one voter: %d\n", r.nemesis.waves.departures, r.nemesis.waves.loneVoters)
	fmt.Printf("  start to ready: %s\n  healed to all ready: %s\n  all ready to first release: %s\n", formatDurations(r.cluster.rejoins), formatDurations(r.heals), formatDurations(r.serves))
	names := make([]string, 0, len(r.gaps.byKind))
	for kind := range r.gaps.byKind {
		names = append(names, kind)
	}
	slices.Sort(names)
	for _, kind := range names {
		fmt.Printf("  longest gap after %-23s %s\n", kind, formatDurations(r.gaps.byKind[kind]))
	}
	if f := r.cluster.network; f.isolated {
		fmt.Printf("  packets: %d passed, %d dropped, %d delayed\n", f.passed.Load(), f.dropped.Load(), f.delayed.Load())
	}
	if failed != nil {
		r.printLogTails()
	}
}

// printLogTails prints the end of the latest log of each host.
func (r *runner) printLogTails() {
	for _, slot := range r.cluster.slots {
		for _, e := range []*nodeHost{slot.home, slot.spare} {
			if e.proc != nil {
				fmt.Printf("--- last lines of %s\n%s\n", filepath.Join(r.cluster.dir, "logs", fmt.Sprintf("%04d-%s.log", e.proc.n, e.name)), e.proc.Tail())
			}
		}
	}
}
