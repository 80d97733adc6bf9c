// Package renewal keeps an agent's certificate up to date. All endpoints of the agent share that certificate.
//
// Each renewal generates a new key. All deadlines use the monotonic clock, because the host controls the guest's wall clock.
// The wall clock is only used to choose between two certificates, or to renew earlier. A certificate is served until it
// expires, even while the cluster is unavailable. It is withdrawn at once if the cluster refuses the guest, or if the wall
// clock is far behind the cluster's.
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
	statusInterval = time.Second      // between two checks of the agent's status
	bundleInterval = 10 * time.Second // between two requests for the CAs, if the agent's poll has no change tag
	minRetryWait   = 250 * time.Millisecond
	maxRetryWait   = 30 * time.Second
)

// ErrNames means that the cluster allows the guest, but refuses the DNS names in its policy.
var ErrNames = errors.New("the cluster refuses the names in the policy's certificates")

// Authority is the cluster's CA. It is implemented by *client.Client.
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

// Refused reports whether the cluster has refused the certificate. Any other error may resolve without an operator.
func (s State) Refused() bool {
	return errors.Is(s.Err, agent.ErrRefused) || errors.Is(s.Err, ErrNames)
}

// issued is a certificate with the time at which it was requested. Its lifetime counts from that time, because the host can
// delay the reply.
type issued struct {
	*svid.SVID
	asked time.Time
}

// Source provides the current certificate. If Authority is nil, it uses the agent's client.
type Source struct {
	Authority Authority

	agent     *agent.Agent
	wallClock func() time.Time // time.Now, except in tests
	// After Open, only the goroutine of run uses these fields.
	due        time.Time           // when the next renewal is due
	retryWait  time.Duration       // the wait after the last failure
	lifetime   time.Duration       // of the last certificate
	keepUntil  time.Time           // until this time, a new certificate that is not valid does not replace the current one
	served     *issued             // the last certificate that was served
	pending    *issued             // the next certificate, while it is not valid yet
	lastBundle []*x509.Certificate // the CAs that the cluster last returned
	bundleTag  string              // the agent's change tag for the CAs when they were read; the cluster changes it whenever they change

	mu      sync.Mutex
	state   State
	changed chan struct{}
	expiry  *time.Timer
}

// Open waits for the first certificate, and returns a function that renews it until its context ends. Each endpoint calls Open,
// one after another. Only the first caller gets a function that does the work; the others get one that returns at once.
func (s *Source) Open(ctx context.Context, a *agent.Agent) (run func(context.Context), err error) {
	if s.agent != nil {
		return func(context.Context) {}, nil
	}
	if !strings.HasPrefix(a.Policy, "POLICY:") {
		return nil, errors.New("certificates belong to a policy, and the agent has none: start it with --policy POLICY:<id>")
	}
	s.agent = a
	if s.wallClock == nil {
		s.wallClock = time.Now
	}
	if s.Authority == nil {
		s.Authority = a.Client
	}
	for {
		err := s.renew(ctx)
		if err == nil {
			return s.run, nil
		}
		transient := errors.Is(err, agent.ErrAway) || errors.Is(err, agent.ErrLimit)
		if !transient || pause.For(ctx, time.Until(s.due)) != nil {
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
	defer s.setState(nil, errors.New("the agent has stopped"), time.Time{})
	bundleDue := time.Now().Add(bundleInterval)
	for pause.For(ctx, min(statusInterval, time.Until(s.due))) == nil {
		if err := s.agent.Status(); errors.Is(err, agent.ErrRefused) {
			s.recordRefusal(err)
			s.due = time.Now().Add(statusInterval) // the agent's own polls detect when the guest is allowed again
			continue
		}
		if err := s.checkClock(s.served); err != nil && s.Current().SVID != nil {
			s.setState(nil, err, time.Time{})
			s.due = time.Now()
		}
		if time.Until(s.due) > 0 && agent.MustRead(s.bundleTag, s.agent.Changes().Bundle, bundleDue) {
			s.checkBundle(ctx)
			bundleDue = time.Now().Add(bundleInterval)
		}
		if time.Until(s.due) <= 0 {
			_ = s.renew(ctx) // renew logs a failure, and schedules the next attempt
		}
	}
}

// checkBundle schedules an immediate renewal if the cluster's CAs have changed. A recovery adds a CA, and can lose the CA that
// issued the current certificate.
func (s *Source) checkBundle(ctx context.Context) {
	tag := s.agent.Changes().Bundle
	s.bundleTag = "" // stays empty if the request fails, so that the CAs are read again
	var bundle []*x509.Certificate
	err := s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		bundle, err = s.Authority.Bundle(ctx)
		return err
	})
	if err != nil { // the agent already logs an outage
		return
	}
	differs := func(other []*x509.Certificate) bool {
		return !slices.EqualFunc(bundle, other, (*x509.Certificate).Equal)
	}
	// Nodes drop an old CA at different times, so the bundle can keep differing from the certificate's. Renew only once for the same
	// bundle, because renewals count against a quota.
	if current := s.Current().SVID; current != nil && differs(current.Bundle) && differs(s.lastBundle) {
		s.due = time.Now()
		s.pending = nil
	}
	s.lastBundle = bundle
	s.bundleTag = tag
}

// renew obtains one certificate, and schedules the next attempt.
func (s *Source) renew(ctx context.Context) error {
	got, err := s.nextCertificate(ctx)
	if err != nil {
		s.scheduleRetry(ctx, err)
		return err
	}

	// If the current certificate is valid by the guest's wall clock, that clock agrees with the cluster's, and can be used
	// to check the validity period of the new certificate.
	current := s.Current().SVID
	clockTrusted := current != nil && validNow(current)
	if clockTrusted && !validNow(got.SVID) && time.Until(s.keepUntil) > 0 {
		return s.keepCurrent(ctx, got)
	}

	if err := s.checkClock(got); err != nil {
		s.setState(nil, err, time.Time{})
		if time.Since(got.asked) < svid.MaxClockLag/4 { // try it again for a while, because renewals count against a quota
			s.pending = got
		}
		s.scheduleRetry(ctx, err)
		return err
	}

	usableLifetime := got.Lifetime
	if clockTrusted && validNow(got.SVID) {
		// A certificate from a node whose clock is behind expires sooner. Count on at least a twentieth of the nominal
		// lifetime all the same, to limit the rate of renewals.
		untilExpiry := got.Chain[0].NotAfter.Sub(got.asked)
		usableLifetime = max(min(usableLifetime, untilExpiry), usableLifetime/20)
	}
	s.served = got
	s.retryWait = 0
	s.lifetime = usableLifetime
	// Renew after about half of the lifetime. A successor that is not valid may take over only in the last tenth.
	s.due = got.asked.Add(withJitter(usableLifetime / 2))
	s.keepUntil = got.asked.Add(usableLifetime - usableLifetime/10)
	s.setState(got.SVID, nil, got.asked.Add(got.Lifetime))
	s.agent.Log.Info("new certificate", "id", got.ID(), "serial", got.Chain[0].SerialNumber.Text(16), "lifetime", got.Lifetime.Round(time.Second))
	return nil
}

func (s *Source) checkClock(c *issued) error {
	if err := c.CheckClock(s.wallClock(), time.Since(c.asked)); err != nil {
		return fmt.Errorf("%w: %w", agent.ErrAway, err)
	}
	return nil
}

// keepCurrent handles a new certificate that is not valid now, while the current one still is. If the new one is not valid yet,
// it is saved for later. If it has already expired, the renewal has failed.
func (s *Source) keepCurrent(ctx context.Context, got *issued) error {
	wait := time.Until(got.Chain[0].NotBefore)
	if wait <= 0 {
		err := fmt.Errorf("%w: the new certificate has already expired; compare the clocks of the nodes", agent.ErrAway)
		s.scheduleRetry(ctx, err)
		return err
	}
	s.pending = got
	s.due = time.Now().Add(min(wait, time.Until(s.keepUntil)))
	s.agent.Log.Warn("the new certificate is not valid yet, so the previous one remains in use; compare the clocks of the nodes",
		"for", wait.Round(time.Second))
	return nil
}

// validNow reports whether a peer with the guest's wall clock accepts a certificate.
func validNow(s *svid.SVID) bool {
	return time.Until(s.Chain[0].NotBefore) <= 0 && time.Until(s.Chain[0].NotAfter) > 0
}

// nextCertificate returns the pending certificate if its lifetime is not over, and otherwise requests a new one.
func (s *Source) nextCertificate(ctx context.Context) (*issued, error) {
	if got := s.pending; got != nil {
		s.pending = nil
		if time.Since(got.asked) < got.Lifetime {
			return got, nil
		}
	}
	got := &issued{asked: time.Now()}
	err := s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		got.SVID, err = svid.Get(ctx, s.Authority, s.agent.Policy)
		if refusesNames(err) { // not ErrRefused, because keys and secrets remain available
			return fmt.Errorf("%w: %w: %w", agent.ErrInvalid, ErrNames, err)
		}
		return err
	})
	if err != nil {
		return got, err
	}
	if time.Since(got.asked) >= got.Lifetime {
		return got, fmt.Errorf("%w: the certificate expired before it arrived", agent.ErrAway)
	}
	return got, nil
}

func refusesNames(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && slices.ContainsFunc(p.Failures, func(f api.Failure) bool { return f.Clause == "certificates.dns" })
}

// scheduleRetry logs a failed renewal, and schedules the next attempt with exponential backoff. After a refusal, it also
// withdraws the certificate.
func (s *Source) scheduleRetry(ctx context.Context, err error) {
	maxWait := maxRetryWait
	if (State{Err: err}).Refused() {
		s.recordRefusal(err)
	} else if s.Current().SVID != nil {
		maxWait = min(maxWait, s.lifetime/20) // allows ten attempts in the second half of the lifetime
	}
	s.retryWait = max(minRetryWait, min(2*s.retryWait, maxWait))
	s.due = time.Now().Add(withJitter(s.retryWait))
	if ctx.Err() == nil {
		s.agent.Log.Warn("could not renew the certificate", "again_in", s.retryWait, "error", err)
	}
}

// recordRefusal withdraws the current and the pending certificate. An earlier refusal stays in place.
func (s *Source) recordRefusal(why error) {
	s.pending = nil
	if !s.Current().Refused() {
		s.setState(nil, why, time.Time{})
	}
}

// setState replaces the State. It starts a timer that withdraws the certificate at expiresAt, because the renewal loop may be
// blocked in a call to the cluster at that time.
func (s *Source) setState(next *svid.SVID, why error, expiresAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replaceStateLocked(next, why)
	if next == nil {
		return
	}
	s.expiry = time.AfterFunc(time.Until(expiresAt), func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.state.SVID == next {
			s.replaceStateLocked(nil, fmt.Errorf("%w: the certificate has expired and could not be renewed", agent.ErrAway))
			s.agent.Log.Error("the certificate has expired and could not be renewed")
		}
	})
}

func (s *Source) replaceStateLocked(next *svid.SVID, why error) {
	if s.expiry != nil {
		s.expiry.Stop()
	}
	if s.changed != nil {
		close(s.changed)
	}
	s.changed = make(chan struct{})
	s.state = State{SVID: next, Err: why, Changed: s.changed}
}

// withJitter shortens d by up to a fifth, so that guests that started together do not all renew at the same time.
func withJitter(d time.Duration) time.Duration { return d - rand.N(d/5+1) }
