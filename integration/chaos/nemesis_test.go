//go:build linux

package chaos

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// nemesis injects random faults. In a tolerated round, it targets only a minority of the slots, the victims. In a wild round, it may also
// suspend or partition all nodes, or set all their clocks wrong, but still only the victims lose their root secrets. doc.go defines the
// other terms.
type nemesis struct {
	cluster  *chaosCluster
	rand     *rand.Rand
	bag      []fault // the faults that remain to be drawn; see drawFault
	wildBag  []fault
	only     []string // the kinds that -chaos.only selects
	victims  []*clusterSlot
	wild     bool
	counts   map[string]int
	saved    map[string]bool // slots with a copy of an earlier directory
	leader   func() string
	injected []string // descriptions of this round's faults
}

// fault is one kind of fault. Its effect may last until healAll ends the round.
type fault struct {
	kind  string
	needs func(*chaosCluster) bool                     // reports whether this machine supports the fault; nil means always
	apply func(*nemesis, *clusterSlot) (string, error) // injects it at a victim, and returns a description
}

func hasSwitch(s *chaosCluster) bool     { return s.network.isolated }
func hasTC(s *chaosCluster) bool         { return s.network.tc != "" }
func hasSmallDisks(s *chaosCluster) bool { return s.network.isolated }

// faults can occur in any round. They affect only victims.
var faults = []fault{
	{"kill", nil, (*nemesis).killFault},
	{"storm", nil, (*nemesis).stormFault},
	{"stop", nil, (*nemesis).stopFault},
	{"pause", nil, (*nemesis).pauseFault},
	{"loss", hasSwitch, (*nemesis).lossFault},
	{"delay", hasSwitch, (*nemesis).delayFault},
	{"tc", hasTC, (*nemesis).tcFault},
	{"isolate", hasSwitch, (*nemesis).isolateFault},
	{"halves", hasSwitch, (*nemesis).halvesFault},
	{"one-way", hasSwitch, (*nemesis).oneWayFault},
	{"rollback", nil, (*nemesis).rollbackFault},
	{"wipe", nil, (*nemesis).wipeFault},
	{"swap", nil, (*nemesis).swapFault},
	{"clone", nil, (*nemesis).cloneFault},
	{"impostor", nil, (*nemesis).impostorFault},
	{"clock", nil, (*nemesis).clockFault},
	{"disk-full", hasSmallDisks, (*nemesis).diskFault},
}

// wildFaults affect all nodes.
var wildFaults = []fault{
	{"all-paused", nil, (*nemesis).allPaused},
	{"all-cut", hasSwitch, (*nemesis).allCut},
	{"all-clocks", nil, (*nemesis).allClocks},
	{"all-lossy", hasSwitch, (*nemesis).allLossy},
	{"killed-while-cut", hasSwitch, (*nemesis).killedWhileCut},
}

func newNemesis(s *chaosCluster, seed uint64, only string) *nemesis {
	n := &nemesis{cluster: s, rand: rand.New(rand.NewPCG(seed, 4)), counts: map[string]int{}, saved: map[string]bool{}}
	if only != "" {
		n.only = strings.Split(only, ",")
	}
	return n
}

// drawFault takes the next fault from a shuffled bag, and refills the bag when it is empty. So every available kind occurs before any repeats.
func (n *nemesis) drawFault(bag *[]fault, kinds []fault) (fault, bool) {
	if len(*bag) == 0 {
		for _, f := range kinds {
			if (f.needs == nil || f.needs(n.cluster)) && (n.only == nil || slices.Contains(n.only, f.kind)) {
				*bag = append(*bag, f)
			}
		}
		n.rand.Shuffle(len(*bag), func(i, j int) { (*bag)[i], (*bag)[j] = (*bag)[j], (*bag)[i] })
	}
	if len(*bag) == 0 {
		return fault{}, false
	}
	f := (*bag)[0]
	*bag = (*bag)[1:]
	return f, true
}

// injectFaults injects the one to three faults of a round. It calls onFault before each.
func (n *nemesis) injectFaults(onFault func(kind string)) error {
	n.injected = nil
	n.wild = n.rand.IntN(4) == 0
	n.chooseVictims()
	for range 1 + n.rand.IntN(3) {
		f, ok := fault{}, false
		if n.wild && n.rand.IntN(2) == 0 {
			f, ok = n.drawFault(&n.wildBag, wildFaults)
		}
		if !ok {
			f, ok = n.drawFault(&n.bag, faults)
		}
		if !ok {
			return fmt.Errorf("no kind of fault is called %q", n.only)
		}
		victim := n.pickVictim()
		n.counts[f.kind]++
		onFault(f.kind)
		what, err := f.apply(n, victim)
		if err != nil {
			return fmt.Errorf("%s: %w", f.kind, err)
		}
		n.injected = append(n.injected, strings.TrimSpace(f.kind+" "+what))
		n.sleepBetween(300, 2500)
	}
	return nil
}

// chooseVictims picks a minority of the slots. In half of the rounds, it makes sure that the leader is among them.
func (n *nemesis) chooseVictims() {
	slots := slices.Clone(n.cluster.slots)
	n.rand.Shuffle(len(slots), func(i, j int) { slots[i], slots[j] = slots[j], slots[i] })
	if n.rand.IntN(2) == 0 {
		leader := n.leader()
		slices.SortStableFunc(slots, func(a, b *clusterSlot) int {
			return boolToInt(b.name == leader) - boolToInt(a.name == leader)
		})
	}
	n.victims = slots[:1+n.rand.IntN((len(slots)-1)/2)]
}

// pickVictim returns the victim of the next fault. Two times in five it prefers the current leader, provided that the victims stay a minority.
func (n *nemesis) pickVictim() *clusterSlot {
	if n.rand.IntN(5) < 2 {
		leader := n.leader()
		at := slices.IndexFunc(n.cluster.slots, func(s *clusterSlot) bool { return s.name == leader })
		if at >= 0 && slices.Contains(n.victims, n.cluster.slots[at]) {
			return n.cluster.slots[at]
		}
		if at >= 0 && len(n.victims) < (len(n.cluster.slots)-1)/2 {
			n.victims = append(slices.Clone(n.victims), n.cluster.slots[at])
			return n.cluster.slots[at]
		}
	}
	return n.victims[n.rand.IntN(len(n.victims))]
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// sleepBetween waits for a random number of milliseconds.
func (n *nemesis) sleepBetween(least, most int) time.Duration {
	d := time.Duration(least+n.rand.IntN(most-least)) * time.Millisecond
	select {
	case <-time.After(d):
	case <-n.cluster.violations.first:
	}
	return d
}

func (n *nemesis) victimNames() string {
	var list []string
	for _, v := range n.victims {
		list = append(list, v.name)
	}
	return strings.Join(list, "+")
}

// splitPorts returns the switch ports of the selected slots, and those of all other slots.
func (n *nemesis) splitPorts(in func(*clusterSlot) bool) (some, others []byte) {
	for _, slot := range n.cluster.slots {
		if in(slot) {
			some = append(some, slot.home.namespace.port, slot.spare.namespace.port)
		} else {
			others = append(others, slot.home.namespace.port, slot.spare.namespace.port)
		}
	}
	return some, others
}

func matchSlot(v *clusterSlot) func(*clusterSlot) bool {
	return func(s *clusterSlot) bool { return s == v }
}

// ensureRunning starts a new boot on the slot's home host, unless one is running.
func (n *nemesis) ensureRunning(v *clusterSlot) error {
	if v.home.isRunning() {
		return nil
	}
	if err := v.home.pruneDisk(); err != nil {
		return err
	}
	return v.home.startNode()
}

func (n *nemesis) killFault(v *clusterSlot) (string, error) {
	v.home.killNode()
	d := n.sleepBetween(0, 2000)
	return fmt.Sprintf("%s, back after %v", v.name, d), n.ensureRunning(v)
}

// stormFault kills boots while they are being admitted.
func (n *nemesis) stormFault(v *clusterSlot) (string, error) {
	times := 2 + n.rand.IntN(5)
	for range times {
		v.home.killNode()
		if err := n.ensureRunning(v); err != nil {
			return "", err
		}
		n.sleepBetween(10, 250)
	}
	return fmt.Sprintf("%s killed %d times while it joins", v.name, times), nil
}

func (n *nemesis) stopFault(v *clusterSlot) (string, error) {
	v.home.resumeNode()
	v.home.stopNode(10 * time.Second)
	return v.name, n.ensureRunning(v)
}

func (n *nemesis) pauseFault(v *clusterSlot) (string, error) {
	v.home.suspendNode()
	d := n.sleepBetween(300, 5000)
	v.home.resumeNode()
	return fmt.Sprintf("%s for %v", v.name, d), nil
}

func (n *nemesis) lossFault(v *clusterSlot) (string, error) {
	loss := 0.02 + 0.4*n.rand.Float64()
	some, others := n.splitPorts(matchSlot(v))
	n.cluster.network.changeBothWays(some, append(others, clientsPort), func(w *linkFaults) { w.loss = loss })
	return fmt.Sprintf("%.0f %% around %s", 100*loss, v.name), nil
}

func (n *nemesis) delayFault(v *clusterSlot) (string, error) {
	delay, jitter := time.Duration(n.rand.IntN(150))*time.Millisecond, time.Duration(n.rand.IntN(150))*time.Millisecond
	some, others := n.splitPorts(matchSlot(v))
	n.cluster.network.changeBothWays(some, others, func(w *linkFaults) { w.delay, w.jitter, w.dup = delay, jitter, 0.05 })
	return fmt.Sprintf("%v to %v around %s, out of order and twice", delay, delay+jitter, v.name), nil
}

func (n *nemesis) tcFault(v *clusterSlot) (string, error) {
	_ = v.home.namespace.runProgram("tc", "qdisc", "del", "dev", "tun0", "root") // an earlier fault may have added one
	return n.cluster.network.tc + " at " + v.name, v.home.namespace.runProgram(n.cluster.network.tcArgs()...)
}

func (n *nemesis) isolateFault(v *clusterSlot) (string, error) {
	some, others := n.splitPorts(matchSlot(v))
	text := v.name
	if n.rand.IntN(2) == 0 {
		others = append(others, clientsPort)
		text += ", from clients too"
	}
	n.cluster.network.changeBothWays(some, others, func(w *linkFaults) { w.cut = true })
	return text, nil
}

func (n *nemesis) halvesFault(*clusterSlot) (string, error) {
	some, others := n.splitPorts(func(s *clusterSlot) bool { return slices.Contains(n.victims, s) })
	n.cluster.network.changeBothWays(some, others, func(w *linkFaults) { w.cut = true })
	return n.victimNames() + " and the rest", nil
}

func (n *nemesis) oneWayFault(v *clusterSlot) (string, error) {
	some, others := n.splitPorts(matchSlot(v))
	if n.rand.IntN(2) == 0 {
		n.cluster.network.changeOneWay(some, others, func(w *linkFaults) { w.cut = true })
		return v.name + " cannot send", nil
	}
	n.cluster.network.changeOneWay(others, some, func(w *linkFaults) { w.cut = true })
	return v.name + " cannot receive", nil
}

func (n *nemesis) savedDir(v *clusterSlot) string {
	return filepath.Join(n.cluster.dir, "saved", v.name)
}

// keepCopies copies the nodes' data directories for later rollbacks. It replaces an existing copy only one time in three, so that some
// copies are old.
func (n *nemesis) keepCopies() error {
	for _, slot := range n.cluster.slots {
		if n.saved[slot.name] && n.rand.IntN(3) != 0 {
			continue
		}
		if err := copyData(n.savedDir(slot), slot.home.data); err != nil {
			return err
		}
		n.saved[slot.name] = true
	}
	return nil
}

// restartWithDisk kills a slot's node, lets change modify its data directory, and restarts it.
func (n *nemesis) restartWithDisk(v *clusterSlot, change func() error) error {
	v.home.killNode()
	if err := v.home.freeDisk(); err != nil {
		return err
	}
	if err := change(); err != nil {
		return err
	}
	return n.ensureRunning(v)
}

func (n *nemesis) rollbackFault(v *clusterSlot) (string, error) {
	return v.name, n.restartWithDisk(v, func() error { return copyData(v.home.data, n.savedDir(v)) })
}

func (n *nemesis) wipeFault(v *clusterSlot) (string, error) {
	return v.name, n.restartWithDisk(v, func() error { return emptyDir(v.home.data) })
}

func (n *nemesis) swapFault(v *clusterSlot) (string, error) {
	other := n.cluster.slots[n.rand.IntN(len(n.cluster.slots))]
	return v.name + " starts on the directory of " + other.name, n.restartWithDisk(v, func() error {
		from := n.savedDir(other)
		if other != v && n.rand.IntN(2) == 0 {
			from = other.home.data
		}
		return copyData(v.home.data, from)
	})
}

// cloneFault starts a second process for the slot beside the first, with the same machine identity and a copy of its directory.
func (n *nemesis) cloneFault(v *clusterSlot) (string, error) {
	if v.spare.isRunning() {
		v.spare.killNode()
	}
	if err := copyData(v.spare.data, v.home.data); err != nil {
		return "", err
	}
	v.cloned.Store(time.Now().Unix())
	v.spare.mustNotJoin.Store(false)
	v.spare.mayEnd.Store(true)
	return v.name, v.spare.startNode()
}

// impostorFault starts a process for the slot on a machine that the slot does not belong to, with a copy of its directory.
func (n *nemesis) impostorFault(v *clusterSlot) (string, error) {
	if v.spare.isRunning() {
		return "waits: a clone runs there", nil
	}
	if err := copyData(v.spare.data, v.home.data); err != nil {
		return "", err
	}
	v.spare.mustNotJoin.Store(true)
	return "for " + v.name, v.spare.startWith(strings.TrimSuffix(v.spare.config, ".yaml") + "-evil.yaml")
}

// randomClockError returns a random clock error of hours or days, in either direction.
func (n *nemesis) randomClockError() time.Duration {
	d := time.Duration(1+n.rand.IntN(24)) * time.Hour
	if n.rand.IntN(2) == 0 {
		d = time.Duration(1+n.rand.IntN(60)) * 24 * time.Hour
	}
	if n.rand.IntN(2) == 0 {
		return -d
	}
	return d
}

func (n *nemesis) clockFault(v *clusterSlot) (string, error) {
	d := n.randomClockError()
	n.allowEarlyExits() // a leader whose clock is weeks ahead rejects the collateral of joining nodes as expired
	text := fmt.Sprintf("of %s by %+.0f h", v.name, d.Hours())
	if err := v.setClock(d); err != nil || n.rand.IntN(2) == 0 {
		return text, err
	}
	v.home.killNode()
	return text + ", and it restarts", n.ensureRunning(v)
}

// diskFault fills the disk of a running node. Sometimes it also restarts the node on the full disk.
func (n *nemesis) diskFault(v *clusterSlot) (string, error) {
	v.home.mayEnd.Store(true)
	if err := v.home.fillDisk(); err != nil {
		return "", err
	}
	if n.rand.IntN(2) == 0 {
		return "of " + v.name, nil
	}
	n.sleepBetween(0, 1000)
	v.home.killNode()
	if err := v.home.startNode(); err != nil {
		return "", err
	}
	if n.rand.IntN(2) == 0 {
		return "of " + v.name + ", which restarts on it", nil
	}
	n.sleepBetween(500, 1500) // free the space while the node tries to join
	return "of " + v.name + ", which restarts on it and gets room again", v.home.freeDisk()
}

func (n *nemesis) allPaused(*clusterSlot) (string, error) {
	for _, slot := range n.cluster.slots {
		slot.home.suspendNode()
	}
	d := n.sleepBetween(500, 4000)
	for _, i := range n.rand.Perm(len(n.cluster.slots)) {
		n.cluster.slots[i].home.resumeNode()
		n.sleepBetween(0, 400)
	}
	return fmt.Sprint("for ", d), nil
}

func (n *nemesis) allCut(*clusterSlot) (string, error) {
	for _, slot := range n.cluster.slots {
		some, others := n.splitPorts(matchSlot(slot))
		n.cluster.network.changeBothWays(some, others, func(w *linkFaults) { w.cut = true })
	}
	d := n.sleepBetween(500, 5000)
	n.cluster.network.healLinks()
	return fmt.Sprint("from each other for ", d), nil
}

func (n *nemesis) allowEarlyExits() {
	for _, slot := range n.cluster.slots {
		slot.home.mayEnd.Store(true)
	}
}

func (n *nemesis) allClocks(*clusterSlot) (string, error) {
	n.allowEarlyExits()
	for _, slot := range n.cluster.slots {
		if err := slot.setClock(n.randomClockError()); err != nil {
			return "", err
		}
	}
	d := n.sleepBetween(500, 3000)
	for _, slot := range n.cluster.slots {
		if err := slot.setClock(0); err != nil {
			return "", err
		}
	}
	return fmt.Sprint("wrong, each by another time, for ", d), nil
}

func (n *nemesis) allLossy(*clusterSlot) (string, error) {
	loss := 0.1 + 0.4*n.rand.Float64()
	for _, slot := range n.cluster.slots {
		some, others := n.splitPorts(matchSlot(slot))
		n.cluster.network.changeBothWays(some, append(others, clientsPort), func(w *linkFaults) { w.loss, w.jitter, w.dup = loss, 50*time.Millisecond, 0.1 })
	}
	return fmt.Sprintf("%.0f %%", 100*loss), nil
}

// killedWhileCut restarts the victims while all nodes are partitioned from each other.
func (n *nemesis) killedWhileCut(v *clusterSlot) (string, error) {
	for _, slot := range n.cluster.slots {
		some, others := n.splitPorts(matchSlot(slot))
		n.cluster.network.changeBothWays(some, others, func(w *linkFaults) { w.cut = true })
	}
	n.sleepBetween(0, 1000)
	for _, victim := range n.victims {
		victim.home.killNode()
		if err := n.ensureRunning(victim); err != nil {
			return "", err
		}
	}
	n.sleepBetween(500, 2000)
	n.cluster.network.healLinks()
	return n.victimNames(), nil
}

// healAll removes all faults, kills clones and impostors, and restarts every node that has exited or whose store has failed.
func (n *nemesis) healAll() error {
	n.cluster.network.healLinks()
	for _, slot := range n.cluster.slots {
		if n.cluster.network.tc != "" {
			_ = slot.home.namespace.runProgram("tc", "qdisc", "del", "dev", "tun0", "root") // there may be none
		}
		if err := slot.setClock(0); err != nil {
			return err
		}
		if err := slot.home.freeDisk(); err != nil {
			return err
		}
		slot.home.resumeNode()
		slot.spare.killNode()
		if slot.home.isRunning() && slot.home.hasFailedStore() {
			slot.home.killNode()
		}
		if slot.home.isReady() {
			slot.home.mayEnd.Store(false)
		}
		if !slot.home.isRunning() {
			if err := slot.home.pruneDisk(); err != nil {
				return err
			}
			slot.home.mayEnd.Store(false)
			if err := slot.home.startNode(); err != nil {
				return err
			}
		}
	}
	return nil
}
