package workload

import (
	"log/slog"
	"time"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// Standing is what a process knows at one moment. It never changes. Before the first question, it is zero.
type Standing struct {
	// AskedAt is when the last question began. Its end says nothing, because the host can delay a reply.
	AskedAt time.Time
	// Err says why that question has failed.
	Err error
	// FailingSince is the start of the first question in a row that got neither an answer nor a verdict. Otherwise it is zero.
	FailingSince time.Time
	// Verdict is the refusal of this build. It lasts until the cluster allows the build again, also through an outage.
	Verdict error

	// AnsweredAt is the start of the last question that the cluster has answered. Policy is from that answer.
	AnsweredAt time.Time
	Policy

	// Changes has the tags of the last poll, which began at PolledAt. They are empty after a failure.
	Changes  api.Changes
	PolledAt time.Time
}

// Policy is what an answer says about the policy.
type Policy struct {
	Epoch uint64
	Live  api.LiveVersions
	// Unconfirmed means that a restore may have lost changes. The hold of a single name can be confirmed earlier.
	Unconfirmed bool
}

// OldestEnabled returns the oldest key version that the cluster releases.
func (p *Policy) OldestEnabled() uint64 { return workloadkeys.SpanOf(p.Live).OldestEnabled() }

// IsClosed reports whether the last question has found the policy closed after a restore.
func (s *Standing) IsClosed() bool { return refusal.RepairOf(s.Err) == refusal.Reopening }

// answer is the result of one question.
type answer struct {
	askedAt    time.Time
	reply      api.HoldReply
	err        error
	awaitsHint bool // err will be published again with a remedy, and is logged then
}

// with returns the standing after a question.
func (s Standing) with(a answer) *Standing {
	s.AskedAt = a.askedAt
	s.Err = a.err
	switch {
	case a.err == nil:
		s.FailingSince = time.Time{}
		s.Verdict = nil
		s.AnsweredAt = a.askedAt
		s.Policy = Policy{Epoch: a.reply.Epoch, Live: a.reply.Live, Unconfirmed: a.reply.Unconfirmed}
	case refusal.KindOf(a.err).IsVerdict():
		s.FailingSince = time.Time{}
		s.Verdict = a.err
	case s.FailingSince.IsZero():
		s.FailingSince = a.askedAt
	}

	if a.err != nil {
		s.Changes = api.Changes{}
	} else if a.reply.Changes != (api.Changes{}) {
		s.Changes = a.reply.Changes
		s.PolledAt = a.askedAt
	}
	return &s
}

// condition summarizes a standing for the log.
type condition int

const (
	allowed condition = iota
	away
	denied
	awaitsRepair
)

// condition also returns the reason, unless the build is allowed.
func (s *Standing) condition() (condition, error) {
	switch {
	case s.Verdict != nil:
		return denied, s.Verdict
	case s.IsClosed():
		return awaitsRepair, s.Err
	case s.Err != nil:
		return away, s.Err
	case s.Unconfirmed:
		return awaitsRepair, workloadkeys.ErrUnconfirmed
	}
	return allowed, nil
}

func logChange(log *slog.Logger, before, after *Standing) {
	was, _ := before.condition()
	now, reason := after.condition()
	switch {
	case now == was:
	case now == away:
		log.Warn("claviger: the cluster is unavailable, so only the keys in memory can be used", "reason", reason)
	case now == denied:
		log.Error("claviger: the cluster refuses this build", "reason", reason)
	case now == awaitsRepair:
		log.Warn("claviger: the policy awaits its repair after a restore", "reason", reason)
	case was == away:
		log.Info("claviger: the cluster is available again")
	case was == denied:
		log.Info("claviger: the cluster allows this build again")
	case was == awaitsRepair:
		log.Info("claviger: the policy was repaired")
	}

	hasOtherVersions := before.Live.Counter != after.Live.Counter || before.OldestEnabled() != after.OldestEnabled()
	if hasOtherVersions && !before.AnsweredAt.IsZero() {
		log.Info("claviger: the key versions have changed", "newest", after.Live.Counter, "oldest", after.OldestEnabled())
	}
}
