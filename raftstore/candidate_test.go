package raftstore

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// dialsOf has a dialer for each reachable peer.
type dialsOf map[ServerID]Dialer

func (d dialsOf) Dial(ctx context.Context, id ServerID, addr string) (net.Conn, error) {
	if to := d[id]; to != nil {
		return to.Dial(ctx, id, addr)
	}
	return nil, errors.New("unreachable")
}

// startCandidateWithHeldPreVote starts a victim in a configuration of three, and waits until it campaigns. It reaches only one
// peer, whose pre-vote is delayed until release is closed. That peer then grants its vote too.
func startCandidateWithHeldPreVote(t *testing.T) (p *fakeLeader, release chan struct{}) {
	release = make(chan struct{})
	follower := newLiarDialer(func(ft frameType) (frameType, []byte) {
		if ft == framePreVote {
			<-release
		}
		return frameReply, mustMarshal(t, &wireReply{Term: 4, OK: ft == frameVote || ft == framePreVote})
	})
	p = &fakeLeader{t: t, leaderID: ServerID{7}}
	p.n = &testNode{id: ServerID{1}, addr: "v:1", machine: &listMachine{}, key: testKey(t)}
	var err error
	// The long election timeout simulates a host that has paused the victim's timer.
	p.n.Store, err = Open(Config{ID: p.n.id, Address: p.n.addr, ClusterID: [32]byte{1}, Epoch: 1, Machine: p.n.machine,
		Dialer: dialsOf{ServerID{8}: follower}, Archive: &memArchive{}, ArchiveKey: p.n.key, Logger: testLogger(),
		Timeouts: Timeouts{Heartbeat: time.Minute, Election: time.Hour, RPC: time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.n.Shutdown() })
	p.conf = p.encodeVoters(8)
	if rep := p.sendAppend(wireAppend{Term: 3, Entries: []wireEntry{{Index: 1, Term: 1, Type: uint8(raft.LogConfiguration), Data: p.conf}}}); !rep.OK {
		t.Fatal("the configuration was refused")
	}
	faulttest.Within(t, time.Hour, "a candidate", func() bool { return p.n.raft.State() == raft.Candidate })
	synctest.Wait()
	return p, release
}

// encodeVoters encodes a configuration in which the victim, the leader and others are voters.
func (p *fakeLeader) encodeVoters(others ...byte) []byte {
	c := raft.Configuration{Servers: []raft.Server{{ID: p.n.id.raftID(), Address: raftAddress(p.n.id, p.n.addr)}}}
	for _, id := range append([]byte{7}, others...) {
		c.Servers = append(c.Servers, raft.Server{ID: ServerID{id}.raftID(), Address: raftAddress(ServerID{id}, "boss:1")})
	}
	return raft.EncodeConfiguration(c)
}

// expectNoMinorityLeader releases the delayed pre-vote. It fails the test if the victim then leads with two votes although its
// configuration has five voters.
func (p *fakeLeader) expectNoMinorityLeader(release chan struct{}) {
	p.t.Helper()
	close(release)
	synctest.Wait()
	voters := len(p.n.latestConfiguration().Servers)
	if p.n.raft.State() == raft.Leader && voters > 3 {
		p.t.Fatalf("it leads term %d, elected by 2 of %d", p.n.Term(), voters)
	}
}

// The attack: while a candidate's pre-vote is delayed, its leader grows the cluster from three voters to five and sends it a
// snapshot. The library stays a candidate with the old quorum, so two of five votes elect it. It would then overwrite what the
// other three commit.
func TestSnapshotChangesNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, release := startCandidateWithHeldPreVote(t)
		p.conf = p.encodeVoters(8, 9, 10)
		if rep := p.sendSnapshot(3, 20, 3, "a"); !rep.OK {
			t.Fatal("the snapshot was refused")
		}
		p.expectNoMinorityLeader(release)
	})
}

// The same attack with entries: TimeoutNow reaches a server that has just begun to campaign. The library then accepts entries
// while it remains a candidate.
func TestEntriesChangeNoElection(t *testing.T) {
	for name, entries := range map[string]func(p *fakeLeader) []wireEntry{
		"appended": func(p *fakeLeader) []wireEntry {
			return append(makeCommands(2, 3, "a"), wireEntry{Index: 3, Term: 3, Type: uint8(raft.LogConfiguration), Data: p.encodeVoters(8, 9, 10)})
		},
		"in the place of others": func(p *fakeLeader) []wireEntry {
			return []wireEntry{{Index: 1, Term: 3, Type: uint8(raft.LogConfiguration), Data: p.encodeVoters(8, 9, 10)}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, release := startCandidateWithHeldPreVote(t)
				// The transport accepted this request just before the timer fired, when leaderID was still the known leader.
				if _, err := p.n.trans.dispatchToRaft(&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}}, nil); err != nil {
					t.Fatal(err)
				}
				list := entries(p)
				w := wireAppend{Term: 3, PrevIndex: list[0].Index - 1, PrevTerm: min(list[0].Index-1, 1), Entries: list}
				if rep := p.sendAppend(w); rep.OK {
					t.Error("a candidate took entries")
				}
				p.expectNoMinorityLeader(release)
				if last, _ := p.n.logs.LastIndex(); p.n.raft.State() != raft.Leader && last != p.n.raft.LastIndex() {
					t.Errorf("the log ends at %d, and raft believes at %d", last, p.n.raft.LastIndex())
				}
			})
		})
	}
}
