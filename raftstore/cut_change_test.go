package raftstore

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// This file cuts every change of the voters at every point, and checks that a running quorum commits again.
// kds/node has the same enumeration for the decisions of a node: whose vote it takes, and when.

// opHandOver is the last voter's handover: it promotes a nonvoter and transfers leadership to it, which then demotes it.
const opHandOver = "hand over"

type cutFault string

const (
	faultCrash    cutFault = "crashes"
	faultDisk     cutFault = "has a failing disk"
	faultStall    cutFault = "has a stalled disk"
	faultDeposing cutFault = "is cut off for a while" // only the leader; it returns at the end
)

// cutChange is a change of the configuration that a fault interrupts. Server 0 leads at first, and the last server is the
// subject of the change.
type cutChange struct {
	voters int // before the change
	op     string
	fault  cutFault
	victim int

	before  bool          // the fault directly precedes the change, so nobody has noticed it
	reached []int         // the servers that get the change's entry before the fault
	pause   time.Duration // from the leader's append, or the start of a handover, to the fault

	// If changesAgain is set, the next leader's entries reach only the server nextReached, and it loses its leadership too.
	// It crashes if the first leader has not.
	changesAgain bool
	nextReached  int
}

func (c cutChange) String() string {
	text := fmt.Sprintf("%d voters, %s %d: %d %s ", c.voters, c.op, c.servers()-1, c.victim, c.fault)
	switch {
	case c.before:
		return text + "before the change"
	case c.op == opHandOver:
		return text + fmt.Sprintf("after %v", c.pause)
	}
	text += fmt.Sprintf("%v after the entry has left for %v", c.pause, c.reached)
	if c.changesAgain {
		text += fmt.Sprintf(", and the next leader reaches only %d", c.nextReached)
	}
	return text
}

func (c cutChange) servers() int {
	if c.op == opDemote || c.op == opRemove {
		return c.voters
	}
	return c.voters + 1
}

// tableRow names the row of the manual's table that the cut belongs to.
func (c cutChange) tableRow() string {
	switch {
	case c.before || c.op == opAddNonvoter:
		return fmt.Sprint(c.voters)
	case c.op == opHandOver:
		return "1 hands over to another"
	case c.op == opAddVoter:
		return fmt.Sprintf("%d becoming %d", c.voters, c.voters+1)
	}
	return fmt.Sprintf("%d becoming %d", c.voters, c.voters-1)
}

// roleOf names a server as the manual's table does.
func (c cutChange) roleOf(server int) string {
	isSteady := c.before || c.op == opAddNonvoter
	switch {
	case server == 0:
		return "the leader"
	case server == c.voters:
		return "the new node"
	case server == c.servers()-1 && !isSteady:
		return "the node that leaves"
	}
	return "a follower that stays"
}

// cutCluster is the cluster of one cut.
type cutCluster struct {
	cutChange
	t     *testing.T
	net   *testNet
	nodes []*testNode
	lost  int // the server that has crashed, or whose disk is broken; -1 if there is none
}

func (c cutChange) startCluster(t *testing.T) *cutCluster {
	w := &cutCluster{cutChange: c, t: t, net: newTestNet(), lost: -1}
	w.nodes = w.net.startCluster(t, numberedEntries("n", c.voters)...)
	if c.servers() > c.voters {
		w.nodes = append(w.nodes, w.net.startNode(t, "joiner"))
	}
	if c.op == opAddVoter || c.op == opHandOver {
		if err := w.submit(w.nodes[0], opAddNonvoter, w.subject()); err != nil {
			t.Fatal(err)
		}
	}
	mustPropose(t, w.nodes[0], "acknowledged")
	time.Sleep(100 * time.Millisecond)
	return w
}

func (w *cutCluster) subject() *testNode { return w.nodes[len(w.nodes)-1] }

func (w *cutCluster) submit(leader *testNode, op string, subject *testNode) (err error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), 3*time.Second)
	defer cancel()
	_, prev := leader.Members()
	switch op {
	case opAddNonvoter:
		_, err = leader.AddNonvoter(ctx, subject.id, subject.addr, prev)
	case opAddVoter:
		_, err = leader.AddVoter(ctx, subject.id, subject.addr, prev)
	case opDemote:
		_, err = leader.Demote(ctx, subject.id, prev)
	case opRemove:
		_, err = leader.Remove(ctx, subject.id, prev)
	}
	return err
}

// change makes the change, as far as it gets.
func (w *cutCluster) change(leader *testNode) {
	if w.op != opHandOver {
		_ = w.submit(leader, w.op, w.subject()) // the fault may make it fail
		return
	}
	successor := w.subject()
	if w.submit(leader, opAddVoter, successor) != nil || leader.TransferLeadershipTo(w.t.Context(), successor.id) != nil {
		return
	}
	if waitFor(time.Second, successor.IsLeader) && successor.SafeRead(w.t.Context()) == nil {
		_ = w.submit(successor, opDemote, leader)
	}
}

// waitFor reports whether the condition became true within the limit. It polls quickly only at first.
func waitFor(limit time.Duration, condition func() bool) bool {
	for began := time.Now(); !condition(); time.Sleep(time.Millisecond + time.Since(began)/50) {
		if time.Since(began) > limit {
			return false
		}
	}
	return true
}

// sendOnlyTo keeps the matching entries, and so all later ones, from the other servers. Heartbeats and votes still arrive.
func (w *cutCluster) sendOnlyTo(allowed []int, matches func(*raft.Log) bool) {
	const frameHead = 5
	w.net.dropRequests(func(from, to ServerID, request []byte) bool {
		if len(request) < frameHead || frameType(request[frameHead-1]) != frameAppend {
			return false
		}
		if slices.ContainsFunc(allowed, func(i int) bool { return w.nodes[i].id == to }) {
			return false
		}
		a, err := decodeAppend(request[frameHead:], from)
		return err == nil && slices.ContainsFunc(a.Entries, matches)
	})
}

// handOverLatency delays each request of a handover. Cuts at this interval therefore fall between any two of its messages.
const handOverLatency = 5 * time.Millisecond

// runUntilCut starts the change, and returns at the point of the cut.
func (w *cutCluster) runUntilCut() {
	leader := w.nodes[0]
	if w.op == opHandOver {
		w.net.dropRequests(func(_, _ ServerID, _ []byte) bool {
			time.Sleep(handOverLatency)
			return false
		})
		go w.change(leader)
		time.Sleep(w.pause)
		return
	}
	w.sendOnlyTo(w.reached, func(e *raft.Log) bool { return e.Type == raft.LogConfiguration })
	old := leader.latestConfiguration().Servers
	go w.change(leader)
	if !waitFor(time.Second, func() bool { return !slices.Equal(leader.latestConfiguration().Servers, old) }) {
		w.t.Fatalf("%v: the change has not begun", w.cutChange)
	}
	time.Sleep(w.pause)
}

func (w *cutCluster) inject(fault cutFault, victim int) {
	n := w.nodes[victim]
	switch fault {
	case faultCrash:
		w.net.isolateNode(n.id)
		n.Shutdown()
	case faultDisk:
		n.archive.breakDisk()
	case faultStall:
		w.t.Cleanup(n.archive.blockSyncs())
	case faultDeposing:
		w.net.isolateNode(n.id)
		return
	}
	w.lost = victim
}

// awaitNextLeader waits for a leader other than the first. It returns its number, or -1 if the others can elect none.
func (w *cutCluster) awaitNextLeader() (next int) {
	waitFor(4*time.Second, func() bool {
		next = slices.IndexFunc(w.nodes, func(n *testNode) bool { return n != w.nodes[0] && n.IsLeader() })
		return next >= 0
	})
	return next
}

// interruptNextLeader lets the next leader's entries reach one server, and then ends its leadership.
func (w *cutCluster) interruptNextLeader() {
	w.sendOnlyTo([]int{w.nextReached}, func(*raft.Log) bool { return true })
	next := w.awaitNextLeader()
	if next < 0 {
		return
	}
	time.Sleep(50 * time.Millisecond)
	if w.lost < 0 {
		w.inject(faultCrash, next)
		return
	}
	w.inject(faultDeposing, next)
	waitFor(4*time.Second, func() bool { return !w.nodes[next].IsLeader() })
}

func (w *cutCluster) runningNodes() []*testNode {
	if w.lost < 0 {
		return w.nodes
	}
	return slices.Delete(slices.Clone(w.nodes), w.lost, w.lost+1)
}

// commitAgain returns a leader that has committed an entry, or nil. The limit is above raft's longest backoff.
func (w *cutCluster) commitAgain() (leader *testNode) {
	waitFor(15*time.Second, func() bool {
		for _, n := range w.nodes {
			if !n.IsLeader() {
				continue
			}
			ctx, cancel := context.WithTimeout(w.t.Context(), time.Second)
			_, _, err := n.Propose(ctx, []byte("afterwards"))
			cancel()
			if err == nil {
				leader = n
				return true
			}
		}
		return false
	})
	if leader != nil && !slices.Contains(leader.machine.appliedEntries(), "acknowledged") {
		w.t.Errorf("%v: an acknowledged write is lost", w.cutChange)
	}
	return leader
}

// hasQuorum reports whether the running servers are a quorum of the voters that count. A change must not begin beside a fault
// that would make it fatal, so these are the old voters if the fault came first. Otherwise they are those in the newest log
// of a running voter, because that voter supports no candidate with an older one.
func (w *cutCluster) hasQuorum() bool {
	if w.before {
		return w.victim >= w.voters || w.voters-1 > w.voters/2
	}
	running := w.runningNodes()
	candidates := slices.DeleteFunc(slices.Clone(running), func(n *testNode) bool { return !hasVoter(n, n) })
	if len(candidates) == 0 {
		return false
	}
	lastTerm := func(n *testNode) uint64 {
		var last raft.Log
		if err := n.logs.GetLog(n.raft.LastIndex(), &last); err != nil {
			w.t.Fatal(err)
		}
		return last.Term
	}
	newest := slices.MaxFunc(candidates, func(a, b *testNode) int {
		return cmp.Or(cmp.Compare(lastTerm(a), lastTerm(b)), cmp.Compare(a.raft.LastIndex(), b.raft.LastIndex()))
	})
	countVoters := func(nodes []*testNode) int {
		return len(slices.DeleteFunc(slices.Clone(nodes), func(n *testNode) bool { return !hasVoter(newest, n) }))
	}
	return countVoters(running) > countVoters(w.nodes)/2
}

// cutResult is the outcome of a cut.
type cutResult struct {
	survived  bool
	hadQuorum bool
	lost      int
}

func (c cutChange) run(t *testing.T) cutResult {
	w := c.startCluster(t)
	if c.before {
		w.inject(c.fault, c.victim)
		w.change(w.nodes[0])
	} else {
		w.runUntilCut()
		w.inject(c.fault, c.victim)
	}
	if c.changesAgain {
		w.interruptNextLeader()
	} else if c.fault == faultDeposing {
		w.awaitNextLeader()
	}

	w.net.dropRequests(nil)
	for _, n := range w.runningNodes() {
		w.net.reconnectNode(n.id)
	}
	leader := w.commitAgain()
	if leader == nil {
		return cutResult{hadQuorum: w.hasQuorum(), lost: w.lost}
	}
	// The leader continues the work, as a node does. The fault now precedes the change, so it must do no harm.
	if c.op != opHandOver && leader != w.subject() {
		w.change(leader)
		leader = w.commitAgain()
	}
	return cutResult{survived: leader != nil, hadQuorum: true, lost: w.lost}
}

// cutsOf lists the cuts of one change. The followers that keep their vote are alike, so only their number matters for the
// entry, and the first and the last stand for all victims with and without it.
func cutsOf(voters int, op string) (cuts []cutChange) {
	base := cutChange{voters: voters, op: op}
	subject := base.servers() - 1
	servers := slices.Compact([]int{0, min(1, subject), max(1, subject-1), subject})
	addVictims := func(c cutChange, faults ...cutFault) {
		for _, c.fault = range faults {
			for _, c.victim = range servers {
				cuts = append(cuts, c)
			}
		}
	}
	addVictims(cutChange{voters: voters, op: op, before: true}, faultCrash, faultDisk, faultStall)

	if op == opHandOver {
		for c := base; c.pause < handOverTime; c.pause += handOverLatency {
			addVictims(c, faultCrash, faultDisk, faultStall)
			for _, c.victim = range servers {
				c.fault = faultDeposing
				cuts = append(cuts, c)
			}
		}
		return cuts
	}
	var followers []int
	for next := 1; next <= subject; next++ {
		for _, reached := range [][]int{followers, append(slices.Clone(followers), subject)} {
			c := cutChange{voters: voters, op: op, reached: reached, pause: time.Millisecond} // no follower knows of a commit
			addVictims(c, faultCrash, faultDisk, faultStall)
			c.pause = 100 * time.Millisecond
			addVictims(c, faultCrash)
			c.fault = faultDeposing
			cuts = append(cuts, c)

			c.changesAgain = true
			for _, c.fault = range []cutFault{faultCrash, faultDeposing} {
				for _, c.nextReached = range servers { // the first leader is unreachable, so it stands for nobody
					cuts = append(cuts, c)
				}
			}
		}
		followers = append(slices.Clone(followers), next)
	}
	return cuts
}

// handOverTime is longer than an undisturbed handover.
const handOverTime = 30 * handOverLatency

func TestCutsCoverTheWholeHandover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := cutChange{voters: 1, op: opHandOver, pause: handOverTime - handOverLatency}.startCluster(t)
		w.runUntilCut()
		if hasVoter(w.nodes[0], w.nodes[0]) || !w.subject().IsLeader() {
			t.Errorf("the handover has not ended at the last cut")
		}
	})
}

// allCuts lists the cuts of all changes among one to five servers.
func allCuts() []cutChange {
	cuts := cutsOf(1, opHandOver)
	for voters := 1; voters <= 4; voters++ {
		cuts = slices.Concat(cuts, cutsOf(voters, opAddNonvoter), cutsOf(voters, opAddVoter),
			cutsOf(voters+1, opDemote), cutsOf(voters+1, opRemove))
	}
	return cuts
}

// With -v, the test prints each cut that leaves no quorum.
func TestOneCrashDuringAChangeOfVoters(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cuts := allCuts()
	fatalRoles := map[string][]string{} // by the table's row
	var inevitable, avoidable int
	for _, c := range cuts {
		var result cutResult
		synctest.Test(t, func(t *testing.T) { result = c.run(t) })
		row := c.tableRow()
		roles := fatalRoles[row]
		switch {
		case result.survived:
		case result.hadQuorum:
			avoidable++
			t.Errorf("nothing commits beside a running quorum: %v", c)
		default:
			inevitable++
			t.Logf("fatal by arithmetic: %v", c)
			roles = append(roles, c.roleOf(result.lost))
		}
		fatalRoles[row] = roles
	}
	t.Logf("%d cuts, %d leave no quorum, %d end the cluster beside a quorum", len(cuts), inevitable, avoidable)
	checkManualTable(t, fatalRoles)
}

// checkManualTable compares the manual's table with the roles whose failure was fatal.
func checkManualTable(t *testing.T, fatalRoles map[string][]string) {
	const page = "../docs/explanation/durability.md"
	raw, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(raw), "| Voters | Whose failure can end the cluster |\n|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")

	var want []string
	for _, row := range slices.Sorted(maps.Keys(fatalRoles)) {
		roles := slices.DeleteFunc([]string{"the leader", "a follower that stays", "the new node", "the node that leaves"},
			func(role string) bool { return !slices.Contains(fatalRoles[row], role) })
		if len(roles) > 0 {
			text := strings.Join(roles, ", or ")
			want = append(want, fmt.Sprintf("| %s | %s |", row, strings.ToUpper(text[:1])+text[1:]))
		}
	}
	want = append(want, "| 3 or more, before and after a change | Nobody's |")
	if rows := strings.Join(want, "\n"); table != rows {
		t.Errorf("%s has the table\n%s\nbut the cuts give\n%s", page, table, rows)
	}
}

// These cuts of the enumeration each need one rule.
func TestCutsThatNeedARule(t *testing.T) {
	t.Parallel()
	const pause = 100 * time.Millisecond
	for name, c := range map[string]cutChange{
		"only the demoted voter could get the entry": {voters: 3, op: opDemote, fault: faultCrash, reached: []int{2}, pause: pause},
		"only the removed voter could get the entry": {voters: 4, op: opRemove, fault: faultCrash, reached: []int{3}, pause: pause},
		"a demotion beside a failing disk":           {voters: 3, op: opDemote, fault: faultDisk, victim: 1, before: true},
		"a removal beside a stalled disk":            {voters: 3, op: opRemove, fault: faultStall, victim: 1, before: true},
		"the promotion of a failing disk":            {voters: 1, op: opAddVoter, fault: faultDisk, victim: 1, before: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if !c.run(t).survived {
					t.Errorf("nothing commits: %v", c)
				}
			})
		})
	}
}
