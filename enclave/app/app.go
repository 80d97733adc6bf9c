package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/client"
)

// App is a running app. It is safe for concurrent use.
type App struct {
	// Log gets what the machine's host may read.
	Log *slog.Logger
	// TEE is where the app runs, for quotes of its own.
	TEE enclave.TEE
	// Cluster asks the cluster for whatever this package does not offer.
	Cluster *client.Client
	// Policy is what keys and data are bound to, in canonical form.
	Policy string
	// Box takes letters and keeps answers; nil without Config.Topics.
	Box *mailbox.Box
	// URL is that of the web host, as this machine reaches it; empty without one. Letters go to the path /enclave below it.
	URL string

	cfg      Config
	data     string // directory
	place    *platform.Place
	life     *keylife.Keys // of Policy
	sealer   *seal.Sealer
	cache    *persist.Cache
	listener net.Listener // nil without a web host

	table      persist.Table         // has the maps; nil if they are in files
	disconnect func()                // from it; nil if it is not the app's own
	lacks      atomic.Pointer[error] // see Ready

	end context.CancelCauseFunc // ends the app, for a reason

	group persist.Group // of the maps in files: see backup

	mu     sync.Mutex
	stores map[string]*store // by name; nil once the app has ended; guarded by mu
}

// open finds out where the app runs, and gets ready to ask the cluster.
func open(ctx context.Context, cfg Config, end context.CancelCauseFunc) (*App, error) {
	file, manifest, err := cfg.check()
	if err != nil {
		return nil, err
	}
	a := &App{Log: cfg.Logger, cfg: cfg, end: end, stores: map[string]*store{}}
	if a.data, err = cfg.dataFolder(); err != nil {
		return nil, err
	}
	a.cache = persist.NewCache(persist.DefaultCache)
	if a.place, err = cfg.findPlace(file, manifest, a.data); err != nil {
		return nil, err
	}
	a.TEE, a.place.Data = a.place.TEE, a.data
	if a.Cluster, err = a.place.Client(cfg.MinEpoch); err != nil {
		return nil, errors.Join(err, a.place.Close())
	}
	if err = a.awaitCluster(ctx, file); err == nil {
		err = a.openTable(ctx)
	}
	if err == nil {
		err = a.bind(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, a.close())
	}
	return a, nil
}

// bind says who may have the app's keys.
func (a *App) bind(ctx context.Context) error {
	a.Policy = a.cfg.Policy
	constraints := []string{a.Policy}
	if a.Policy == "" {
		own, err := a.place.Constraint(ctx)
		if err != nil {
			return err
		}
		if a.Policy, err = a.heir(ctx, own); err != nil {
			return err
		}
		if constraints = []string{a.Policy}; a.Policy != own { // blobs of before still open here
			constraints = append(constraints, own)
		}
	}
	a.life = keylife.New(a.Cluster, a.Policy)
	if _, err := a.life.Refresh(ctx); err != nil {
		return fmt.Errorf("app: asking for the versions of the keys of %s: %w", a.Policy, err)
	}
	var err error
	a.sealer, err = seal.New(seal.Config{Keys: a.Cluster, Constraints: constraints, Name: a.cfg.Name + "/seal"})
	return err
}

// close gives everything back. It may be called on an App that is half open.
func (a *App) close() error {
	if a.Box != nil { // an app that fails before it serves may have letters in hand
		a.Box.Close()
	}
	errs := a.closeStores()
	if a.disconnect != nil {
		a.disconnect()
	}
	if a.sealer != nil {
		errs = append(errs, a.sealer.Close())
	}
	return errors.Join(append(errs, a.Cluster.Close(), a.place.Close())...)
}

// Key returns the app's key of a name, always the same one. Purposes are aes-256, x25519, ed25519, age and raw/1 to raw/64. The caller
// destroys it.
func (a *App) Key(ctx context.Context, name, purpose string) (secret.Key, error) {
	return a.key(ctx, "key/"+name, purpose)
}

func (a *App) key(ctx context.Context, name, purpose string) (secret.Key, error) {
	k, err := a.keys(a.Policy).Key(ctx, a.cfg.Name+"/"+name, purpose)
	if err != nil {
		err = a.admission(ctx, a.Policy, err)
	}
	return k, err
}

// keys are those of a constraint.
func (a *App) keys(constraint string) *platform.Keys {
	return &platform.Keys{Cluster: a.Cluster, Constraint: constraint, Counter: 1}
}

// admission adds to a refusal by a policy how people let this build in.
func (a *App) admission(ctx context.Context, constraint string, err error) error {
	return handover.Admission(err, constraint, func() (string, error) { return a.place.Constraint(ctx) }, cmp.Or(a.place.Approver, "KEY"))
}

// Seal encrypts a blob that the app, or whoever else the policy lets in, opens anywhere with Unseal and the same additional data.
func (a *App) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	return a.sealer.Seal(ctx, plaintext, additionalData)
}

// Unseal opens what Seal made.
func (a *App) Unseal(ctx context.Context, sealed, additionalData []byte) ([]byte, error) {
	return a.sealer.Unseal(ctx, sealed, additionalData)
}
