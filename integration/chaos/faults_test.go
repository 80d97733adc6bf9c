//go:build linux

package chaos

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file implements the faults that nemesis_test.go lists. Each fault takes the victim's slot, and returns a description for the log of
// the round. doc.go defines the terms.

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
