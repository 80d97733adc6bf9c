package renewal

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/svid"
	"github.com/claviger/claviger/kds/api"
)

type state = agenttest.FakeState

// sourceRunner is a minimal agent endpoint that only runs its Source.
type sourceRunner struct {
	Source
	agent *agent.Agent
}

func (*sourceRunner) Register(*pflag.FlagSet) {}
func (*sourceRunner) Wanted() (bool, error)   { return true, nil }
func (d *sourceRunner) Open(ctx context.Context, a *agent.Agent) (func(context.Context) error, error) {
	d.agent = a
	run, err := d.Source.Open(ctx, a)
	return func(ctx context.Context) error { run(ctx); return nil }, err
}

func startRenewal(t *testing.T, f *agenttest.Fake) *sourceRunner {
	d := &sourceRunner{Source: Source{Authority: f}}
	agenttest.Must(agenttest.Start(t, f.Config(), d))(t)
	return d
}

// awaitChange waits for the next State, and returns how long that took.
func (d *sourceRunner) awaitChange() (State, time.Duration) {
	began := time.Now()
	<-d.Current().Changed
	return d.Current(), time.Since(began)
}

func TestRenewalByElapsedTime(t *testing.T) {
	for _, clock := range []time.Duration{0, svid.MaxClockLag - time.Minute, -1000 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			f := agenttest.NewFake()
			f.Change(func(s *state) { s.Clock = clock })
			d, waits := startRenewal(t, f), map[time.Duration]bool{}
			for range 5 {
				before := d.Current().SVID
				now, took := d.awaitChange()
				waits[took] = true
				if now.Err != nil || took < 24*time.Minute-time.Second || took > 30*time.Minute || bytes.Equal(now.SVID.KeyDER(), before.KeyDER()) {
					t.Fatalf("clock offset %s: renewed after %s, error %v; want a new key after 24 to 30 minutes", clock, took, now.Err)
				}
			}
			if len(waits) == 1 {
				t.Error("all renewals took the same time, want jitter")
			}
			s := d.Current().SVID
			if shown := fmt.Sprintf("%v %+v", s, *s); strings.Contains(shown, strings.Trim(fmt.Sprint(s.KeyDER()), "[]")) {
				t.Error("the key is printed")
			}
		})
	}
}

// The host sets the guest's clock back, so that its programs accept the expired certificate of a revoked build.
func TestClockFarBehindGetsNoCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var behind atomic.Int64 // a time.Duration
		behind.Store(int64(48 * time.Hour))
		time.AfterFunc(10*time.Minute, func() { behind.Store(0) })
		f := agenttest.NewFake()
		d := &sourceRunner{Source: Source{Authority: f, wallClock: func() time.Time { return time.Now().Add(-time.Duration(behind.Load())) }}}
		began := time.Now()
		agenttest.Must(agenttest.Start(t, f.Config(), d))(t)
		if took := time.Since(began); took < 10*time.Minute {
			t.Errorf("a certificate after %s, want none before the clock is right", took)
		}
		if issued := f.Change(nil).Issued; issued != 1 {
			t.Errorf("%d certificates were issued during the wait, want 1", issued)
		}

		behind.Store(int64(svid.MaxClockLag + time.Minute))
		if now, took := d.awaitChange(); now.SVID != nil || took > statusInterval || !strings.Contains(now.Err.Error(), "set the clock") {
			t.Fatalf("after %s: %v; want the certificate withdrawn within a second", took, now.Err)
		}
		behind.Store(0)
		time.Sleep(maxRetryWait)
		if err := d.Current().Err; err != nil {
			t.Errorf("no certificate although the clock is right again: %v", err)
		}
	})
}

// During a cluster outage, the certificate stays in use until it expires. The agent gets a new one soon after the outage.
func TestLongClusterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		d := startRenewal(t, f)
		f.Change(func(s *state) { s.Err = agenttest.ErrAway })
		if now, took := d.awaitChange(); took != time.Hour || now.SVID != nil || now.Refused() || !errors.Is(now.Err, agent.ErrAway) {
			t.Fatalf("after %s: %v; want expiry with ErrAway after an hour", took, now.Err)
		}
		f.Change(func(s *state) { s.Err = nil })
		if now, took := d.awaitChange(); now.Err != nil || took > maxRetryWait {
			t.Fatalf("after %s: %v; want a certificate within maxRetryWait", took, now.Err)
		}
	})
}

func TestRefusalEndsTheCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		d := startRenewal(t, f)
		f.Change(func(s *state) { s.Err = agenttest.ErrShutOut })
		if now, took := d.awaitChange(); !now.Refused() || now.SVID != nil || took > 6*time.Second {
			t.Fatalf("after %s: %v; want a refusal within 6 seconds", took, now.Err)
		}
		f.Change(func(s *state) { s.Err = agenttest.ErrAway })
		time.Sleep(2 * time.Hour)
		if !d.Current().Refused() {
			t.Fatal("an outage cleared the refusal")
		}
		f.Change(func(s *state) { s.Err = nil })
		if now, took := d.awaitChange(); now.Err != nil || took > 7*time.Second {
			t.Fatalf("after %s: %v; want a certificate within 7 seconds", took, now.Err)
		}
	})
}

func TestRefusedDNSNamesDoNotStopTheAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		d := startRenewal(t, f)
		f.Change(func(s *state) {
			s.CertificateErr = &api.Problem{Code: api.CodePolicyDenied, Failures: []api.Failure{{Clause: "certificates.dns"}}}
		})
		if now, _ := d.awaitChange(); !now.Refused() || d.agent.Status() != nil {
			t.Fatalf("the certificate: %v; the agent: %v; want only the certificate refused", now.Err, d.agent.Status())
		}
		if _, err := agenttest.Start(t, f.Config(), &sourceRunner{Source: Source{Authority: f}}); !errors.Is(err, ErrNames) {
			t.Errorf("start with refused DNS names: %v, want ErrNames", err)
		}
	})
}

func TestNewCABringsARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		d := startRenewal(t, f)
		f.Change(func(s *state) { s.Bundle = append([]*x509.Certificate{{Raw: []byte("CA 2")}}, s.Bundle...) })
		if now, took := d.awaitChange(); len(now.SVID.Bundle) != 2 || took > bundleInterval+statusInterval {
			t.Fatalf("%d CAs after %s; want 2 after the next check of the bundle", len(now.SVID.Bundle), took)
		}
		time.Sleep(10 * time.Minute)
		if f.Change(nil).Issued != 2 {
			t.Errorf("%d certificates were issued, want 2", f.Change(nil).Issued)
		}
	})
}

func TestStartWaitsForTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		f.Change(func(s *state) { s.CertificateErr = agenttest.ErrAway })
		time.AfterFunc(time.Minute, func() { f.Change(func(s *state) { s.CertificateErr = nil }) })
		if startRenewal(t, f).Current().SVID == nil {
			t.Error("ready without a certificate")
		}
	})
}

// The policy refuses a single key just as the cluster becomes unreachable. That must not count as a revocation of the build.
func TestRefusedKeyDuringAnOutageKeepsTheCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := agenttest.NewFake()
		d := startRenewal(t, f)
		f.Change(func(s *state) { s.Err = agenttest.ErrAway })
		_ = d.agent.Ask(t.Context(), func(context.Context) error { return api.NewProblem(api.CodePolicyDenied, "no such key") })
		time.Sleep(time.Minute)
		if d.Current().SVID == nil {
			t.Errorf("the certificate was dropped during the outage: %v", d.Current().Err)
		}
	})
}

// A node of an earlier software release dates certificates by its own clock, even if that is wrong. Peers check them against the
// guest's time, so the agent must keep one that is valid by that time.
func TestAValidCertificateStaysUntilTheNextIsValid(t *testing.T) {
	for _, clock := range []time.Duration{10 * time.Minute, -50 * time.Minute, -time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			f := agenttest.NewFake()
			d := startRenewal(t, f)
			first := d.Current().SVID
			f.Change(func(s *state) { s.Clock = clock })
			time.AfterFunc(50*time.Minute, func() { f.Change(func(s *state) { s.Clock = 0 }) })
			for began := time.Now(); time.Since(began) < 2*time.Hour; time.Sleep(10 * time.Second) {
				if s := d.Current().SVID; s == nil || !validNow(s) {
					t.Fatalf("clock %s: no valid certificate after %s", clock, time.Since(began))
				}
			}
			if d.Current().SVID == first {
				t.Error("the certificate was not renewed in two hours")
			}
		})
	}
}
