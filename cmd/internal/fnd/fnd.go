// Package fnd implements the function host daemon. It reads a configuration file, gets keys from a cluster, and serves the
// runtime of package enclave/functions. Everything that differs between real hardware and the simulator is passed in as a
// Platform, so that the production binary and the simulated one run the same code.
package fnd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/functions"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/heappace"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/admission"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Platform is the machine that a runtime runs on, together with the settings that depend on the binary.
type Platform struct {
	*platform.Place
	// Pin is the cluster file in the measured binary. It is nil only on a simulated machine.
	Pin *clusterfile.File
	// Code is the directory that caches compiled code; see engine.Config. It is set only on a simulated machine.
	Code string

	// onListening, if it is set, is called when the host has started to listen. Setup uses it to connect the management API.
	onListening func(f *frontend, admin http.Handler)
}

// keyTimeout bounds each request that Open makes to the cluster. The runtime cannot serve until it has its invocation key.
const keyTimeout = time.Minute

// Params configure a Service.
type Params struct {
	Platform Platform // must have joined a cluster
	Data     string   // the directory of the projects' stores; created if it does not exist
	Mode     engine.Mode
	MaxCalls int
	Access   Access
	Limits   Limits
	Runtime  string // see Config; empty means exactly the running build
	Fetch    egress.Permissions
	Resolver egress.Resolver // nil means the machine's resolver
	CORS     []string        // origins; see Config
	Shared   Shared

	Log *slog.Logger

	// Waiting, if it is set, makes Open keep retrying until ctx ends. It is called with the reason after each failed attempt.
	// Without Waiting, Open gives up after a minute.
	Waiting func(error)
	// Moving, if it is set, is called with true when a handover of the projects to a policy begins, and with false when it ends.
	Moving func(bool)

	registry *prometheus.Registry // nil means a new registry
}

// Service is a running function runtime without its listeners. Close it when done.
type Service struct {
	// Constraint is the canonical constraint that the runtime's keys are bound to.
	Constraint string

	host        *functions.Host
	engine      *engine.Engine
	client      *client.Client
	keys        *workloadkeys.Keys
	registry    *prometheus.Registry
	origins     []string
	log         *slog.Logger
	table       *postgres.Table // nil if the stores are in files
	constraints *runtimeConstraints
	session     *workload.Session // asks about keys; copies of the service share it
}

// Open starts the engine and gets the runtime's invocation key from the cluster.
func Open(ctx context.Context, p Params) (*Service, error) {
	if err := durable.MkdirAll(p.Data, 0o700); err != nil {
		return nil, err
	}
	configured, err := configuredRuntime(p.Runtime, p.Data, p.Platform.Cluster)
	if err != nil {
		return nil, err
	}
	if err := p.Limits.applyDefaultsAndCheck(); err != nil {
		return nil, err
	}

	s := &Service{registry: p.registry, origins: p.CORS, log: p.Log}
	if s.registry == nil {
		s.registry = prometheus.NewRegistry()
	}
	s.client, err = holder.Client(p.Platform.Place)
	if err != nil {
		return nil, err
	}
	quoted, err := holder.AwaitQuote(ctx, waitAtStart(p.Waiting), p.Platform.TEE, s.client)
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	build, err := holder.Constraint(ctx, quoted, p.Runtime != "")
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	// The engine and the host share one memory budget, so that idle instances are evicted when projects need the memory.
	budget := engine.NewBudget(int64(p.Limits.MemoryMiB) << 20)
	limits := p.Limits.callLimits().Engine()
	s.engine, err = engine.New(ctx, engine.Config{Mode: p.Mode, Budget: budget, Limits: limits, Code: p.Platform.Code})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}

	s.constraints = &runtimeConstraints{build: build, runtime: cmp.Or(configured, build)}
	runtimeConfigured := configured != ""
	if err := s.startHost(ctx, &p, runtimeConfigured, budget); err != nil {
		return nil, errors.Join(s.newExplainer(&p).Explain(ctx, err), s.Close())
	}
	s.session.StartPolling()
	return s, nil
}

func (s *Service) newExplainer(p *Params) *admission.Explainer {
	return &admission.Explainer{Cluster: s.client, TEE: holder.OwnTEE(p.Platform.TEE, s.client), Constraint: s.constraints.runtime}
}

// startHost runs the steps of Open that need the cluster or the database, and sets s.host.
func (s *Service) startHost(ctx context.Context, p *Params, runtimeConfigured bool, budget *engine.Budget) (err error) {
	// 1. Decide which constraint the keys are bound to. Operators may have named a policy that inherits this build's projects:
	// the heir. The heir is used unless a runtime is configured. A runtime other than the heir cannot open the inherited projects.
	if err := s.awaitCluster(ctx, p.Waiting); err != nil {
		return err
	}
	if err := s.fetchHeir(ctx, p.Waiting); err != nil {
		return err
	}
	if !runtimeConfigured && s.constraints.heir != "" {
		s.constraints.runtime = s.constraints.heir
	}
	if err := s.checkMayLackPolicy(ctx, p); err != nil {
		return err
	}
	if s.constraints.needsHandover() { // wait again, for the heir's key and for access to the build's
		if err := s.awaitCluster(ctx, p.Waiting); err != nil {
			return err
		}
	}
	s.Constraint = s.constraints.runtime
	s.keys = workloadkeys.New(s.client, s.Constraint)
	s.session = workload.NewSession(workload.Config{Cluster: s.keys, Log: p.Log, AddHint: s.newExplainer(p).ExplainDenial})

	// 2. Connect to the database, if there is one.
	s.table, err = p.Shared.openDatabase(ctx, p)
	if err != nil {
		return err
	}

	// 3. Hand the projects over to the policy. A restored backup is an outdated state, so it must be accepted first.
	if err := s.awaitRestoreAcceptance(ctx, p); err != nil {
		return err
	}
	if s.constraints.needsHandover() {
		if err := s.handOver(ctx, p); err != nil {
			return err
		}
	}

	// 4. Create the host, which fetches the invocation key.
	s.host, err = newHost(ctx, p.Waiting, s.hostConfig(p, budget))
	return err
}

// awaitCluster waits until the cluster returns the runtime's public key. That shows that the cluster is reachable, and knows
// the runtime's constraint. The request under the build's constraint comes first, because operators see only attested refusals.
func (s *Service) awaitCluster(ctx context.Context, onWait func(error)) error {
	return holder.Await(ctx, waitAtStart(onWait), func(ctx context.Context) error {
		if c := s.constraints; c.mayNeedException() {
			if _, err := workloadkeys.New(s.client, c.build).List(ctx, workloadkeys.Program, "functions/"); err != nil {
				err = fmt.Errorf("asking the cluster for this build's keys: %w", holder.ExplainMinimums(err))
				return holder.ExplainWeakConstraint(err, "'runtime'", c.build)
			}
		}
		if _, err := s.client.PublicKey(ctx, fnclient.KeyRequest(s.constraints.runtime)); err != nil {
			return fmt.Errorf("asking the cluster for the runtime's public key: %w", holder.ExplainMinimums(err))
		}
		return nil
	})
}

func (s *Service) hostConfig(p *Params, budget *engine.Budget) functions.Config {
	var table persist.Table // must stay a nil interface without a database
	if s.table != nil {
		table = s.table
	}
	return functions.Config{
		Table:          table,
		Address:        p.Shared.Address,
		Keys:           s.keys,
		Runtime:        s.Constraint,
		Runner:         functions.NewRunner(s.engine),
		Files:          persist.Dir(p.Data),
		Registers:      s.storeRegister,
		Paused:         s.checkPolicyOpen,
		FollowKeys:     s.session.Follow,
		MaxCalls:       p.MaxCalls,
		Logger:         p.Log,
		Clock:          p.Platform.Clock,
		Largest:        p.Limits.callLimits(),
		Python:         append([]string{filepath.Join(p.Data, "python")}, python.Folders(os.Getenv)...),
		Egress:         egress.New(egress.Config{Permissions: p.Fetch, Resolver: p.Resolver, Clock: p.Platform.Clock}),
		Owners:         p.Access.Owners,
		OpenToAnyOwner: p.Access.Anyone,
		Budget:         budget,
		Registerer:     s.registry,
		ProjectBytes:   int64(p.Limits.ProjectMiB) << 20,
		DiskBytes:      int64(p.Limits.DiskMiB) << 20,
		MaxProjects:    p.Limits.Projects,
		TableBytes:     int64(p.Limits.StoreMiB) << 20,
	}
}

// newHost creates the host. It retries while the cluster does not answer, or while the host waits for approvers or operators. It
// reports each failure to onWait. If onWait is nil, it makes only one attempt.
func newHost(ctx context.Context, onWait func(error), cfg functions.Config) (host *functions.Host, _ error) {
	timedOut := false
	mustWait := func(err error) bool {
		if onWait == nil || !(timedOut || needsSignature(err)) {
			return false
		}
		onWait(err)
		return true
	}
	err := holder.AwaitApproval(ctx, mustWait, func(ctx context.Context) (err error) {
		attemptCtx, cancel := context.WithTimeout(ctx, keyTimeout)
		defer cancel()
		host, err = functions.New(attemptCtx, cfg)
		timedOut = attemptCtx.Err() != nil && ctx.Err() == nil
		return err
	})
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return host, err
}

// Handler returns the handler of the API for callers and owners.
func (s *Service) Handler() http.Handler { return allowOrigins(s.origins, s.host.Handler()) }

// Close ends the calls in flight, and closes the stores, the engine and the connection to the cluster.
func (s *Service) Close() error {
	var errs []error
	if s.host != nil {
		errs = append(errs, s.host.Close())
	}
	if s.table != nil {
		s.table.Close()
	}
	if s.engine != nil {
		errs = append(errs, s.engine.Close(context.Background()))
	}
	if s.session != nil {
		s.session.Close()
	}
	if s.client != nil {
		errs = append(errs, s.client.Close())
	}
	return errors.Join(errs...)
}

// configuredRuntime returns the constraint of the setting "runtime", or else of the data directory's runtime file, or
// "". It refuses a cluster file that names another policy.
func configuredRuntime(setting, dataDir string, file *clusterfile.File) (string, error) {
	configured, err := parseRuntimeConstraint(setting)
	if err != nil {
		return "", err
	}
	if configured == "" {
		configured, err = readRuntimeFile(dataDir)
		if err != nil {
			return "", err
		}
	}
	if err := file.CheckPolicy(configured, "'runtime'"); err != nil {
		return "", fmt.Errorf("%w: %w", daemon.ErrConfig, err)
	}
	return configured, nil
}

// parseRuntimeConstraint parses the setting "runtime", and returns it in canonical form. It accepts only a policy or a single
// SGX signer. It refuses a list of measurements, because the host could add a build that the project owners have not reviewed,
// and that build would get their keys.
func parseRuntimeConstraint(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	c, err := policy.ReadConstraint(text)
	if err != nil {
		return "", fmt.Errorf("%w: runtime: %w", daemon.ErrConfig, err)
	}
	canonical := c.String()
	_, isPolicy := c.Governed()
	// In a constraint, "S:" introduces an SGX signer, and "TD:" a TDX measurement.
	singleSigner := strings.HasPrefix(canonical, "S:") && strings.Count(canonical, "S:") == 1
	sgxOnly := !strings.Contains(canonical, "TD:") && !c.OtherMakers() // no TDX, AMD or Azure
	allowed := isPolicy || (singleSigner && sgxOnly)
	if !allowed || c.Insecure() {
		return "", fmt.Errorf("%w: runtime %.100q: write POLICY:<id>, or S:<signer> PROD:<n>", daemon.ErrConfig, text)
	}
	return canonical, nil
}

// garbageDivisor divides limits.memory_mib. The heap may grow by the resulting quarter before Go collects garbage.
const garbageDivisor = 4

// Run opens the service and serves it on the configured addresses until ctx ends.
func Run(ctx context.Context, c *Config, p Platform, log *slog.Logger) error {
	file, err := readClusterFile(c.Cluster, p.Pin)
	if err != nil {
		return err
	}
	if err := p.Join(file); err != nil {
		return cli.Usagef("%s: %w", c.Cluster, err)
	}
	p.Data = c.Data
	params, err := newParams(c, p, log)
	if err != nil {
		return &cli.UsageError{Err: err}
	}

	listener, err := net.Listen("tcp", c.Listen.API)
	if err != nil {
		return err
	}
	defer listener.Close()
	admin, err := net.Listen("tcp", c.Listen.Admin)
	if err != nil {
		return err
	}
	defer admin.Close()
	memoryBytes := int64(c.Limits.MemoryMiB) << 20
	stopPacing := heappace.Start(memoryBytes / garbageDivisor)
	defer stopPacing()

	// The frontend answers on both listeners while Open is still waiting for the cluster.
	f := newFrontend(file.Endpoints, c.CORS, log)
	f.config = c
	f.maxCalls = c.MaxCalls
	f.onListening = p.onListening
	params.registry = prometheus.NewRegistry()
	params.Waiting = f.reportWaiting
	params.Moving = f.handingOver.Store
	if err := durable.MkdirAll(c.Data, 0o700); err != nil {
		return err
	}
	f.enableBackups(c.Data, admin.Addr(), file.ClusterID)
	c.logStoreLocation(log)

	return f.serve(ctx, listener, admin, params.registry, func(ctx context.Context) (*Service, error) {
		s, err := Open(ctx, params)
		if err != nil {
			return nil, err
		}
		s.constraints.warnAboutUpgrades(log)
		if params.Mode == engine.Interpreter && !s.engine.Translated() {
			log.Warn("JavaScript is interpreted: a build with the tag aot runs it about 100 times as fast, see docs/how-to/install.md")
		}
		// Start serving before logging "ready", because scripts send calls as soon as they see that line.
		f.service.Store(s)
		log.Info("ready", "api", listener.Addr(), "admin", admin.Addr(), "constraint", s.Constraint, "cluster", file.ClusterID)
		return s, nil
	})
}

// newParams converts a configuration into Params, and logs warnings about risky settings.
func newParams(c *Config, p Platform, log *slog.Logger) (params Params, err error) {
	params = Params{
		Platform: p,
		Data:     c.Data,
		MaxCalls: c.MaxCalls,
		Limits:   c.Limits,
		Runtime:  c.Runtime,
		CORS:     c.CORS,
		Log:      log,
	}
	params.Mode, err = c.engineMode()
	if err != nil {
		return Params{}, err
	}
	if p.TEE.Kind() == enclave.SGX {
		params.Resolver = egress.FewLookups(net.DefaultResolver)
		if params.Mode == engine.Compiler {
			log.Warn(
				"the compiler needs an enclave that is signed with an executable heap; otherwise EGo now terminates this process: write engine: interpreter")
		}
	}
	params.Fetch, err = c.Fetch.Permissions()
	if err != nil {
		return Params{}, err
	}
	params.Access, err = c.parseAccess()
	if err != nil {
		return Params{}, err
	}
	params.Shared, err = c.sharedStore()
	if err != nil {
		return Params{}, err
	}

	switch {
	case params.Access.Anyone:
		log.Warn("open_to_any_owner: anyone who can reach this function host may deploy projects, up to its limits")
	case len(params.Access.Owners) == 0:
		log.Warn("owners is empty: nobody may deploy; list owners in the configuration")
	}
	return params, nil
}
