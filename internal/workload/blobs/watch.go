package blobs

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/refusal"
)

// This file asks the cluster about the policy, and logs what has changed.

// askAboutHold reads the hold of the program's blobs. The cluster answers only a build that it allows.
func (r *Ring) askAboutHold(ctx context.Context) answer {
	a := answer{askedAt: time.Now()}
	a.name, a.err = r.cfg.Keys.NameAndRefresh(ctx, r.cfg.Name)
	if a.err == nil {
		hold := a.name.View()
		a.epoch = hold.Epoch
		a.live = hold.Live
		a.unconfirmed = hold.Unconfirmed
		a.hasReadHold = true
		a.oldestHeld = hold.Version.Counter
	}
	return a
}

// poll asks the same as askAboutHold, in the form that costs the cluster least. A node may delay it.
func (r *Ring) poll(ctx context.Context) answer {
	a := answer{askedAt: time.Now()}
	reply, err := r.cfg.Keys.Poll(ctx)
	if err != nil {
		a.err = err
		return a
	}
	if reply.Unconfirmed { // the program's own hold may be confirmed before the rest of the policy
		return r.askAboutHold(ctx)
	}
	a.epoch = reply.Epoch
	a.live = reply.Live
	return a
}

// askUnlessAskedSince returns a state whose question began at notBefore or later. Concurrent callers share one question. A question
// that fails is a state too, so the error only says that the caller has given up.
func (r *Ring) askUnlessAskedSince(ctx context.Context, notBefore time.Time, ask func(context.Context) answer) (*state, error) {
	if s := r.state.Load(); !s.askedAt.Before(notBefore) {
		return s, nil
	}
	r.startWatcher()
	return runInTurn(ctx, r, r.asking, func(ctx context.Context) (*state, error) {
		if s := r.state.Load(); !s.askedAt.Before(notBefore) {
			return s, nil
		}
		a := ask(ctx)
		if refusal.KindOf(a.err).IsVerdict() {
			a.err = r.cfg.AddHint(ctx, a.err)
		}
		return r.noteAnswer(a), nil
	})
}

// stateSince is like askUnlessAskedSince, but asks again while its questions time out.
func (r *Ring) stateSince(ctx context.Context, notBefore time.Time) (*state, error) {
	for {
		s, err := r.askUnlessAskedSince(ctx, notBefore, r.askAboutHold)
		if err != nil || !errors.Is(s.err, ErrNoAnswer) {
			return s, err
		}
		notBefore = justAfter(s.askedAt)
	}
}

// recentState returns a state that was at most VersionLease old at the time of a call. Bad news must be newer than the call, so that a
// program works as soon as the approvers have acted, unless too many calls have failed already.
func (r *Ring) recentState(ctx context.Context, called time.Time) (*state, error) {
	s := r.state.Load()
	isBadNews := s.err != nil || s.unconfirmed
	if isBadNews && r.rechecks.take() {
		return r.stateSince(ctx, justAfter(called))
	}
	return r.stateSince(ctx, justAfter(called.Add(-VersionLease)))
}

// justAfter returns the first instant after t. With a coarse clock, a question from before a call can have the call's own time.
func justAfter(t time.Time) time.Time { return t.Add(time.Nanosecond) }

// CheckRefusal asks at once whether this build is still allowed, if err is a refusal. The refusal itself does not answer that, because
// a policy can also refuse a single key. CheckRefusal returns the verdict against the build if there is one, and otherwise err.
func (r *Ring) CheckRefusal(ctx context.Context, err error) error {
	if !refusal.KindOf(err).IsVerdict() {
		return err
	}
	s := r.state.Load()
	if s.verdict == nil {
		s, _ = r.askUnlessAskedSince(ctx, justAfter(time.Now()), r.askAboutHold)
	}
	if s != nil && s.verdict != nil {
		return s.verdict
	}
	return err
}

// watch keeps the state up to date while the program makes no calls, until the Ring is closed.
func (r *Ring) watch() {
	r.spawn(r.renewKeys)
	var prefetched uint64
	for pause.For(r.lifetime, pollInterval-time.Since(r.state.Load().askedAt)) == nil {
		_, _ = r.askUnlessAskedSince(r.lifetime, justAfter(time.Now().Add(-pollInterval)), r.poll)
		r.prefetchNewVersion(&prefetched)
	}
}

// noteAnswer updates the state, and logs the change. Its calls do not overlap.
func (r *Ring) noteAnswer(a answer) *state {
	if a.err == nil {
		r.lastFailure.Store(nil)
	}
	isOffline := false
	before, after := r.update(func(s *state) {
		s.apply(a)
		isOffline = len(s.keys) > 0 && time.Since(s.answeredAt) >= r.cfg.Offline
		if isOffline {
			s.dropKeys(everyKey)
		}
	})
	if r.lifetime.Err() != nil {
		return after
	}
	r.logCondition(before, after)
	r.logVersions(before, after)
	if isOffline {
		r.cfg.Log.Error("claviger: the cluster has not answered for too long, so unsealing has stopped too", "limit", r.cfg.Offline)
	}
	return after
}

func (r *Ring) logCondition(before, after *state) {
	was, _ := before.condition()
	now, reason := after.condition()
	switch {
	case now == was:
	case r.cfg.OwnerLogsOutages && now != unconfirmed && (was != unconfirmed || now != ready):
	case now == away:
		r.cfg.Log.Warn("claviger: the cluster is unavailable, so only the keys in memory can be used", "reason", reason)
	case now == denied:
		r.cfg.Log.Error("claviger: the cluster refuses this build, so it has dropped its keys", "reason", reason)
	case now == unconfirmed:
		r.cfg.Log.Warn("claviger: the policy awaits its repair after a restore", "reason", reason)
	case was == away:
		r.cfg.Log.Info("claviger: the cluster is available again")
	case was == denied:
		r.cfg.Log.Info("claviger: the cluster allows this build again")
	case was == unconfirmed:
		r.cfg.Log.Info("claviger: the policy was repaired")
	}
}

func (r *Ring) logVersions(before, after *state) {
	isFirstAnswer := before.epoch == 0
	if !isFirstAnswer && (before.live.Counter != after.live.Counter || before.oldestEnabled() != after.oldestEnabled()) {
		r.cfg.Log.Info("claviger: the key versions have changed", "newest", after.live.Counter, "oldest", after.oldestEnabled())
	}
}
