package raftstore

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// silencedCluster is a cluster whose leader is alive, but whose messages no longer arrive.
type silencedCluster struct {
	leader, voter, candidate *testNode
	term                     uint64
}

// clusterLoad describes a cluster before its leader falls silent.
type clusterLoad struct {
	scale          uint8
	latency        time.Duration // of each request
	candidateOnly  bool          // the latency applies only to the follower that will campaign
	onlyLast       bool          // the latency applies only to the last heartbeat
	idle, readLoop bool
}

func silenceLeaderUnder(t *testing.T, load clusterLoad) silencedCluster {
	net := newTestNet()
	for _, name := range []string{"a", "b", "c"} {
		net.timeouts[name] = Timeouts{Scale: load.scale}
	}
	nodes := net.startCluster(t, "a", "b", "c")
	s := silencedCluster{leader: nodes[0], voter: nodes[1], candidate: nodes[2], term: nodes[0].Term()}

	var slow, silent atomic.Bool
	slow.Store(!load.onlyLast)
	net.dropRequests(func(from, to ServerID, _ []byte) bool {
		isLost := silent.Load() // also the followers' own campaigns, so that only its lease can end the leader
		if !isLost && slow.Load() && (!load.candidateOnly || to == s.candidate.id) {
			time.Sleep(load.latency)
		}
		return isLost
	})
	t.Cleanup(func() {
		net.dropRequests(nil)
		time.Sleep(time.Second) // for the requests that are under way
	})

	ctx, stopReads := context.WithCancel(t.Context())
	defer stopReads()
	if load.readLoop { // each read triggers a heartbeat, so the followers see no long gaps
		go func() {
			for s.leader.SafeRead(ctx) == nil {
			}
		}()
	}
	time.Sleep(time.Second)
	if load.idle {
		time.Sleep(2 * idleAfter)
	}
	if load.onlyLast {
		slow.Store(true)
		time.Sleep(s.leader.cfg.Timeouts.Heartbeat / 5) // the longest pause between heartbeats
	}
	silent.Store(true)
	time.Sleep(load.latency)
	synctest.Wait()
	return s
}

// votesEarly asks for a pre-vote at the first instant at which raft could notice the silence, before its timer fires.
func (s silencedCluster) votesEarly(t *testing.T) bool {
	time.Sleep(time.Until(s.voter.raft.LastContact().Add(s.voter.cfg.Timeouts.Heartbeat)))
	return s.grantsPreVote(t)
}

func (s silencedCluster) grantsPreVote(t *testing.T) bool {
	request := wireVote{Header: s.candidate.trans.ownHeader(), Term: s.term + 1, LastIndex: 1000, LastTerm: s.term}
	reply, err := s.voter.trans.handleVote(s.candidate.id, framePreVote, mustMarshal(t, &request))
	if err != nil {
		t.Fatalf("ask for a pre-vote: %v", err)
	}
	return reply.OK
}

// An early vote replaces only a leader that has stepped down by itself.
func TestFollowerVotesWhenThePlainLeaseEnds(t *testing.T) {
	for name, load := range map[string]clusterLoad{
		"no latency":               {},
		"low latency":              {latency: 15 * time.Millisecond},
		"low latency, many reads":  {latency: 15 * time.Millisecond, readLoop: true},
		"latency within the scale": {latency: 60 * time.Millisecond, scale: 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := silenceLeaderUnder(t, load)
				time.Sleep(time.Until(s.voter.raft.LastContact().Add(s.voter.cfg.Timeouts.Heartbeat - time.Millisecond)))
				if s.grantsPreVote(t) {
					t.Error("the follower votes before the heartbeat timeout")
				}
				if !s.votesEarly(t) {
					t.Error("the follower refuses its vote after the heartbeat timeout")
				}
				// The candidate's last contact can be later, and raft checks the lease at most every 10 ms.
				time.Sleep(time.Until(s.candidate.raft.LastContact().Add(s.voter.cfg.Timeouts.Heartbeat)))
				time.Sleep(20 * time.Millisecond)
				if s.leader.stillLeads(s.term) {
					t.Error("the leader has outlived the votes of both followers, so they could have replaced it needlessly")
				}
			})
		})
	}
}

// A leader that may outlive a silence loses no vote before raft's own timeout.
func TestSlowLeaderIsNotOverdue(t *testing.T) {
	for name, load := range map[string]clusterLoad{
		"slightly slow":             {latency: 25 * time.Millisecond},
		"overloaded":                {latency: 150 * time.Millisecond},
		"slow, many reads":          {latency: 60 * time.Millisecond, readLoop: true},
		"slow only to one peer":     {latency: 150 * time.Millisecond, candidateOnly: true},
		"slow only at the end":      {latency: 150 * time.Millisecond, onlyLast: true},
		"slow despite the scale":    {latency: 150 * time.Millisecond, scale: 4},
		"idle, skipping heartbeats": {idle: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if silenceLeaderUnder(t, load).votesEarly(t) {
					t.Error("the follower votes before raft has timed out")
				}
			})
		})
	}
}

// Leaders of earlier releases mark no heartbeat, and a former leader's mark says nothing about its successor.
func TestLeaderWithoutAMarkIsNotOverdue(t *testing.T) {
	for name, change := range map[string]func(*raft.AppendEntriesRequest){
		"an earlier release": func(*raft.AppendEntriesRequest) {},
		"an earlier term": func(heartbeat *raft.AppendEntriesRequest) {
			heartbeat.Term--
			heartbeat.PrevLogTerm = plainLeaseMark
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := silenceLeaderUnder(t, clusterLoad{})
				heartbeat := &raft.AppendEntriesRequest{RPCHeader: s.leader.trans.rpcHeader(), Term: s.term}
				change(heartbeat)
				if _, err := s.voter.trans.appendEntries(heartbeat); err != nil {
					t.Fatalf("send a heartbeat: %v", err)
				}
				if s.votesEarly(t) {
					t.Error("the follower votes before raft has timed out")
				}
			})
		})
	}
}
