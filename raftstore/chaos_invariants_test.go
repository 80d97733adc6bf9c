package raftstore

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/hashicorp/raft"
)

// The invariants of the chaos test. onElected, onApplied and onAcknowledged check theirs at once. The rest are checked after
// every round.

type logPosition struct{ index, term uint64 }

// storedConfig is a configuration in the log of one boot.
type storedConfig struct {
	index  uint64
	voters []raft.ServerID
}

// onElected checks a new leader: it is the only one of its term, was admitted, and has every acknowledged entry.
func (w *chaosCluster) onElected(b *boot, term uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stats.countEvent("leader elected")
	w.addTraceLocked("boot %d of slot %d leads term %d", b.number, b.slot, term)
	if other, ok := w.leaders[term]; ok && other != b.number {
		w.addViolationLocked("term %d has two leaders: boots %d and %d", term, other, b.number)
	}
	w.leaders[term] = b.number
	if !b.hasRoots.Load() {
		w.addViolationLocked("boot %d campaigns without having been admitted", b.number)
	}
	for _, a := range w.acks {
		if a.term < term && !b.hasLogUpTo(a.index, a.term) {
			w.addViolationLocked("boot %d leads term %d without %q of index %d and term %d, which was acknowledged", b.number, term, a.text, a.index, a.term)
			return
		}
	}
}

// onApplied checks that all machines apply the same entry at an index.
func (w *chaosCluster) onApplied(number int, index uint64, entry []byte) {
	sum := sha256.Sum256(entry)
	w.mu.Lock()
	defer w.mu.Unlock()
	if old, ok := w.applied[index]; ok && old != sum {
		w.addViolationLocked("index %d has two contents: boot %d applies %.40q, another boot applied something else", index, number, entry)
	}
	w.applied[index] = sum
}

// onAcknowledged records an entry that b has reported to a client as committed.
func (w *chaosCluster) onAcknowledged(b *boot, index uint64, entry []byte) {
	sum := sha256.Sum256(entry)
	w.stats.acked.Add(1)
	l := raft.Log{Term: math.MaxUint64} // the term stays at this value if the entry is already compacted
	b.logs.GetLog(index, &l)
	if list, _ := b.Members(); len(list) > 1 && countVoters(list) == 1 {
		w.stats.countEvent(eventLoneWrite)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.applied[index] != sum {
		w.addViolationLocked("%.40q was acknowledged at index %d, where nobody has applied it", entry, index)
	}
	disks := map[*boot]int{}
	for _, b := range w.boots {
		disks[b] = b.disk.durableCount()
	}
	w.acks = append(w.acks, ack{index, l.Term, sum, string(entry[:min(len(entry), 40)]), disks, w.smallestQuorum(index)})
}

// checkInvariants checks all servers and archives after a round.
func (w *chaosCluster) checkInvariants() {
	w.mu.Lock()
	boots, acks := slices.Clone(w.boots), len(w.acks)
	w.mu.Unlock()
	for _, b := range boots {
		if err := b.Err(); err != nil && isSafetyFailure(err) {
			w.addViolation("boot %d broke a rule of the stable store: %v", b.number, err)
		}
		if b.Halted() {
			w.addViolation("boot %d has halted", b.number)
		}
		if !b.dead.Load() {
			w.checkProgress(b)
			w.checkMachine(b)
			w.checkMembers(b)
		}
		w.checkArchive(b)
	}
	w.checkAcks(acks)
}

// checkProgress checks that b's committed and applied indexes never fall.
func (w *chaosCluster) checkProgress(b *boot) {
	chain, _ := b.Chain()
	now := [...]uint64{b.CommitIndex(), b.AppliedIndex(), chain}
	for i, what := range []string{"commit index", "applied index", "running hash"} {
		if now[i] < b.reached[i] {
			w.addViolation("boot %d: its %s went back from %d to %d", b.number, what, b.reached[i], now[i])
		}
	}
	b.reached = now
}

// checkAcks checks that each newly acknowledged entry was durable on enough disks at that time. Servers keep running while the
// archives are read, so until is the number of entries acknowledged before the reading began.
func (w *chaosCluster) checkAcks(until int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.acks[w.checkedAcks:until] {
		if most := w.mostHolders(a); most < a.need {
			w.addViolationLocked("the entry %q of index %d was on %d disks only when it was acknowledged", a.text, a.index, most)
		}
	}
	w.checkedAcks = until
}

// checkMachine checks that all servers have the same running hash and state at the same index.
func (w *chaosCluster) checkMachine(b *boot) {
	same := func(what string, known map[uint64][32]byte, index uint64, hash [32]byte) {
		w.mu.Lock()
		defer w.mu.Unlock()
		if old, ok := known[index]; ok {
			w.stats.countEvent("compared: " + what)
			if old != hash {
				w.addViolationLocked("boot %d differs from another at index %d in its %s", b.number, index, what)
			}
		}
		known[index] = hash
	}
	index, hash := b.Chain()
	same("running hash", w.chains, index, hash)
	index, hash = b.machine.hashState()
	same("machine", w.states, index, hash)
}

// checkArchive checks the records that have become durable since the last call.
func (w *chaosCluster) checkArchive(b *boot) {
	sealed := b.disk.durableRecords(b.opened)
	for _, raw := range sealed {
		b.opened++
		r, err := b.opener.Open(raw)
		if err != nil {
			w.addViolation("boot %d: record %d of its archive does not open: %v", b.number, b.opened, err)
			return
		}
		w.checkRecord(b, r)
	}
}

func (w *chaosCluster) checkRecord(b *boot, r Record) {
	switch r.Kind {
	case RecordTerm, RecordVote, RecordLog, RecordSnapshot:
		if !b.hasRoots.Load() {
			w.addViolation("boot %d takes part without having been admitted", b.number)
		}
	}
	switch r.Kind {
	case RecordTerm:
		if r.Term < b.highest {
			w.addViolation("boot %d: its term fell from %d to %d", b.number, b.highest, r.Term)
		}
		b.highest = r.Term
	case RecordVote:
		w.checkVote(b, r)
	case RecordSnapshot:
		w.checkSnapshot(b, r)
	case RecordDelete:
		for i := r.Index; i <= r.End; i++ {
			delete(b.log, i)
		}
	case RecordLog:
		if r.Term > b.highest {
			w.addViolation("boot %d has an entry of term %d in term %d", b.number, r.Term, b.highest)
		}
		// An entry replaces the log from its index on, including any configurations there.
		maps.DeleteFunc(b.log, func(i, _ uint64) bool { return i >= r.Index })
		b.log[r.Index] = r.Term
		b.configs = slices.DeleteFunc(b.configs, func(c storedConfig) bool { return c.index >= r.Index })
		w.checkEntry(b, r)
	}
}

// checkVote checks that b votes once in a term, and only for an admitted server.
func (w *chaosCluster) checkVote(b *boot, r Record) {
	if old, ok := b.votes[r.Term]; ok && old != string(r.Data) {
		w.addViolation("boot %d voted twice in term %d", b.number, r.Term)
	}
	b.votes[r.Term] = string(r.Data)
	id, _, err := parseRaftAddress(raft.ServerAddress(r.Data))
	if c := w.byID(id); err != nil || c == nil || !c.hasRoots.Load() {
		w.addViolation("boot %d voted in term %d for %q, who was never admitted", b.number, r.Term, r.Data)
	}
}

// checkSnapshot checks that a snapshot has the last configuration of the log that it covers, and that all snapshots of that
// index agree. A received snapshot covers a log that this boot has not seen.
func (w *chaosCluster) checkSnapshot(b *boot, r Record) {
	c, err := decodeConfiguration(r.Data)
	if err != nil {
		w.addViolation("boot %d stored a snapshot whose configuration does not decode: %v", b.number, err)
		return
	}
	w.mu.Lock()
	if old, ok := w.covered[r.Index]; ok && old != string(r.Data) {
		w.addViolationLocked("boot %d: its snapshot of index %d has another configuration than another's", b.number, r.Index)
	}
	w.covered[r.Index] = string(r.Data)
	w.mu.Unlock()
	again := b.covers == r.Index // a repeated snapshot, whose log may already be compacted
	b.covers = r.Index
	if b.log[r.Index] != r.Term && !again { // received
		clear(b.log)
		b.configs = []storedConfig{{r.Index, votersOf(c)}}
		return
	}
	for _, last := range slices.Backward(b.configs) {
		if last.index > r.Index {
			continue
		}
		if moved := votersMoved(last.voters, votersOf(c)); moved != 0 {
			w.addViolation("boot %d: its snapshot of index %d differs by %d voters from the configuration of index %d", b.number, r.Index, moved, last.index)
		}
		return
	}
}

// checkEntry checks that entries with the same index and term are identical on all servers, and that their term had a leader. It also
// records that b has the entry, for checkAcks.
func (w *chaosCluster) checkEntry(b *boot, r Record) {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, uint64(r.Type)), r.Data...))
	p := logPosition{r.Index, r.Term}
	w.mu.Lock()
	old, ok := w.placed[p]
	if ok && old != sum {
		w.addViolationLocked("index %d of term %d has two contents", r.Index, r.Term)
	}
	w.placed[p] = sum
	if _, led := w.leaders[r.Term]; !led && r.Index > 1 {
		w.addViolationLocked("boot %d has an entry of term %d, which nobody has led", b.number, r.Term)
	}
	if w.holders[p] == nil {
		w.holders[p] = map[*boot]int{}
	}
	if _, again := w.holders[p][b]; !again {
		w.holders[p][b] = b.opened
	}
	w.mu.Unlock()
	if raft.LogType(r.Type) == raft.LogConfiguration {
		w.checkConfiguration(b, r, !ok)
	}
}

// checkConfiguration checks a configuration in b's log, committed or not. If b is the first server seen with it, it also checks that all
// members were admitted, and that no slot has two voters.
func (w *chaosCluster) checkConfiguration(b *boot, r Record, first bool) {
	c, err := decodeConfiguration(r.Data)
	if err != nil {
		w.addViolation("boot %d stored a configuration that does not decode: %v", b.number, err)
		return
	}
	w.checkStep(b, r.Index, c)
	if !first {
		return
	}
	slots := map[int]int{}
	for _, s := range c.Servers {
		id, _ := ParseServerID(string(s.ID))
		v := w.byID(id)
		if v == nil {
			continue
		}
		if !v.hasRoots.Load() {
			w.addViolation("boot %d is in a configuration and was never admitted", v.number)
		}
		if s.Suffrage != raft.Voter {
			continue
		}
		if other, ok := slots[v.slot]; ok {
			w.addViolation("two voters of slot %d in one configuration: boots %d and %d", v.slot, other, v.number)
		}
		slots[v.slot] = v.number
	}
}

// checkMembers checks that all servers have the same configuration at the same index, and that no removed server returns.
func (w *chaosCluster) checkMembers(b *boot) {
	list, at := b.Members()
	if at == 0 {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	old, known := w.members[at]
	if known && !slices.Equal(old, list) {
		w.addViolationLocked("boot %d differs from another in the configuration of index %d", b.number, at)
	}
	w.members[at] = list
	w.endReductions(list, at)
	if known {
		return
	}
	in, gone := map[ServerID]bool{}, map[ServerID]bool{}
	for _, i := range slices.Sorted(maps.Keys(w.members)) {
		now := map[ServerID]bool{}
		for _, m := range w.members[i] {
			now[m.ID] = true
			if gone[m.ID] {
				w.addViolationLocked("%s left the configuration before index %d, which has it again", m.Address, i)
			}
		}
		for id := range in {
			gone[id] = gone[id] || !now[id]
		}
		in = now
	}
}

// checkEnd runs once the cluster is healthy again. It repeats the checks of a round, and checks that no acknowledged entry is
// lost.
func (w *chaosCluster) checkEnd() {
	w.checkInvariants()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range w.acks {
		if w.applied[a.index] != a.entry {
			w.addViolationLocked("the acknowledged entry %q of index %d is lost", a.text, a.index)
		}
	}
}

// mostHolders returns how many boots had an entry's index on disk when it was acknowledged. It counts each term separately, and returns
// the highest count. The caller holds mu.
func (w *chaosCluster) mostHolders(a ack) (most int) {
	for t := range w.leaders {
		have := 0
		for b, record := range w.holders[logPosition{a.index, t}] {
			if record <= a.disks[b] {
				have++
			}
		}
		most = max(most, have)
	}
	return most
}

// checkStep checks that a configuration differs by at most one voter from the previous one in the same log, so that their quorums
// overlap.
func (w *chaosCluster) checkStep(b *boot, index uint64, c raft.Configuration) {
	voters := votersOf(c)
	if n := len(b.configs); n > 0 {
		before := b.configs[n-1]
		if moved := votersMoved(before.voters, voters); moved > 1 {
			w.addViolation("boot %d: the configurations of indexes %d and %d differ by %d voters", b.number, before.index, index, moved)
		}
	}
	b.configs = append(b.configs, storedConfig{index, voters})
}

func votersOf(c raft.Configuration) (voters []raft.ServerID) {
	for _, s := range c.Servers {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	return voters
}

// votersMoved counts the voters that are in only one of the two lists.
func votersMoved(before, after []raft.ServerID) (moved int) {
	for _, v := range before {
		if !slices.Contains(after, v) {
			moved++
		}
	}
	for _, v := range after {
		if !slices.Contains(before, v) {
			moved++
		}
	}
	return moved
}
