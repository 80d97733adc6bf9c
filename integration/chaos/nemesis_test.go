//go:build linux

package chaos

import (
	"fmt"
	"math/rand/v2"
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
	waves    waveCounts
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
