package raftstore

import (
	"context"
	"slices"
	"time"
)

// pickTarget chooses the victim of a fault. Half of the time it prefers the leader.
func (w *chaosCluster) pickTarget() *boot {
	live := w.liveBoots()
	if w.random.intN(2) == 0 {
		if b := w.findLeader(); b != nil {
			return b
		}
	}
	return live[w.random.intN(len(live))]
}

// findLeader is a server that believes that it leads, nil if none does.
func (w *chaosCluster) findLeader() *boot {
	for _, b := range w.liveBoots() {
		if b.IsLeader() {
			return b
		}
	}
	return nil
}

func (w *chaosCluster) randomMillis(from, to int) time.Duration {
	return time.Duration(from+w.random.intN(to-from)) * time.Millisecond
}

// fault is an action of the host. Its do returns a function that ends the fault, or nil if it is already over.
type fault struct {
	name   string
	weight int // relative probability in pickFault
	do     func(w *chaosCluster) (undo func())
}

var faults = []fault{
	{"isolate", 3, func(w *chaosCluster) func() { return w.isolateTarget(loses) }},
	{"isolate and deliver later", 3, func(w *chaosCluster) func() { return w.isolateTarget(holds) }},
	{"split in two", 2, func(w *chaosCluster) func() {
		side := map[int]bool{}
		for slot := range w.slotCount() {
			side[slot] = w.random.intN(2) == 0
		}
		return w.net.addNetworkFault(&networkFault{block: []deliveryMode{loses, holds}[w.random.intN(2)],
			match: func(from, to *boot, _ bool) bool { return side[from.slot] != side[to.slot] }})
	}},
	{"hears and is not heard", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		return w.net.addNetworkFault(&networkFault{block: loses, match: func(from, _ *boot, _ bool) bool { return from == b }})
	}},
	{"is heard and does not hear", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		return w.net.addNetworkFault(&networkFault{block: loses, match: func(_, to *boot, _ bool) bool { return to == b }})
	}},
	{"hold replies", 3, func(w *chaosCluster) func() {
		b := w.pickTarget()
		return w.net.addNetworkFault(&networkFault{block: holds, match: func(_, to *boot, request bool) bool { return to == b && !request }})
	}},
	{"hold requests", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		return w.net.addNetworkFault(&networkFault{block: holds, match: func(from, _ *boot, request bool) bool { return from == b && request }})
	}},
	{"held replies, then alone", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		release := w.net.addNetworkFault(&networkFault{block: holds, match: func(_, to *boot, request bool) bool { return to == b && !request }})
		time.Sleep(w.randomMillis(20, 200))
		heal := w.net.addNetworkFault(&networkFault{block: loses, match: func(from, to *boot, _ bool) bool { return from == b || to == b }})
		time.Sleep(w.randomMillis(50, 500))
		return func() { release(); time.Sleep(w.randomMillis(0, 50)); heal() }
	}},
	{"lossy network", 2, func(w *chaosCluster) func() {
		return w.net.addNetworkFault(&networkFault{lose: 0.02, reset: 0.02, match: matchAll})
	}},
	{"slow link", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		return w.net.addNetworkFault(&networkFault{slow: 1, delay: w.randomMillis(5, 150), match: func(from, to *boot, _ bool) bool { return from == b || to == b }})
	}},
	{"reorder and delay", 2, func(w *chaosCluster) func() {
		return w.net.addNetworkFault(&networkFault{slow: 0.5, delay: w.randomMillis(2, 60), match: matchAll})
	}},
	{"duplicate requests", 3, func(w *chaosCluster) func() {
		return w.net.addNetworkFault(&networkFault{again: 0.2, later: 2 * time.Second, slow: 0.1, delay: w.randomMillis(1, 20), match: matchAll})
	}},
	{"held replies, then reset, again and again", 2, func(w *chaosCluster) func() {
		for range 5 {
			b := w.pickTarget()
			release := w.net.addNetworkFault(&networkFault{block: holds, match: func(_, to *boot, request bool) bool { return to == b && !request }})
			time.Sleep(w.randomMillis(1, 60))
			w.net.severChannels(false, func(x, y *boot) bool { return x == b || y == b })
			release()
			time.Sleep(w.randomMillis(1, 60))
		}
		return nil
	}},
	{"reset all channels", 1, func(w *chaosCluster) func() {
		w.net.severChannels(w.random.intN(2) == 0, func(*boot, *boot) bool { return true })
		return nil
	}},
	{"crash", 5, func(w *chaosCluster) func() {
		if b := w.pickTarget(); w.survivesLossOf(b) {
			w.crashBoot(b)
			w.stats.countEvent("crash")
		}
		return nil
	}},
	{"crash and boot at once", 5, func(w *chaosCluster) func() {
		b := w.pickTarget()
		if !w.survivesLossOf(b) {
			return nil
		}
		w.crashBoot(b)
		w.stats.countEvent("crash")
		time.Sleep(w.randomMillis(0, 200))
		w.rebootSlot(b.slot)
		return nil
	}},
	{"clone", 3, func(w *chaosCluster) func() {
		w.rebootSlot(w.pickTarget().slot) // the existing boot keeps running
		return nil
	}},
	{"the leader alone until another leads", 2, func(w *chaosCluster) func() {
		old := w.findLeader()
		if old == nil {
			return nil
		}
		end := w.net.addNetworkFault(&networkFault{block: holds, match: func(from, to *boot, _ bool) bool { return from == old || to == old }})
		for range 40 {
			time.Sleep(50 * time.Millisecond)
			if slices.ContainsFunc(w.liveBoots(), func(b *boot) bool { return b != old && b.IsLeader() && b.Term() > old.Term() }) {
				time.Sleep(w.randomMillis(0, 100))
				break
			}
		}
		return end // delivers the held messages of both sides
	}},
	{"slow disk", 3, func(w *chaosCluster) func() {
		b := w.pickTarget()
		slow := w.randomMillis(5, 6000)
		b.disk.delaySyncs(slow)
		return func() { b.disk.delaySyncs(0) }
	}},
	{"full disk", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		if !w.survivesLossOf(b) {
			return nil
		}
		b.doomed.Store(true)
		b.disk.breakDisk()
		w.stats.countEvent("disk full")
		return func() { w.crashBoot(b) } // most have stopped by themselves
	}},
	{"hand over leadership", 2, func(w *chaosCluster) func() {
		b := w.pickTarget()
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		w.work.Go(func() { defer cancel(); b.TransferLeadership(ctx) })
		return nil
	}},
	{"slow disk while leadership moves", 2, func(w *chaosCluster) func() {
		b, slow := w.pickTarget(), w.randomMillis(300, 3000)
		for range 5 {
			if b.IsLeader() { // a follower that is asked for votes is the more revealing target
				b = w.pickTarget()
			}
		}
		b.disk.delaySyncs(slow)
		for range 4 {
			for _, l := range w.liveBoots() {
				if l != b && l.IsLeader() {
					ctx, cancel := context.WithTimeout(w.ctx, time.Second)
					w.work.Go(func() { defer cancel(); l.TransferLeadership(ctx) })
				}
			}
			time.Sleep(w.randomMillis(50, 300))
		}
		return func() { b.disk.delaySyncs(0) }
	}},
	{"compact", 2, func(w *chaosCluster) func() {
		for _, b := range w.liveBoots() {
			if w.random.intN(2) == 0 {
				w.startCompaction(b)
			}
		}
		return nil
	}},
	{"one misses what is compacted", 3, func(w *chaosCluster) func() {
		b := w.pickTarget()
		end := w.net.addNetworkFault(&networkFault{block: []deliveryMode{loses, holds}[w.random.intN(2)],
			match: func(from, to *boot, _ bool) bool { return from == b || to == b }})
		time.Sleep(w.randomMillis(300, 900))
		for _, o := range w.liveBoots() {
			if o != b {
				w.startCompaction(o)
			}
		}
		// The snapshot that b then receives may be delivered again after b has stored later entries.
		twice := w.net.addNetworkFault(&networkFault{only: frameSnapshot, again: 0.5, later: w.randomMillis(50, 500), match: func(_, to *boot, _ bool) bool { return to == b }})
		return func() { end(); time.AfterFunc(time.Second, twice) }
	}},
	{"votes held over a snapshot", 2, (*chaosCluster).holdVotes},
	{"a vote before a heartbeat", 2, (*chaosCluster).voteFirst},
	{"clean stops", 6, (*chaosCluster).stopCleanly},
	{"demoted while cut off", 4, (*chaosCluster).demoteCutOff},
}

func matchAll(*boot, *boot, bool) bool { return true }

func (w *chaosCluster) isolateTarget(how deliveryMode) func() {
	b := w.pickTarget()
	return w.net.addNetworkFault(&networkFault{block: how, match: func(from, to *boot, _ bool) bool { return from == b || to == b }})
}

func (w *chaosCluster) startCompaction(b *boot) {
	ctx, cancel := context.WithTimeout(w.ctx, 2*time.Second)
	w.work.Go(func() { defer cancel(); b.Compact(ctx) })
}

// rebootSlot starts a machine again, with a disk of the host's choice in it.
func (w *chaosCluster) rebootSlot(slot int) {
	if w.mutation == bootsFromOldDisk {
		w.bootOld(slot)
		return
	}
	b := w.startBoot(slot, []string{"old", "older", "wiped", "of another server"}[w.random.intN(4)])
	w.work.Go(func() { w.claimSlot(b) })
}

// maintainSlots eventually reboots slots whose server is down, and crashes boots that the cluster has replaced. With eager, it
// reboots at once.
func (w *chaosCluster) maintainSlots(eager bool) {
	live := w.liveBoots()
	var members []ServerID
	admitted := map[int]ServerID{}
	for _, b := range live {
		list, _ := b.Members()
		for _, m := range list {
			members = append(members, m.ID)
		}
		if b.IsLeader() {
			admitted = b.machine.slotOwners()
		}
	}
	for slot := range w.slotCount() {
		newest, holder := w.newestBoot(slot), w.byID(admitted[slot])
		lost := holder != nil && holder.dead.Load() && holder.number > newest.number
		stuck := holder != nil && holder.dead.Load() && holder != newest && !newest.dead.Load() && eager
		if (newest.dead.Load() || lost || stuck) && (eager || w.random.intN(2) == 0) {
			w.rebootSlot(slot)
		}
	}
	for _, b := range live {
		if b != w.newestBoot(b.slot) && !slices.Contains(members, b.id) && w.random.intN(3) == 0 && w.survivesLossOf(b) {
			w.crashBoot(b)
		}
	}
}

// pickFault chooses one of the faults, by their weights.
func (w *chaosCluster) pickFault(list []fault) fault {
	total := 0
	for _, f := range list {
		total += f.weight
	}
	at := w.random.intN(total)
	for _, f := range list {
		if at -= f.weight; at < 0 {
			return f
		}
	}
	return list[0]
}

// injectFault traces, counts and starts a fault.
func (w *chaosCluster) injectFault(f fault) (undo func()) {
	w.addTrace("fault: %s", f.name)
	w.stats.countEvent("fault: " + f.name)
	return f.do(w)
}
