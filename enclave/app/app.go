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
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/startup"
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/client"
)

// App is a running app. It is safe for concurrent use.
type App struct {
	// Log is the app's logger. The host can read it.
	Log *slog.Logger
	// TEE is the TEE that the app runs in. Use it to make quotes.
	TEE enclave.TEE
	// Cluster is the client of the cluster, for requests that this package does not offer.
	Cluster *client.Client
	// Policy is the constraint that keys and data are bound to, in canonical form.
	Policy string
	// Box receives letters, which are the clients' end-to-end encrypted messages, and stores the answers to them. It is nil
	// without Config.Topics.
	Box *mailbox.Box
	// URL is the address of the web host, as seen from this machine. It is empty without a web host. Clients send letters to the
	// path /enclave below it.
	URL string

	cfg      Config
	dataDir  string
	place    *platform.Place // the platform that the app runs on
	listener net.Listener    // nil without a web host

	// buildConstraint is the constraint that only this build satisfies. If the app must not use any data that is bound to the
	// build, buildConstraint is set to Policy instead.
	buildConstraint string
	explainer       func() *admission.Explainer // available once Cluster and Policy are set
	policyKeys      *workloadkeys.Keys
	session         *workload.Session // asks about policyKeys
	rotation        *stores.Rotation
	letterKeys      atomic.Pointer[letterKeys]
	keys            *appKeys
	blobKeys        *blobKeys
	started         atomic.Bool // Config.Start has returned
	notReadyErr     atomic.Pointer[error]

	lifetime context.Context         // ends with the app
	end      context.CancelCauseFunc // ends the app, with the given cause

	maps       mapSet
	storeNames storeNames
	migration  storeMigration
}

func newApp(lifetime context.Context, cfg Config, end context.CancelCauseFunc) *App {
	a := &App{Log: cfg.Logger, cfg: cfg, lifetime: lifetime, end: end}
	a.explainer = sync.OnceValue(func() *admission.Explainer { return startup.NewExplainer(a.place, a.Cluster, a.Policy) })
	a.maps = mapSet{
		app:            a,
		cache:          persist.NewCache(persist.DefaultCache),
		stores:         map[string]*store{},
		acceptanceLock: make(chan struct{}, 1),
	}
	a.storeNames.app = a
	a.migration.app = a
	return a
}

// openApp detects the platform that the app runs on, and connects to the cluster and the database.
func openApp(ctx context.Context, cfg Config, end context.CancelCauseFunc) (*App, error) {
	file, err := cfg.checkAndParse()
	if err != nil {
		return nil, err
	}

	a := newApp(ctx, cfg, end)
	a.dataDir, err = cfg.makeDataDir()
	if err != nil {
		return nil, err
	}
	a.place, err = cfg.program().OpenPlace(ctx, file, a.dataDir)
	if err != nil {
		return nil, err
	}
	a.TEE = a.place.TEE

	a.Cluster, err = holder.Client(a.place)
	if err != nil {
		return nil, errors.Join(err, a.place.Close())
	}
	if err := a.connect(ctx, file); err != nil {
		return nil, errors.Join(err, a.close())
	}
	return a, nil
}

// connect waits for the cluster and the database, and then sets up the app's keys.
func (a *App) connect(ctx context.Context, file *clusterfile.File) error {
	err := a.cfg.program().AwaitCluster(ctx, file, func(ctx context.Context) error {
		_, err := a.Cluster.Cluster(ctx)
		return err
	})
	if err != nil {
		return err
	}
	if err := a.maps.connectDatabase(ctx); err != nil {
		return err
	}
	return a.bindKeys(ctx)
}

// bindKeys chooses the constraint that the app's keys are bound to.
func (a *App) bindKeys(ctx context.Context) (err error) {
	quoted, err := a.cfg.program().AwaitQuote(ctx, a.TEE, a.Cluster)
	if err != nil {
		return err
	}
	if err := a.cfg.bindToSigner(ctx, quoted); err != nil {
		return err
	}
	build, err := holder.Constraint(ctx, quoted, a.hasConfiguredPolicy())
	if err != nil {
		return err
	}
	a.buildConstraint = cmp.Or(build, a.cfg.Policy) // without a constraint of the build, all data belongs to the policy

	if a.hasConfiguredPolicy() {
		a.Policy = a.cfg.Policy
		err = a.distrustBuildUnlessHandedOver(ctx)
	} else {
		a.Policy, err = a.findDataOwner(ctx)
	}
	if err != nil {
		return err
	}

	a.policyKeys = workloadkeys.New(a.Cluster, a.Policy)
	a.session = workload.NewSession(workload.Config{Cluster: a.policyKeys, Log: a.Log, AddHint: a.explainRefusal})
	a.rotation = a.newRotation()
	a.keys = a.newAppKeys()
	a.blobKeys, err = a.newBlobKeys()
	if err != nil {
		return err
	}
	if err := a.cfg.program().AwaitCluster(ctx, a.place.Cluster, a.askForVersions); err != nil {
		return fmt.Errorf("app: getting the keys of %s: %w", a.Policy, a.explainRefusal(ctx, err))
	}
	return nil
}

// askForVersions is the first question of the app's Session. It fails if the app needs an exception of the operators. Other refusals
// are left to the first call that needs a key, which knows what the app has asked for.
func (a *App) askForVersions(ctx context.Context) error {
	askCtx, cancel := workload.EndIfClosed(ctx)
	defer cancel()
	if a.isHandedOver() { // the app also needs the keys of its build
		_, err := a.keys.buildKeys.keys.List(askCtx, workloadkeys.Program, a.keyName(usedKeyPrefix))
		if holder.NeedsException(err) {
			return holder.ExplainWeakConstraint(err, "Config.Policy", a.buildConstraint)
		}
	}
	err := a.session.Connect(askCtx, a.policyKeys.Ask)
	if err == nil || holder.NeedsException(err) || ctx.Err() != nil {
		return holder.ExplainWeakConstraint(err, "Config.Policy", a.Policy)
	}
	_, err = a.policyKeys.Refresh(ctx)
	return err
}

// hasConfiguredPolicy reports whether the app's own code says who gets its keys, in Config.Policy or with SealToSigner. Otherwise
// App.Policy is the build's own constraint, until operators hand the build's data over to a policy.
func (a *App) hasConfiguredPolicy() bool { return a.cfg.Policy != "" }

// isHandedOver reports whether operators have handed this build's data over to App.Policy. Data may then exist under both constraints.
func (a *App) isHandedOver() bool { return a.buildConstraint != a.Policy }

// hasApprovers reports whether App.Policy has the form POLICY:<id>, by configuration or by a handover. Only then can keys rotate.
func (a *App) hasApprovers() bool { return a.policyKeys.Governed() }

// close releases the app's resources. It also works if the App is only partly open.
func (a *App) close() error {
	if a.Box != nil { // an app that fails before it serves may already be handling letters
		a.Box.Close()
	}
	if a.blobKeys != nil { // first, because its requests use the key records
		a.blobKeys.ring.Close()
	}
	if a.session != nil {
		a.session.Close()
	}
	var errs []error
	if a.keys != nil {
		errs = append(errs, a.keys.records.close())
	}
	errs = append(errs, a.maps.closeStores()...)
	errs = append(errs, a.Cluster.Close(), a.place.Close())
	return errors.Join(errs...)
}

// explainRefusal adds the cause and the remedy to the cluster's refusal of this build. It returns any other error, including nil,
// unchanged.
func (a *App) explainRefusal(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	return a.explainer().Explain(ctx, err)
}
