// Package renewal keeps the current certificate of an agent, for all doors.
//
// Each renewal has a new key. All deadlines are elapsed times, because the host sets the guest's wall clock. That clock only chooses between
// two certificates, or brings a renewal forward. A certificate serves until its end, also while the cluster is away. A refusal ends it at once.
package renewal

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

const (
	statusEvery = time.Second      // between two looks at the agent's status
	bundleEvery = 10 * time.Second // between two questions for the CAs, without a tag from the agent's poll
	firstRetry  = 250 * time.Millisecond
	lastRetry   = 30 * time.Second
)

// ErrNames says that the cluster lets the guest in, but refuses the DNS names of its policy.
var ErrNames = errors.New("the cluster refuses the names in the policy's certificates")

// Authority is the cluster's CA. A *client.Client is one.
type Authority interface {
	svid.Issuer
	Bundle(ctx context.Context) ([]*x509.Certificate, error)
}

// State is a certificate, or the reason why there is none.
type State struct {
	SVID    *svid.SVID
	Err     error
	Changed <-chan struct{} // closed when another State replaces this one
}

// Refused reports whether the cluster has refused the certificate. Any other error can pass without a person.
func (s State) Refused() bool {
	return errors.Is(s.Err, agent.ErrRefused) || errors.Is(s.Err, ErrNames)
}

// issued is a certificate with the time of its request. The lifetime counts from there, because the host can delay the answer.
type issued struct {
	*svid.SVID
	asked time.Time
}

// Source has the current certificate. The zero value asks the agent's client.
type Source struct {
	Authority Authority

	agent *agent.Agent
	// Only the goroutine of run uses these.
	due      time.Time           // of the next request
	retry    time.Duration       // the wait after the last failure
	lifetime time.Duration       // of the last certificate
	keep     time.Time           // until then the current certificate may stay in place of one that is not valid
	early    *issued             // the next certificate, while it is not valid yet
	bundle   []*x509.Certificate // the last answer to the question for the CAs
	tag      string              // of that answer

	mu      sync.Mutex
	state   State
	changed chan struct{}
	expiry  *time.Timer
}

// Open waits for the first certificate. Run renews it until its context ends. Doors open one after another, and each calls Open: only the
// first one gets a run that does the work.
func (s *Source) Open(ctx context.Context, a *agent.Agent) (run func(context.Context), err error) {
	if s.agent != nil {
		return func(context.Context) {}, nil
	}
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, errors.New("certificates belong to a policy, and the agent has none: start it with --policy POLICY:<id>")
	}
	if s.agent = a; s.Authority == nil {
		s.Authority = a.Client
	}
	for {
		err := s.renew(ctx)
		if err == nil {
			return s.run, nil
		}
		if (!errors.Is(err, agent.ErrAway) && !errors.Is(err, agent.ErrLimit)) || pause.For(ctx, time.Until(s.due)) != nil {
			return nil, fmt.Errorf("no certificate: %w", err)
		}
	}
}

// Current returns the State. It is safe for concurrent use after Open.
func (s *Source) Current() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

func (s *Source) run(ctx context.Context) {
	defer s.set(nil, errors.New("the agent has stopped"), time.Time{})
	for bundleDue := time.Now().Add(bundleEvery); pause.For(ctx, min(statusEvery, time.Until(s.due))) == nil; {
		if err := s.agent.Status(); errors.Is(err, agent.ErrRefused) {
			s.refuse(err)
			s.due = time.Now().Add(statusEvery) // the agent finds out when the cluster lets it in again
			continue
		}
		if time.Until(s.due) > 0 && agent.MustRead(s.tag, s.agent.Changes().Bundle, bundleDue) {
			s.checkBundle(ctx)
			bundleDue = time.Now().Add(bundleEvery)
		}
		if time.Until(s.due) <= 0 {
			_ = s.renew(ctx) // it logs, and sets the time of the next attempt
		}
	}
}

// checkBundle makes a renewal due when the cluster has other CAs. A recovery adds a CA, and can lose the one of the current certificate.
func (s *Source) checkBundle(ctx context.Context) {
	tag := s.agent.Changes().Bundle
	s.tag = ""
	var bundle []*x509.Certificate
	err := s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		bundle, err = s.Authority.Bundle(ctx)
		return err
	})
	if err != nil { // the agent reports an absent cluster
		return
	}
	differs := func(other []*x509.Certificate) bool {
		return !slices.EqualFunc(bundle, other, (*x509.Certificate).Equal)
	}
	// Nodes drop an old CA at different times. The same answer causes only one renewal, because renewals count against a quota.
	if held := s.Current().SVID; held != nil && differs(held.Bundle) && differs(s.bundle) {
		s.due, s.early = time.Now(), nil
	}
	s.bundle, s.tag = bundle, tag
}

// renew gets one certificate, and sets the time of the next attempt.
func (s *Source) renew(ctx context.Context) error {
	got, err := s.fetch(ctx)
	held := s.Current().SVID
	trusted := held != nil && validNow(held) // the guest's clock fits the cluster's
	if err == nil && trusted && !validNow(got.SVID) && time.Until(s.keep) > 0 {
		if wait := time.Until(got.Chain[0].NotBefore); wait > 0 {
			s.early, s.due = got, time.Now().Add(min(wait, time.Until(s.keep)))
			s.agent.Log.Warn("the new certificate is not valid yet, so the previous one remains in use; compare the clocks of the nodes", "for", wait.Round(time.Second))
			return nil
		}
		err = fmt.Errorf("%w: the new certificate has already expired; compare the clocks of the nodes", agent.ErrAway)
	}
	if err != nil {
		s.failed(ctx, err)
		return err
	}
	left := got.Lifetime
	if trusted && validNow(got.SVID) { // a node whose clock is behind gives less time
		left = max(min(left, got.Chain[0].NotAfter.Sub(got.asked)), left/20)
	}
	s.retry, s.lifetime, s.due, s.keep = 0, left, got.asked.Add(jitter(left/2)), got.asked.Add(left-left/10)
	s.set(got.SVID, nil, got.asked.Add(got.Lifetime))
	s.agent.Log.Info("new certificate", "id", got.ID(), "serial", got.Chain[0].SerialNumber.Text(16), "lifetime", got.Lifetime.Round(time.Second))
	return nil
}

// validNow reports whether a peer with the guest's wall clock accepts a certificate.
func validNow(s *svid.SVID) bool {
	return time.Until(s.Chain[0].NotBefore) <= 0 && time.Until(s.Chain[0].NotAfter) > 0
}

// fetch returns the certificate that has waited for its start, or asks for one.
func (s *Source) fetch(ctx context.Context) (*issued, error) {
	if got := s.early; got != nil {
		if s.early = nil; time.Since(got.asked) < got.Lifetime {
			return got, nil
		}
	}
	got := &issued{asked: time.Now()}
	err := s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		got.SVID, err = svid.Get(ctx, s.Authority, s.agent.Policy)
		if refusesNames(err) { // keys and secrets go on, so this is no ErrRefused
			return fmt.Errorf("%w: %w: %w", agent.ErrInvalid, ErrNames, err)
		}
		return err
	})
	if err == nil && time.Since(got.asked) >= got.Lifetime {
		err = fmt.Errorf("%w: the certificate expired before it arrived", agent.ErrAway)
	}
	return got, err
}

func refusesNames(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && slices.ContainsFunc(p.Failures, func(f api.Failure) bool { return f.Clause == "certificates.dns" })
}

func (s *Source) failed(ctx context.Context, err error) {
	longest := lastRetry
	if (State{Err: err}).Refused() {
		s.refuse(err)
	} else if s.Current().SVID != nil {
		longest = min(longest, s.lifetime/20) // ten attempts before the end
	}
	s.retry = max(firstRetry, min(2*s.retry, longest))
	s.due = time.Now().Add(jitter(s.retry))
	if ctx.Err() == nil {
		s.agent.Log.Warn("could not renew the certificate", "again_in", s.retry, "error", err)
	}
}

func (s *Source) refuse(why error) {
	if s.early = nil; !s.Current().Refused() {
		s.set(nil, why, time.Time{})
	}
}

// set replaces the State. A timer ends a certificate, because run may wait for the cluster at that time.
func (s *Source) set(next *svid.SVID, why error, end time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replace(next, why)
	if next == nil {
		return
	}
	s.expiry = time.AfterFunc(time.Until(end), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.state.SVID == next {
			s.replace(nil, fmt.Errorf("%w: the certificate has expired and could not be renewed", agent.ErrAway))
			s.agent.Log.Error("the certificate has expired and could not be renewed")
		}
	})
}

func (s *Source) replace(next *svid.SVID, why error) {
	if s.expiry != nil {
		s.expiry.Stop()
	}
	if s.changed != nil {
		close(s.changed)
	}
	s.changed = make(chan struct{})
	s.state = State{SVID: next, Err: why, Changed: s.changed}
}

// jitter takes up to a fifth off, so that guests that started together do not ask together.
func jitter(d time.Duration) time.Duration { return d - rand.N(d/5+1) }
