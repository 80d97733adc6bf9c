package raftstore

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	chaosSeeds   = flag.Int("chaos.seeds", 4, "seeds of the chaos test")
	chaosFirst   = flag.Uint64("chaos.first", 0, "first seed, to run one again")
	chaosRounds  = flag.Int("chaos.rounds", 40, "rounds of faults for each seed")
	chaosMinutes = flag.Float64("chaos.minutes", 0, "run seeds until so many minutes are over, instead of a number of seeds")
	chaosTrace   = flag.Bool("chaos.trace", false, "print the trace of every seed")
)

// plan describes the faults and the load of a run.
type plan struct {
	mutation mutation
	rounds   int
	faults   []fault
	clients  int
}

// seedResult is the result of running one seed.
type seedResult struct {
	seed       uint64
	violations []string
	trace      []string
	operations []porcupine.Operation
}

func (o *seedResult) failed() bool { return len(o.violations) > 0 }

// runSeed runs one seed in fake time, and then checks the clients' history for linearizability in real time.
func runSeed(t *testing.T, seed uint64, p plan, stats *counters) *seedResult {
	out := &seedResult{seed: seed}
	synctest.Test(t, func(t *testing.T) {
		w := newChaosCluster(t, seed, p.mutation, stats)
		w.runPlan(p)
		w.shutDown()
		out.violations, out.trace, out.operations = w.violations, w.trace, w.history.Operations()
	})
	stats.seeds.Add(1)
	stats.operations.Add(int64(len(out.operations)))
	stats.histories.Add(1)
	if err := faulttest.CheckRegisters(out.operations); err != nil {
		out.violations = append(out.violations, err.Error())
	}
	return out
}

func (w *chaosCluster) runPlan(p plan) {
	if !w.bootstrapCluster() {
		return
	}
	ctx, cancel := context.WithCancel(w.ctx)
	defer cancel()
	for i := range p.clients {
		w.work.Go(func() { w.runClient(ctx, i) })
	}
	for round := range p.rounds {
		w.mu.Lock()
		w.round = round
		w.mu.Unlock()
		// The faults of a round and their durations depend only on the seed and the round.
		w.random.resetStream(w.seed, 1<<20+uint64(round))
		first, also, hurt, calm := w.pickFault(p.faults), w.pickFault(p.faults), w.randomMillis(50, 700), w.randomMillis(10, 400)
		twice := w.random.intN(4) == 0
		undo := w.injectFault(first)
		var second func()
		if twice {
			second = w.injectFault(also)
		}
		time.Sleep(hurt)
		for _, f := range []func(){undo, second} {
			if f != nil {
				f()
			}
		}
		w.maintainSlots(false)
		time.Sleep(calm)
		w.checkInvariants()
		w.stats.rounds.Add(1)
		if w.hasViolation() {
			return
		}
	}
	w.healAndCheck(cancel)
}

// healAndCheck ends all faults, waits until the cluster is healthy, and runs the final checks.
func (w *chaosCluster) healAndCheck(stopClients func()) {
	stopClients()
	w.addTrace("the end: nothing is wrong any more")
	for _, b := range w.liveBoots() {
		if b.doomed.Load() {
			w.crashBoot(b)
		}
	}
	for range 10 {
		w.maintainSlots(true)
		time.Sleep(time.Second)
	}
	if !w.awaitHealthy(120 * time.Second) {
		return
	}
	for round := range w.round/6 + 1 { // the last reads are part of the history
		for i := range 3 {
			live := w.liveBoots()
			for _, b := range live {
				if b.IsLeader() {
					w.readValue(w.ctx, 99, b, fmt.Sprintf("%d/%d", round, i), 10*time.Second, false)
				}
			}
		}
	}
	w.checkEnd()
}

// TestChaos plays a hostile host against clusters of three and five and checks
// the invariants of DESIGN.md after every round, and the histories of clients
// for linearizability. A failing seed is named, with its trace; play it again with
//
//	CLAVIGER_TEST_ALL=1 go test ./raftstore -run 'TestChaos$' -chaos.first=N -chaos.seeds=1 -v
//
// and for a long time with -chaos.minutes=60 -timeout=0. Package faulttest says why
// chaos with processes is apart from it.
func TestChaos(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	stats, start := newCounters(), time.Now()
	p := plan{rounds: *chaosRounds, faults: faults, clients: 5}
	var next, failures atomic.Uint64
	more := func() (uint64, bool) {
		i := next.Add(1) - 1
		if *chaosMinutes > 0 {
			return *chaosFirst + i, time.Since(start).Minutes() < *chaosMinutes
		}
		return *chaosFirst + i, i < uint64(*chaosSeeds)
	}
	t.Run("seeds", func(t *testing.T) {
		for worker := range runtime.GOMAXPROCS(0) {
			t.Run(fmt.Sprint("worker ", worker), func(t *testing.T) {
				t.Parallel()
				for seed, ok := more(); ok && failures.Load() < 5; seed, ok = more() {
					o := runSeed(t, seed, p, stats)
					if *chaosTrace {
						t.Log(strings.Join(o.trace, "\n"))
					}
					if o.failed() {
						failures.Add(1)
						reportSeed(t, o)
					}
					if *chaosMinutes > 0 && stats.seeds.Load()%500 == 0 {
						fmt.Fprintf(os.Stderr, "chaos: %v, seed %d, %d rounds, %d operations\n", time.Since(start).Round(time.Second), seed, stats.rounds.Load(), stats.operations.Load())
					}
				}
			})
		}
	})
	logSummary(t, stats, start)
	rounds := int(stats.rounds.Load())
	for what, least := range map[string]int{"client: safe read": rounds / 2, "client: served by a follower": rounds / 2, "compared: running hash": rounds} {
		if got := stats.eventCount(what); got < least {
			t.Errorf("%s: only %d in %d rounds: the test has not tested", what, got, rounds)
		}
	}
	// Each of these must occur in a run of at least so many rounds. A single seed may have none.
	for what, enough := range map[string]int{eventCleanStop: 160, eventVotesAgain: 160, eventLoneWrite: 400} {
		if stats.eventCount(what) == 0 && rounds >= enough {
			t.Errorf("%s: none in %d rounds: the test has not tested", what, rounds)
		}
	}
	if got := int(stats.acked.Load()); got < 2*rounds {
		t.Errorf("only %d acknowledged entries in %d rounds: the test has not tested", got, rounds)
	}
}

func logSummary(t *testing.T, s *counters, start time.Time) {
	took := time.Since(start)
	t.Logf("%d seeds, %d rounds, %d histories with %d operations checked, %d acknowledged entries, %d messages in %v (%.0f rounds/s); faults and events:%s",
		s.seeds.Load(), s.rounds.Load(), s.histories.Load(), s.operations.Load(), s.acked.Load(), s.messages.Load(), took.Round(time.Millisecond),
		float64(s.rounds.Load())/took.Seconds(), s.formatEvents())
}

// reportSeed fails the test with a seed's violations, and saves its whole trace as an artifact.
func reportSeed(t *testing.T, o *seedResult) {
	t.Helper()
	file := filepath.Join(t.ArtifactDir(), fmt.Sprintf("chaos-seed-%d.txt", o.seed))
	text := strings.Join(slices.Concat(o.violations, []string{""}, o.trace), "\n")
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		file = err.Error()
	}
	last := o.trace[max(0, len(o.trace)-40):]
	t.Errorf("seed %d (-chaos.first=%d -chaos.seeds=1; the whole trace is in %s):\n%s\n%s",
		o.seed, o.seed, file, strings.Join(o.violations, "\n"), strings.Join(last, "\n"))
}

// The following test proves that the harness can fail. It disables one safety rule at a time, from the test's side and without
// changing the store. The harness must find a violation within a given number of seeds.

// mutation disables one safety rule.
type mutation int

const (
	sound               mutation = iota // no rule is disabled
	readsByVerifyLeader                 // reads use the library's VerifyLeader instead of SafeRead
	heartbeatFastPath                   // heartbeats are answered beside raft's main loop
	// Every append request carries the leader's newest commit index, and the follower does not clamp it to the matched entries. Removing the
	// clamp alone would show nothing, because the library sends no commit index in heartbeats. attack_test.go tests the clamp against a
	// hostile leader.
	commitUnclamped
	bootsFromOldDisk   // a rebooted machine resumes the identity and log on its disk
	votesOverASnapshot // a server accepts entries and snapshots while it remains a candidate
	answersTooEarly    // answers of followers count before the leader has the entry on its disk
)

func TestChaosSeesWhatIsMissing(t *testing.T) {
	t.Parallel()
	pick := func(names ...string) (list []fault) {
		for _, f := range faults {
			if slices.Contains(names, f.name) {
				list = append(list, f)
			}
		}
		if len(list) != len(names) {
			t.Fatalf("only %d of %q are faults", len(list), names)
		}
		return list
	}
	for name, c := range map[string]struct {
		mutation mutation
		within   int // a violation must be found within this many seeds
		clients  int
		faults   []fault
	}{
		"VerifyLeader in the place of SafeRead": {readsByVerifyLeader, 200, 8, pick("held replies, then alone", "hand over leadership")},
		"heartbeats beside the main loop":       {heartbeatFastPath, 20, 0, pick("a vote before a heartbeat")},
		"newest commit indexes, not clamped":    {commitUnclamped, 20, 5, pick("the leader alone until another leads")},
		"snapshots for a candidate":             {votesOverASnapshot, 20, 5, pick("votes held over a snapshot")},
		"answers before the disk":               {answersTooEarly, 50, 2, pick("slow disk", "isolate")},
		"a server that starts from its disk":    {bootsFromOldDisk, 20, 5, pick("isolate", "crash and boot at once", "hears and is not heard", "hand over leadership")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stats := newCounters()
			for seed := range uint64(c.within) {
				o := runSeed(t, seed, plan{mutation: c.mutation, rounds: 40, faults: c.faults, clients: c.clients}, stats)
				if o.failed() && !strings.HasPrefix(o.violations[0], notWhole) { // mere unavailability is not a safety violation
					t.Logf("%s: seen at seed %d: %s", name, seed, o.violations[0])
					return
				}
			}
			t.Errorf("%s: not seen within %d seeds, %d rounds, %d operations", name, c.within, stats.rounds.Load(), stats.operations.Load())
		})
	}
}

// safeRead returns the read barrier that clients use under this mutation.
func (m mutation) safeRead(b *boot) func(context.Context) error {
	if m != readsByVerifyLeader {
		return b.SafeRead
	}
	return func(ctx context.Context) error { return b.awaitFuture(ctx, b.raft.VerifyLeader()) }
}

// wrapTransport returns a function that applies the mutation to b's transport.
func (m mutation) wrapTransport(w *chaosCluster, b *boot) func(*transport) raft.Transport {
	return func(t *transport) raft.Transport {
		switch m {
		case heartbeatFastPath, commitUnclamped, votesOverASnapshot:
			f := &mutant{transport: t, b: b, m: m, out: make(chan raft.RPC)}
			t.appendLock.Lock() // initializes the token that passRPC inspects
			t.appendLock.Unlock()
			w.work.Go(f.forwardRPCs)
			return f
		case answersTooEarly:
			t.fence = newFence() // a separate fence, which never waits for unsynced entries
		}
		return t
	}
}

// mutant is a transport that passes requests to raft, and mishandles some as its mutation requires.
type mutant struct {
	*transport
	b   *boot
	m   mutation
	out chan raft.RPC

	mu   sync.Mutex
	fast func(raft.RPC)
}

func (f *mutant) Consumer() <-chan raft.RPC { return f.out }

func (f *mutant) SetHeartbeatHandler(h func(raft.RPC)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.fast = h
}

func (f *mutant) forwardRPCs() {
	for {
		select {
		case rpc := <-f.transport.consumer:
			f.passRPC(rpc)
		case <-f.transport.ctx.Done():
			return
		}
	}
}

func (f *mutant) passRPC(rpc raft.RPC) {
	a, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if ok && f.m == commitUnclamped {
		id, _ := ParseServerID(string(a.ID))
		if l := f.b.w.byID(id); l != nil && l.IsLeader() && l.Term() == a.Term {
			a.LeaderCommitIndex = l.CommitIndex()
		}
	}
	heartbeat := ok && a.PrevLogEntry == 0 && len(a.Entries) == 0
	f.mu.Lock()
	fast := f.fast
	f.mu.Unlock()
	if heartbeat && f.m == heartbeatFastPath && fast != nil {
		go fast(rpc)
		return
	}
	if heartbeat && f.m == votesOverASnapshot && len(f.appendLock.token) == 1 && f.b.raft.State() == raft.Candidate {
		rpc.Respond(&raft.AppendEntriesResponse{Term: a.Term, Success: true}, nil) // swallows the heartbeat that installSnapshot sends first
		return
	}
	select {
	case f.out <- rpc:
	case <-f.transport.ctx.Done():
	}
}

// bootOld restarts a slot's server with its old identity, from a slightly outdated copy of its disk.
func (w *chaosCluster) bootOld(slot int) {
	old := w.newestBoot(slot)
	<-old.Done()
	sealed := old.disk.durableRecords(0)
	if len(sealed) == 0 {
		return
	}
	r := w.recoverState(old, sealed[:len(sealed)-w.random.intN(min(len(sealed), 40))])
	b := w.newBoot(w.bootCount(), slot, old.id, old.key, clocks[0])
	b.hasRoots.Store(true)
	b.feedState(r)
	w.registerBoot(b)
	w.addTrace("boot %d is boot %d of slot %d again, from its disk, with %d entries", b.number, old.number, slot, len(r.log))
	w.stats.countEvent("boot from an old disk")
}

// recoverState reads the term and the log from b's records.
func (w *chaosCluster) recoverState(b *boot, sealed [][]byte) (r recoveredState) {
	r.log = map[uint64]Record{}
	o, err := NewOpener(b.key, Chain{ClusterID: [32]byte{1}, Epoch: 1, Server: b.id})
	if err != nil {
		w.t.Fatal(err)
	}
	for _, raw := range sealed {
		rec, err := o.Open(raw)
		if err != nil {
			return r
		}
		switch rec.Kind {
		case RecordTerm:
			r.term = rec.Term
		case RecordLog:
			for i := range r.log {
				if i >= rec.Index {
					delete(r.log, i)
				}
			}
			r.log[rec.Index] = rec
		}
	}
	return r
}

// feedState gives a server the term and the log it once had, in the name of a leader.
func (b *boot) feedState(r recoveredState) {
	near, far := net.Pipe()
	defer near.Close()
	leaderID := ServerID{0xff}
	go b.Serve(far, leaderID)
	rd, wr := bufio.NewReader(near), bufio.NewWriter(near)
	send := func(prev, prevTerm uint64, entries ...wireEntry) {
		payload, err := codec.Marshal(&wireAppend{Header: wireHeader{Version: 3, ID: []byte(leaderID.String()), Addr: []byte(raftAddress(leaderID, "disk:1"))},
			Term: max(r.term, 1), PrevIndex: prev, PrevTerm: prevTerm, Entries: entries})
		if err == nil && writeFrame(wr, frameAppend, payload) == nil && wr.Flush() == nil {
			near.SetDeadline(time.Now().Add(time.Second))
			readFrame(rd, nil)
		}
	}
	send(0, 0)
	prevTerm := uint64(0)
	for i := uint64(1); ; i++ {
		e, ok := r.log[i]
		if !ok {
			return
		}
		send(i-1, prevTerm, wireEntry{Index: e.Index, Term: e.Term, Type: e.Type, Data: e.Data})
		prevTerm = e.Term
	}
}
