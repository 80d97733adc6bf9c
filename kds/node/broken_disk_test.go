package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// breakableDisk is an archive that keeps nothing, and whose syncs can fail or stall. All kinds of archive report a broken disk
// in one of these two ways.
type breakableDisk struct {
	fails, stalls atomic.Bool
	repaired      chan struct{}
	repair        func() // ends a stall for good
}

func newBreakableDisk() *breakableDisk {
	d := &breakableDisk{repaired: make(chan struct{})}
	d.repair = sync.OnceFunc(func() { close(d.repaired) })
	return d
}

func (d *breakableDisk) Append([]byte) error { return nil }
func (d *breakableDisk) Cut() error          { return nil }
func (d *breakableDisk) Drop() error         { return nil }
func (d *breakableDisk) Close() error        { return nil }

func (d *breakableDisk) Sync() error {
	if d.stalls.Load() {
		<-d.repaired
	}
	if d.fails.Load() {
		return syscall.EIO
	}
	return nil
}

type diskFault string

const (
	diskFails      diskFault = "fails"
	diskStalls     diskFault = "stalls"
	nextBootFails  diskFault = "fails after a restart"
	nextBootStalls diskFault = "stalls after a restart"
)

// diskSite is a cluster on breakable disks.
type diskSite struct {
	*site
	disks map[raftstore.ServerID]*breakableDisk
	key   []byte
}

// newDiskSite starts nodes that have no StopWait, so a stop has only leaveTimeout. The replacement of a stalled leader fits into
// that only with the default timeouts. They also suit the race detector, which does not slow fake time.
func newDiskSite(t *testing.T, size int) *diskSite {
	return newDiskSiteWith(t, size, raftstore.Timeouts{}, 0)
}

func newDiskSiteWith(t *testing.T, size int, timeouts raftstore.Timeouts, stopWait time.Duration) *diskSite {
	s := &diskSite{site: newSite(t), disks: map[raftstore.ServerID]*breakableDisk{}}
	s.tune = func(n *Node) {
		n.cfg.Timeouts = timeouts
		if stopWait > 0 {
			n.ownVote.wait.limit = stopWait
			n.ownVote.wait.over, n.ownVote.wait.end = context.WithCancel(context.Background())
		}
		disk := newBreakableDisk()
		s.disks[n.ServerID()] = disk
		n.cfg.Archive = func(string, raftstore.ServerID) (raftstore.Archive, error) { return disk, nil }
	}
	s.startNodes([]string{"a", "b", "c", "d", "e"}[:size]...)
	s.key = s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
	time.Sleep(time.Second) // all nodes have the whole log, so the next write is that of a change
	return s
}

// breakDisk breaks the disk of a node, and removes the node from s.nodes. Its process keeps running.
func (s *diskSite) breakDisk(n *runningNode, fault diskFault) {
	s.nodes = without(s.nodes, n)
	if fault == nextBootFails || fault == nextBootStalls {
		n.Close()
		cfg := s.nodeConfig(n.slot, s.launchEnclave("machine-"+n.slot, nodeImage))
		cfg.PeerListen = n.PeerAddr()
		if fault == nextBootStalls { // a second admission would wait for a mutex, which stops fake time
			cfg.Join = []string{s.reserveAddress()}
		}
		next, err := New(cfg)
		if err != nil {
			s.t.Fatal(err)
		}
		s.tune(next)
		s.disks[next.ServerID()].fails.Store(fault == nextBootFails)
		s.disks[next.ServerID()].stalls.Store(fault == nextBootStalls)
		s.runNode(next)
		s.t.Cleanup(s.disks[next.ServerID()].repair)
		return
	}
	disk := s.disks[n.ServerID()]
	s.t.Cleanup(disk.repair)
	disk.stalls.Store(fault == diskStalls)
	disk.fails.Store(fault != diskStalls)
}

// writeEntry lets all nodes notice a broken disk.
func (s *diskSite) writeEntry() { s.mustGetKey(s.newAppClient(s.apiEndpoints()...)) }

// brokenDiskCase is a change of the members beside a broken disk. The numbers are positions in leaderFirst.
type brokenDiskCase struct {
	size    int
	fault   diskFault
	broken  int
	noticed bool // an entry is written between the fault and the change
	change  string
	subject int
}

const (
	changeStop   = "stop"   // the subject stops cleanly, and starts again
	changeRemove = "remove" // the operators remove the subject's slot
	changeJoin   = "join"   // a node joins in a new slot
)

func (c brokenDiskCase) String() string {
	return fmt.Sprintf("%d nodes, disk %d %s, noticed %t, %s %d", c.size, c.broken, c.fault, c.noticed, c.change, c.subject)
}

func (c brokenDiskCase) run(t *testing.T) {
	s := newDiskSite(t, c.size)
	nodes := s.leaderFirst()
	subject := nodes[c.subject]
	s.breakDisk(nodes[c.broken], c.fault)
	if c.noticed {
		s.writeEntry()
	}
	switch c.change {
	case changeStop:
		s.stopAtOnce(subject)
		s.expectKey()
		s.restartNode(subject, nodeImage)
	case changeRemove: // the subject keeps its vote for as long as the quorum needs it
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.RemoveSlot{Slot: subject.slot})
		s.nodes = without(s.nodes, subject)
		time.Sleep(leaveTimeout)
	case changeJoin:
		s.startNodes("new")
	}
	s.expectKey()
}

func (s *diskSite) expectKey() {
	s.t.Helper()
	if !slices.Equal(s.mustGetKey(s.newAppClient(s.apiEndpoints()...)), s.key) {
		s.t.Error("the key has changed")
	}
}

func runBrokenDiskCases(t *testing.T, cases ...brokenDiskCase) {
	for _, c := range cases {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			inFakeTime(t, c.run)
		})
	}
}

// raftstore enumerates the faults during a change. Here the disk breaks first, so the nodes must choose the right change.
func TestEveryChangeBesideABrokenDisk(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var cases []brokenDiskCase
	for size := 3; size <= 5; size++ {
		for _, fault := range []diskFault{diskFails, diskStalls, nextBootFails, nextBootStalls} {
			for _, noticed := range []bool{false, true} {
				// Larger clusters keep their quorum without a second demotion, so they get fewer cases.
				if noticed && size > 3 {
					continue
				}
				for _, change := range []string{changeStop, changeRemove, changeJoin} {
					cases = append(cases,
						brokenDiskCase{size, fault, 0, noticed, change, 1},
						brokenDiskCase{size, fault, 1, noticed, change, 0})
				}
				cases = append(cases, brokenDiskCase{size, fault, 1, noticed, changeStop, 2})
			}
		}
	}
	runBrokenDiskCases(t, cases...)
}

func TestStopBesideABrokenDisk(t *testing.T) {
	t.Parallel()
	for _, fault := range []diskFault{diskFails, diskStalls, nextBootFails} {
		runBrokenDiskCases(t, brokenDiskCase{size: 3, fault: fault, broken: 1, change: changeStop, subject: 2})
	}
}

// With these timeouts, the leader needs longer than leaveTimeout just to notice the stall.
func TestStopWaitOutlastsAStalledLeader(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSiteWith(t, 3, raftstore.Timeouts{Scale: 4}, testStopWait)
		nodes := s.leaderFirst()
		s.breakDisk(nodes[0], diskStalls)
		if took := s.stopAtOnce(nodes[1]); took <= leaveTimeout || took >= testStopWait {
			t.Errorf("the stop took %v, want between %v and %v", took, leaveTimeout, testStopWait)
		}
		s.expectService(s.key, 1)
	})
}

// A node that stops too soon keeps its vote. The others are a quorum again when the stall ends.
func TestStopWithoutAWaitNeedsTheStalledLeaderBack(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSiteWith(t, 3, raftstore.Timeouts{Scale: 4}, 0)
		nodes := s.leaderFirst()
		s.breakDisk(nodes[0], diskStalls)
		s.stopAtOnce(nodes[1])
		time.Sleep(time.Minute)
		if got := countVoters(nodes[2]); got != 3 {
			t.Errorf("got %d voters, want 3", got)
		}
		s.disks[nodes[0].ServerID()].repair()
		s.expectKey()
	})
}

// Four voters with a failed store would not survive a crash, but three healthy ones do.
func TestFailedStoreGivesUpItsVote(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSite(t, 4)
		nodes := s.leaderFirst()
		s.breakDisk(nodes[1], diskFails)
		s.writeEntry()
		time.Sleep(time.Second)
		s.crash(nodes[0])
		s.expectService(s.key, 3)
	})
}

// A stall can end, so the node loses its vote only when another one stops, and gets it back afterwards.
func TestStalledDiskKeepsItsVoteUntilAnotherStops(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSite(t, 3)
		nodes := s.leaderFirst()
		s.breakDisk(nodes[1], diskStalls)
		s.writeEntry()
		time.Sleep(leaveTimeout)
		s.expectService(s.key, 3)
		s.stopAtOnce(nodes[2])
		s.expectService(s.key, 1)
		s.disks[nodes[1].ServerID()].repair()
		waitUntil(t, "the node votes again", func() bool { return countVoters(nodes[0]) == 2 })
	})
}

// Each node whose disk stalls keeps its vote, until the stop of a third node needs it.
func TestStopBesideTwoStalledDisksOfFive(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSite(t, 5)
		nodes := s.leaderFirst()
		s.breakDisk(nodes[1], diskStalls)
		s.breakDisk(nodes[2], diskStalls)
		s.stopAtOnce(nodes[0])
		s.expectService(s.key, 3)
	})
}

// Otherwise the leader's host could cut a healthy voter off, and take its vote at the next stop.
func TestWitnessConfirmsOnlyABrokenDisk(t *testing.T) {
	t.Parallel()
	for _, fault := range []diskFault{diskFails, diskStalls} {
		inFakeTime(t, func(t *testing.T) {
			s := newDiskSite(t, 3)
			nodes := s.leaderFirst()
			subject, witness := nodes[1], nodes[2]
			if err := witness.demotions.witnessSilence(t.Context(), subject.ServerID()); !errors.Is(err, errMayBeRunning) {
				t.Errorf("a healthy voter: got %v, want %v", err, errMayBeRunning)
			}
			s.breakDisk(subject, fault)
			s.writeEntry()
			time.Sleep(2 * failureNoticeTime)
			if err := witness.demotions.witnessSilence(t.Context(), subject.ServerID()); err != nil {
				t.Errorf("a voter whose disk %s: %v", fault, err)
			}
		})
	}
}

func TestFailedStoreKeepsItsVoteWithoutTheSetting(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newDiskSite(t, 3)
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.LeaveOnStop{Enabled: false})
		s.breakDisk(s.leaderFirst()[1], diskFails)
		s.writeEntry()
		time.Sleep(leaveTimeout)
		s.expectService(s.key, 3)
	})
}
