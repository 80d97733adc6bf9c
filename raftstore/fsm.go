package raftstore

import (
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// Machine is the replicated state machine.
//
// Apply must be deterministic, and must not retain or modify entry. It is never called concurrently with itself, Snapshot or
// Restore. Snapshot returns a view that later calls of Apply do not change. Restore replaces the whole state, or changes
// nothing if it fails. A machine that panics in Apply or Restore is halted; see ErrHalted.
type Machine interface {
	Apply(index uint64, entry []byte) any
	Snapshot() (io.WriterTo, error)
	Restore(io.Reader) error
}

// fsm adapts a Machine to raft. If the machine panics on an entry, the fsm halts. The server then applies and serves nothing
// more, but the process keeps running, so that the secrets in its memory are not lost.
type fsm struct {
	machine Machine
	members *members
	log     *slog.Logger

	results      resultTracker
	restored     atomic.Uint64 // counts snapshots that were installed
	progress     progress
	haltOnce     sync.Once
	haltedCh     chan struct{} // closed when the machine has halted
	snapshotLock diskLock      // held from storing a local snapshot until raft has recorded it; see Persist
}

// progress is the index of the last entry or configuration applied, and the
// running hash of the commands up to it.
type progress struct {
	mu      sync.Mutex
	applied uint64
	chain   [32]byte
	changed chan struct{} // closed at the next change; nil while nobody waits
}

func (p *progress) set(index uint64, chain [32]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.applied = index
	p.chain = chain
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

func (p *progress) get() (index uint64, chain [32]byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.applied, p.chain
}

// watchApplied returns the index and a channel that is closed when it changes.
func (p *progress) watchApplied() (uint64, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.applied, p.changed
}

// Halter is implemented by a Machine that can halt itself at an entry that it does not understand. The store calls Halted after
// every Apply and Restore. Once it returns true, the store is halted; see ErrHalted.
type Halter interface{ Halted() bool }

func newFSM(m Machine, members *members, log *slog.Logger) *fsm {
	return &fsm{machine: m, members: members, log: log, haltedCh: make(chan struct{})}
}

func (f *fsm) isHalted() bool {
	select {
	case <-f.haltedCh:
		return true
	default:
		return false
	}
}

func (f *fsm) haltMachine(why string, attrs ...any) {
	f.haltOnce.Do(func() {
		f.log.Error("the state machine is halted, so this server no longer applies entries or serves requests: "+why, attrs...)
		close(f.haltedCh)
	})
}

// haltIfMachineHalted halts the fsm and returns true if the machine is a Halter that has halted.
func (f *fsm) haltIfMachineHalted(index uint64) bool {
	h, ok := f.machine.(Halter)
	if !ok || !h.Halted() {
		return false
	}
	f.haltMachine("it does not understand an entry", "index", index)
	return true
}

var (
	_ raft.FSM                = (*fsm)(nil)
	_ raft.ConfigurationStore = (*fsm)(nil)
)

// applyResult holds the term of an applied entry, and the machine's result for it.
type applyResult struct {
	term   uint64
	result any
	halted bool // the machine has halted, at this entry or before
}

// Apply passes a command to the machine and returns an applyResult.
func (f *fsm) Apply(l *raft.Log) (out any) {
	if f.isHalted() {
		return applyResult{term: l.Term, halted: true}
	}
	defer func() {
		if r := recover(); r != nil {
			// The value is not logged: it may hold a piece of the entry.
			f.haltMachine("it panicked on an entry", "index", l.Index, "panic_type", fmt.Sprintf("%T", r))
			out = applyResult{term: l.Term, halted: true}
		}
	}()
	result := f.machine.Apply(l.Index, l.Data)
	if f.haltIfMachineHalted(l.Index) {
		return applyResult{term: l.Term, halted: true}
	}
	_, chain := f.progress.get() // only this goroutine changes the progress
	sum := sha256.Sum256(l.Data)
	f.results.recordResult(sum, l.Index, l.Term, result)
	f.progress.set(l.Index, extendChain(chain, l.Index, l.Term, sum))
	return applyResult{term: l.Term, result: result}
}

// StoreConfiguration records a committed configuration.
func (f *fsm) StoreConfiguration(index uint64, c raft.Configuration) {
	f.members.applyConfiguration(index, c)
	if !f.isHalted() {
		_, chain := f.progress.get()
		f.progress.set(index, chain)
	}
}

// recoverMachinePanic turns a panic of the machine into an error. A panic would end the process and lose the secrets in its memory.
func recoverMachinePanic(doing string, err *error) {
	if r := recover(); r != nil {
		*err = fmt.Errorf("raftstore: the state machine panicked while %s (%T)", doing, r)
	}
}

// Snapshot captures the machine's state, together with the applied index and the running hash.
func (f *fsm) Snapshot() (out raft.FSMSnapshot, err error) {
	if f.isHalted() {
		return nil, ErrHalted
	}
	defer recoverMachinePanic("capturing its state", &err)
	w, err := f.machine.Snapshot()
	if err != nil {
		return nil, err
	}
	applied, chain := f.progress.get()
	return &fsmSnapshot{applied: applied, chain: chain, state: w, snapshotLock: &f.snapshotLock}, nil
}

// Restore replaces the machine's state. A halted machine keeps its state, but raft still stores the snapshot, so that
// this server can continue to store entries and vote.
func (f *fsm) Restore(rc io.ReadCloser) error {
	defer rc.Close()
	if f.isHalted() {
		return nil
	}
	var head [SnapshotHeaderSize]byte
	if _, err := io.ReadFull(rc, head[:]); err != nil {
		return fmt.Errorf("raftstore: snapshot header: %w", err)
	}
	applied, chain, err := ParseSnapshotHeader(head[:])
	if err != nil {
		return err
	}
	if current, _ := f.progress.get(); applied < current { // installSnapshot already prevents this
		return fmt.Errorf("%w: the snapshot at index %d is older than the applied index %d", ErrPeer, applied, current)
	}
	f.restored.Add(1)
	if err := f.restoreMachine(rc, applied); err != nil {
		return err
	}
	f.progress.set(applied, chain)
	return nil
}

// restoreMachine passes the state to the machine. A panic leaves the machine in an undefined state, so it is halted.
func (f *fsm) restoreMachine(state io.Reader, applied uint64) (err error) {
	defer func() {
		if r := recover(); r != nil {
			f.haltMachine("it panicked on a snapshot", "index", applied, "panic_type", fmt.Sprintf("%T", r))
			err = ErrHalted
		}
	}()
	if err := f.machine.Restore(state); err != nil {
		return fmt.Errorf("raftstore: restoring the state machine: %w", err)
	}
	if f.haltIfMachineHalted(applied) {
		return ErrHalted
	}
	return nil
}

type fsmSnapshot struct {
	applied      uint64
	chain        [32]byte
	state        io.WriterTo
	snapshotLock *diskLock
	locked       bool // this snapshot holds snapshotLock
}

// Persist writes the state to the sink and closes it, or cancels it on error.
//
// From just before it closes the sink until Release, it blocks the installation of a leader's snapshot. In that interval raft
// records this snapshot as its latest, in a goroutine that the host can pause. If a newer snapshot were installed meanwhile,
// raft would record the older one as the latest. As leader, raft would then not find the entries between the two, and would
// resend its snapshot forever to any follower that needs them.
func (s *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := s.writeState(sink); err != nil {
		sink.Cancel()
		return err
	}
	s.snapshotLock.Lock()
	s.locked = true
	return sink.Close()
}

func (s *fsmSnapshot) writeState(w io.Writer) (err error) {
	defer recoverMachinePanic("writing its state", &err)
	if _, err := w.Write(snapshotHeader(s.applied, s.chain)); err != nil {
		return err
	}
	_, err = s.state.WriteTo(w)
	return err
}

// Release is raft's last call on a snapshot. The state itself needs no cleanup.
func (s *fsmSnapshot) Release() {
	if s.locked {
		s.locked = false
		s.snapshotLock.Unlock()
	}
}
