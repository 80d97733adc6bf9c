package apptest

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// operatorLog plays an operator who signs once the log has a text.
type operatorLog struct {
	text string
	sign func()
}

func (l operatorLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(l.text)) {
		l.sign()
	}
	return len(line), nil
}

func imageOn(kind enclave.Kind, cfg app.Config) sim.Image {
	image := imageOf(cfg)
	image.Kind = kind
	return image
}

// allowImage makes the policy allow only this image.
func allowImage(t *testing.T, p *Policy, image sim.Image, tcb *govern.TCB) {
	entry := mustGet(govern.AlternativeOf(mustGet(policy.ParseConstraint(image.Recommended()))(t)))(t)
	entry.TCB = tcb
	document := mustGet(p.documentFor(nil))(t)
	document.Allow = []govern.Alternative{entry}
	mustSucceed(t, p.submitNextStatement(func(st *govern.Statement, _ *api.Policy) {
		st.Kind = govern.Change
		st.Document = mustGet(document.Normal())(t)
	}))
}

func exceptionFor(image sim.Image, p *Policy) *api.Exceptions {
	return &api.Exceptions{Constraints: []api.ConstraintPolicy{{Constraint: api.HashConstraint(image.Constraint()), Policy: p.name}}}
}

// signWhenAsked makes the operator name the policy once the app has logged the line for that.
func signWhenAsked(t *testing.T, cfg *app.Config, image sim.Image, p *Policy) <-chan error {
	signed := make(chan error, 1)
	cfg.Logger = slog.New(slog.NewTextHandler(operatorLog{
		text: "exceptions: {constraints: [{constraint: '" + image.Constraint() + "', policy: TEAM/POLICY}]}",
		sign: sync.OnceFunc(func() { signed <- p.site.kds.Operate(t.Context(), exceptionFor(image, p)) }),
	}, nil))
	return signed
}

// signHandover runs a build without a policy, and then signs its handover. It returns the key that the build has used.
func signHandover(t *testing.T, m *Machine, cfg app.Config, image sim.Image, p *Policy) secret.Key {
	running := m.Start(cfg)
	original := keyOf(t, running.App, "db", "aes-256")
	running.Stop()
	handover := &api.RegistersConfirmation{Constraint: image.Constraint(), Name: app.HeirRegister + cfg.Name, Accept: p.id}
	mustSucceed(t, p.site.kds.Operate(t.Context(), handover))
	return original
}

// The cluster refuses the build's own constraint, but not the policy. The app must get its old key, or none.
func TestSignedHandoverNeverYieldsAnotherKey(t *testing.T) {
	t.Parallel()
	t.Run("weak constraint", func(t *testing.T) {
		site, cfg := New(t), app.Config{Name: "orders"}
		image, m, p := imageOn(enclave.TDX, cfg), site.Machine("m"), site.Policy()
		m.Setenv("CLAVIGER_SIM_KIND", "tdx")
		allowImage(t, p, image, nil)
		mustSucceed(t, site.kds.Operate(t.Context(), exceptionFor(image, p)))
		original := signHandover(t, m, cfg, image, p)
		mustSucceed(t, site.kds.Operate(t.Context(), &api.Exceptions{}))

		cfg.Policy = p.Constraint()
		signed := signWhenAsked(t, &cfg, image, p)
		if !keyOf(t, m.Start(cfg).App, "db", "aes-256").Equal(original) {
			t.Error("App.Key returns another key")
		}
		if len(signed) == 0 {
			t.Error("the app has started without an exception")
		}
	})
	t.Run("overdue firmware", func(t *testing.T) {
		site, cfg := New(t), app.Config{Name: "orders"}
		image, m, p := imageOf(cfg), site.Machine("m"), site.Policy()
		m.ExpireTCB()
		allowImage(t, p, image, &govern.TCB{Accept: []string{"UpToDate", "OutOfDate"}})
		lenient := &api.Exceptions{Workloads: api.AcceptedFirmware{SGX: "2000-01-01"}}
		mustSucceed(t, site.kds.Operate(t.Context(), lenient))
		original := signHandover(t, m, cfg, image, p)
		mustSucceed(t, site.kds.Operate(t.Context(), &api.Exceptions{}))

		cfg.Policy = p.Constraint()
		signed := make(chan error, 1)
		sign := sync.OnceFunc(func() { signed <- site.kds.Operate(t.Context(), lenient) })
		cfg.Logger = slog.New(slog.NewTextHandler(operatorLog{text: "overdue", sign: sign}, nil))
		if !keyOf(t, m.Start(cfg).App, "db", "aes-256").Equal(original) {
			t.Error("App.Key returns another key")
		}
		if len(signed) == 0 {
			t.Error("the app has started without an exception")
		}
	})
}

func TestFinishedHandoverNeedsNoException(t *testing.T) {
	t.Parallel()
	site, cfg := New(t), app.Config{Name: "orders"}
	image, m, p := imageOn(enclave.TDX, cfg), site.Machine("m"), site.Policy()
	m.Setenv("CLAVIGER_SIM_KIND", "tdx")
	allowImage(t, p, image, nil)
	mustSucceed(t, site.kds.Operate(t.Context(), exceptionFor(image, p)))
	original := signHandover(t, m, cfg, image, p)
	m.Start(cfg).Stop()
	mustSucceed(t, p.acceptOffers())

	next := app.Config{Name: cfg.Name, Version: "next", Policy: p.Constraint()}
	allowImage(t, p, imageOn(enclave.TDX, next), nil)
	mustSucceed(t, site.kds.Operate(t.Context(), &api.Exceptions{}))
	if !keyOf(t, m.Start(next).App, "db", "aes-256").Equal(original) {
		t.Error("the next build gets another key")
	}
}

func TestAppWithoutAPolicyWaitsForAnExceptionOnTDX(t *testing.T) {
	t.Parallel()
	site := New(t)
	cfg := app.Config{Name: "orders"}
	image := imageOn(enclave.TDX, cfg)
	p := site.Policy()
	allowImage(t, p, image, nil)
	signed := signWhenAsked(t, &cfg, image, p)
	m := site.Machine("m")
	m.Setenv("CLAVIGER_SIM_KIND", "tdx")
	running := m.Start(cfg)
	select {
	case err := <-signed:
		mustSucceed(t, err)
	default:
		t.Fatal("the app has started without an exception")
	}
	if running.App.Policy != image.Constraint() {
		t.Errorf("the keys are bound to %s, want the build's own constraint", running.App.Policy)
	}
	mustGet(running.App.Key(t.Context(), "db", "aes-256"))(t)
}
