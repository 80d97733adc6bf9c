// Package workload keeps a process informed of its standing with the cluster: whether the cluster answers, whether it still allows
// this build, and which key versions are live. Programs, apps, the agent and function hosts each have one Session for that.
//
// DESIGN.md has the rules, and says what the packages below this one do.
package workload

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const (
	// PollInterval is the time between two polls. Together with a node's delay, it lets a revocation arrive within 5 seconds.
	PollInterval = 4850 * time.Millisecond
	// Lease is how long an answer counts as recent, from the start of its question.
	Lease = time.Second

	closedPause = 200 * time.Millisecond // between the starts of two questions about a closed policy
)

// Cluster answers the questions about one constraint, but only to a build that it allows. *workloadkeys.Keys implements it.
type Cluster interface {
	// Poll is the question that costs the cluster least. A node may delay it.
	Poll(context.Context) (api.HoldReply, error)
	// Ask is the question for a caller that waits.
	Ask(context.Context) (api.HoldReply, error)
	// Epoch returns the highest epoch that any request of this process has met.
	Epoch() uint64
	// Governed reports whether the keys belong to a policy, so that they can be rotated.
	Governed() bool
}

// PollFunc is a Cluster that has only one form of the question.
type PollFunc func(context.Context) (api.HoldReply, error)

func (f PollFunc) Poll(ctx context.Context) (api.HoldReply, error) { return f(ctx) }
func (f PollFunc) Ask(ctx context.Context) (api.HoldReply, error)  { return f(ctx) }
func (PollFunc) Epoch() uint64                                     { return 0 }
func (PollFunc) Governed() bool                                    { return true }

// Config describes a Session. Only Cluster is required.
type Config struct {
	Cluster Cluster
	// Log gets one line for each change of the standing.
	Log *slog.Logger
	// AddHint adds a remedy to the cluster's refusal of this build.
	AddHint func(context.Context, error) error
	// SealOffline is how long after the cluster's last answer ForWriting still accepts that answer.
	SealOffline time.Duration
}

// Session asks the cluster on behalf of all parts of a process that use one constraint. It is safe for concurrent use.
type Session struct {
	cfg      Config
	standing atomic.Pointer[Standing]

	mu        sync.Mutex // serializes changes of the standing, and guards the next two fields
	observers map[*func(*Standing)]bool
	logged    *Standing // the last one that the log describes

	asking       *Queue
	startPolling sync.Once
	rechecks     Allowance             // of questions that only confirm bad news
	lastFailure  atomic.Pointer[error] // of an attempt at one node, since the last answer
}

// NewSession sends no request. The caller closes the Session.
func NewSession(cfg Config) *Session {
	s := &Session{cfg: cfg, observers: map[*func(*Standing)]bool{}, logged: &Standing{}}
	s.standing.Store(s.logged)
	s.asking = s.NewQueue(client.ErrClosed)
	return s
}

// Close ends the polls and all questions.
func (s *Session) Close() { s.asking.Close() }

// Current returns the result of the last question. It takes no lock.
func (s *Session) Current() *Standing { return s.standing.Load() }

// Connect asks the first question, in a form that the caller chooses. It neither records nor logs a failure, which the caller explains.
func (s *Session) Connect(ctx context.Context, ask func(context.Context) (api.HoldReply, error)) error {
	a := answer{askedAt: time.Now()}
	a.reply, a.err = ask(ctx)
	if a.err == nil {
		s.publish(a)
	}
	return a.err
}

// StartPolling keeps the standing up to date until the Session is closed. Further calls do nothing.
func (s *Session) StartPolling() {
	s.startPolling.Do(func() { s.asking.Go(s.poll) })
}

func (s *Session) poll(ctx context.Context) {
	ticks := time.NewTicker(PollInterval)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		_, _ = InTurn(ctx, s.asking, func(ctx context.Context) (*Standing, error) { return s.question(ctx, s.cfg.Cluster.Poll), nil })
	}
}

// Since returns a standing whose question began after t. Concurrent callers share one question. A question that fails gives a
// standing too, so the error only says that the caller has given up.
func (s *Session) Since(ctx context.Context, t time.Time) (*Standing, error) {
	if now := s.Current(); now.AskedAt.After(t) {
		return now, nil
	}
	return InTurn(ctx, s.asking, func(ctx context.Context) (*Standing, error) {
		now := s.Current()
		if now.AskedAt.After(t) {
			return now, nil
		}
		if now.IsClosed() {
			_ = pause.For(ctx, closedPause-time.Since(now.AskedAt)) // the question notices the end
		}
		return s.question(ctx, s.cfg.Cluster.Ask), nil
	})
}

// AnswerSince is like Since, but asks again while the cluster is silent or the policy is closed.
func (s *Session) AnswerSince(ctx context.Context, t time.Time) (*Standing, error) {
	for {
		now, err := s.Since(ctx, t)
		if err != nil || !(errors.Is(now.Err, ErrNoAnswer) || now.IsClosed()) {
			return now, err
		}
		if now.IsClosed() && pause.For(ctx, Lease-time.Since(now.AskedAt)) != nil {
			return nil, s.gaveUp(ctx)
		}
		t = now.AskedAt
	}
}

// Recent is like AnswerSince, but does not rely on bad news from before the call. So a program works as soon as the approvers have
// acted, unless too many calls have failed already.
func (s *Session) Recent(ctx context.Context, t time.Time) (*Standing, error) {
	now := s.Current()
	isBadNews := now.Err != nil || now.Unconfirmed
	if isBadNews && s.rechecks.Take() {
		t = time.Now()
	}
	return s.AnswerSince(ctx, t)
}

// CheckRefusal asks at once whether this build is still allowed, if err is a refusal. The refusal itself does not answer that, because
// a policy can also refuse a single key. CheckRefusal returns the verdict against the build if there is one, and otherwise err.
func (s *Session) CheckRefusal(ctx context.Context, err error) error {
	if !refusal.KindOf(err).IsVerdict() {
		return err
	}
	now := s.Current()
	if now.Verdict == nil {
		now, _ = s.Since(ctx, time.Now())
	}
	if now != nil && now.Verdict != nil {
		return now.Verdict
	}
	return err
}

// question asks once, and publishes the result. It runs in the turn of s.asking.
func (s *Session) question(ctx context.Context, ask func(context.Context) (api.HoldReply, error)) *Standing {
	a := answer{askedAt: time.Now()}
	askCtx, cancel := EndIfClosed(ctx)
	defer cancel()
	a.reply, a.err = ask(askCtx)
	if cause := context.Cause(askCtx); a.err != nil && cause != nil && !errors.Is(a.err, cause) {
		a.err = fmt.Errorf("%w: %w", cause, a.err)
	}
	if refusal.KindOf(a.err).IsVerdict() && s.cfg.AddHint != nil {
		if s.Current().Verdict == nil { // the hint needs another request, which must not delay a revocation
			s.publish(answer{askedAt: a.askedAt, err: a.err, awaitsHint: true})
		}
		a.err = s.cfg.AddHint(ctx, a.err)
	}
	return s.publish(a)
}

// EndIfClosed returns a context that ends when a node says that the policy is closed. The client would repeat its request until the
// deadline.
func EndIfClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	observe := exchange.FailureObserver(ctx)
	ctx, cancel := context.WithCancelCause(ctx)
	return exchange.WithFailureObserver(ctx, func(err error) {
		observe(err)
		if refusal.RepairOf(err) == refusal.Reopening {
			cancel(err)
		}
	}), func() { cancel(nil) }
}

func (s *Session) publish(a answer) *Standing {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.Current()
	if a.askedAt.Before(before.AskedAt) { // a later question has overtaken that of Connect
		return before
	}
	if a.err == nil {
		s.lastFailure.Store(nil)
	}
	after := before.with(a)
	if s.cfg.Log != nil && s.asking.Err() == nil && !a.awaitsHint {
		logChange(s.cfg.Log, s.logged, after)
		s.logged = after
	}
	for observe := range s.observers {
		(*observe)(after)
	}
	s.standing.Store(after)
	return after
}

// Observe calls observe with the current standing, and with each later one before any caller gets it. So keys are gone by the time
// that a refusal is known. The calls do not overlap, and must not wait.
func (s *Session) Observe(observe func(*Standing)) (stop func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.observers[&observe] = true
	observe(s.Current())
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.observers, &observe)
	}
}

// Follow starts the polls. It calls react at once, and again after answers, until ctx ends. Unlike an observer, react may wait.
func (s *Session) Follow(ctx context.Context, react func()) {
	answered := make(chan struct{}, 1)
	stop := s.Observe(func(now *Standing) {
		if now.Err == nil && !now.AnsweredAt.IsZero() && len(answered) == 0 {
			answered <- struct{}{}
		}
	})
	defer stop()
	s.StartPolling()
	for {
		react()
		select {
		case <-ctx.Done():
			return
		case <-answered:
		}
	}
}
