package site

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/batch"
	"github.com/claviger/claviger/internal/pause"
)

// A host counts its own pulses, and not time. So a host that was cut off does not take the others for gone when it is back.
const (
	MissedGone    = 4  // pulses without a sign of life, after which others take over a host's work
	MissedExpired = 24 // and after which they forget the host

	probeEvery = time.Second // of a host that has not answered, or keeps a request for long

	committerOf     = "commits" // what the hash for the committer is about
	committerPulses = 3         // for which a committer is passed over after a failure
	committerTries  = 2         // that a host passes over before it takes the fault for its own
)

// reach is what this process has found when it last asked a member.
type reach int

const (
	answers  reach = iota
	declines       // it is about to end, or does not reach the database
	isSilent       // it gave no answer
)

// member is another process of the site. members.mu guards the fields from beat on.
type member struct {
	id        processID
	address   string
	questions batch.Group[question, verdict]
	heard     *[numbersKept]uint64 // see member.repeats

	beat     uint64
	missed   int // pulses of this process without a sign of life of the member
	passed   int // pulses for which the member is not the committer
	reach    reach
	owns     bool // see memberRecord.Owns
	replaced bool // see memberRecord.Replaced
}

// members is the other processes of the site, as this one knows them.
type members struct {
	self  processID
	peers *peers
	log   *slog.Logger

	ctx     context.Context // ends with stop
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu   sync.Mutex
	list map[processID]*member
}

func newMembers(self processID, p *peers, log *slog.Logger) *members {
	ms := &members{self: self, peers: p, log: log, list: map[processID]*member{}}
	ms.ctx, ms.cancel = context.WithCancel(context.Background())
	return ms
}

// background runs f until stop.
func (ms *members) background(f func(context.Context)) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.ctx.Err() == nil {
		ms.running.Go(func() { f(ms.ctx) })
	}
}

func (ms *members) stop() {
	ms.mu.Lock()
	ms.cancel()
	ms.mu.Unlock()
	ms.running.Wait()
}

func (ms *members) get(id processID) *member {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.list[id]
}

// update takes over the list of hosts. It reports whether the live hosts have changed, and whether one has left.
func (ms *members) update(hosts map[processID]memberRecord, pulsed bool) (changed, left bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for id := range ms.list {
		if _, ok := hosts[id]; !ok {
			delete(ms.list, id)
			left = true
		}
	}
	for id, r := range hosts {
		m := ms.list[id]
		if m != nil && pulsed {
			m.passed = max(0, m.passed-1)
		}
		switch {
		case id == ms.self:
		case m == nil || m.address != r.Address:
			m = &member{id: id, address: r.Address, beat: r.Beat, owns: r.Owns}
			m.questions.Most, m.questions.Width = mostQuestions, requestsAtOnce
			m.questions.Do = func(ctx context.Context, asks []question) ([]verdict, error) { return ms.peers.ask(ctx, m, asks) }
			ms.list[id], changed = m, true
		case m.beat != r.Beat:
			changed = changed || m.missed >= MissedGone
			m.beat, m.missed, m.owns = r.Beat, 0, m.owns || r.Owns // an old host that ends sessions drops the field until the next pulse
		case pulsed:
			m.missed++
			left = left || m.missed == MissedGone
		}
		if m != nil && m.replaced != r.Replaced {
			m.replaced, changed = r.Replaced, true
		}
	}
	return changed || left, left
}

// expired reports whether a process has had the same beat for so long that it is forgotten.
func (ms *members) expired(id processID, beat uint64) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := ms.list[id]
	return m != nil && m.beat == beat && m.missed >= MissedExpired
}

func (ms *members) alive(id []byte) bool {
	if len(id) != len(processID{}) {
		return false
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	m := ms.list[processID(id)]
	return processID(id) == ms.self || (m != nil && m.missed < MissedGone)
}

func anyMember(*member) bool         { return true }
func notReplaced(m *member) bool     { return !m.replaced }
func answeringMember(m *member) bool { return m.reach == answers }
func possibleOwner(m *member) bool   { return m.reach == answers && m.owns }

// first returns the live member that fits and has the highest hash for a subject. It returns nil if this process is ahead of all, or if none
// fits. When a host comes or goes, only its share of the subjects changes hands.
func (ms *members) first(subject []byte, withSelf bool, fits func(*member) bool) (best *member) {
	rank := func(id processID) []byte {
		hash := sha256.Sum256(append(id[:], subject...))
		return append(hash[:8], id[:]...)
	}
	var highest []byte
	if withSelf {
		highest = rank(ms.self)
	}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for id, m := range ms.list {
		if m.missed >= MissedGone || !fits(m) {
			continue
		}
		if r := rank(id); bytes.Compare(r, highest) > 0 {
			best, highest = m, r
		}
	}
	return best
}

// silent reports whether a member has not answered its last question.
func (ms *members) silent(m *member) bool {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return m.reach == isSilent
}

// probe asks a member for a session, and notes how it answers. The member learns of this process in that way.
func (ms *members) probe(ctx context.Context, m *member) (verdict, reach) {
	got, err := m.questions.Call(ctx, question{Do: askSession, By: ms.self})
	switch {
	case ctx.Err() != nil: // says nothing about the member
		return verdict{}, declines
	case err != nil:
		ms.note(m, isSilent, err)
		return verdict{}, isSilent
	case got[0].Code != "":
		ms.note(m, declines, got[0].refusal())
		return verdict{}, declines
	}
	ms.note(m, answers, nil)
	return got[0], answers
}

// note records how a member has answered. One that does not answer gets no requests, until a probe finds it back.
func (ms *members) note(m *member, now reach, why error) {
	ms.mu.Lock()
	before := m.reach
	m.reach = now
	ms.mu.Unlock()
	if now == isSilent && before != isSilent {
		ms.log.Warn("another function host is unreachable: other hosts now serve its projects, and calls that use its sessions are refused", "address", m.address, "error", why)
	}
	if before != answers || now == answers {
		return
	}
	ms.background(func(ctx context.Context) {
		for pause.For(ctx, probeEvery) == nil && ms.get(m.id) == m {
			if _, now := ms.probe(ctx, m); now == answers {
				return
			}
		}
	})
}

// greet tells all members of this process. Otherwise they would go on serving its projects until their next pulse.
func (ms *members) greet() {
	ms.mu.Lock()
	all := slices.Collect(maps.Values(ms.list))
	ms.mu.Unlock()
	for _, m := range all {
		ms.background(func(ctx context.Context) { _, _ = m.questions.Call(ctx, question{Do: askSession, By: ms.self}) })
	}
}

// errNoCommits says that a process is of release 0.5.0, or has no registers.
var errNoCommits = errors.New("functions: this host does not commit for other hosts")

// committer returns the way to the process that makes the commits of all hosts, or nil if this one makes its own. Hosts need not agree on it.
func (ms *members) committer() persist.Courier {
	failed := 0
	m := ms.first([]byte(committerOf), true, func(m *member) bool {
		if m.passed > 0 {
			failed++
		}
		return m.passed == 0 && m.reach == answers
	})
	if m == nil || failed >= committerTries {
		return nil
	}
	return func(ctx context.Context, message []byte) ([]byte, error) {
		reply, err := ms.peers.exchange(ctx, m, peerRequest{Commits: message})
		if err == nil && len(reply.Commits) == 0 {
			err = errNoCommits
		}
		if err != nil && ctx.Err() == nil {
			ms.mu.Lock()
			defer ms.mu.Unlock()
			if m.passed == 0 && !errors.Is(err, errNoCommits) {
				ms.log.Info("the function host that coordinates commits did not respond; using the next host temporarily", "address", m.address, "error", err)
			}
			m.passed = committerPulses
		}
		return reply.Commits, err
	}
}

func (ms *members) status() (list []status.PeerStatus) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, m := range ms.list {
		s := status.PeerStatus{Address: m.address, Gone: m.missed >= MissedGone}
		if m.missed > 1 { // one is the time between two pulses
			s.Silent = m.missed * int(Pulse/time.Second)
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b status.PeerStatus) int {
		return cmp.Or(strings.Compare(a.Address, b.Address), a.Silent-b.Silent)
	})
	return list[:min(len(list), status.MostStatus)]
}
