package raftstore

import (
	"sync"
	"time"
)

// yieldPause is the number of election timeouts that must pass before a server yields to another candidate again. The pause is
// necessary because the other candidate may never win, for example if its timeouts are shorter than a round trip.
const yieldPause = 10

// yieldRound reports whether this server abandons the round of pre-votes that it began at the given time, in favour of a
// candidate with a lower id; see RequestPreVote. It does so for at most one round in each yieldPause.
func (t *transport) yieldRound(began time.Time) bool {
	// If the last yield came after this round began, it was for this same round, and the answer must stay the same.
	last := t.yieldedAt.Load()
	if last != nil && began.After(*last) && began.Sub(*last) < yieldPause*t.timeouts.Election {
		return false
	}
	t.yieldedAt.Store(new(time.Now()))
	return true
}

// maxRefusedPreVotes limits how many consecutive pre-votes this server refuses to a peer that campaigns too often. The limit is
// necessary because this server may be unable to win the election itself.
const maxRefusedPreVotes = 32

// preVoteRate measures how often a peer requests pre-votes. A peer with much shorter timeouts than this server, such as one that
// runs release 0.8.0, cannot stay leader in a cluster that spans regions. Yet each of its elections resets the timers of the
// servers that could stay leader. So this server refuses that peer's pre-votes for a while.
type preVoteRate struct {
	mu         sync.Mutex
	lastAsked  time.Time
	fastRounds int // requests from the first that came too soon until the next gap of a whole election timeout
}

// recordAndCheckTooFrequent records a pre-vote request, and reports whether the peer campaigns so often that the request should
// be refused. A request comes too soon if it follows the previous one within half of this server's election timeout. Requests
// that arrive almost together do not start the refusals, because they were queued during a pause. Once refusals have begun,
// every request counts towards their limit.
func (p *preVoteRate) recordAndCheckTooFrequent(now time.Time, election time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	gap := now.Sub(p.lastAsked)
	tooSoon := gap > election/10 && gap < election/2
	if gap >= election {
		p.fastRounds = 0
	} else if tooSoon || p.fastRounds > 0 {
		p.fastRounds++
	}
	p.lastAsked = now
	return p.fastRounds > 0 && p.fastRounds <= maxRefusedPreVotes
}

// lagsWithinTerm reports whether this server has entries of a term, but not yet the one at index. That is usual after a leader's crash,
// when the peer with that entry may be the only server that can win. So that peer gets its pre-vote however often it campaigns.
//
// A server that has missed the whole term makes no such exception. The peer may have led that term itself, too briefly to replicate,
// and this server would keep electing it without ever catching up.
func (s *Store) lagsWithinTerm(index, term uint64) bool {
	_, logHasTerm := s.logs.firstIndexOfTerm(term)
	hasTerm := logHasTerm || s.snaps.endsInTerm(term)
	return hasTerm && !s.hasLogUpTo(index, term)
}
