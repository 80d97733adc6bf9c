// Package fnd is the function runtime as a process: a configuration file on one side, enclave/functions on the other, with
// keys from a cluster. What differs between hardware and simulator comes in as a Platform, so that the production binary
// and the simulated one run the same code.
package fnd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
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
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/heappace"
	"github.com/claviger/claviger/internal/lifecycle/holder"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Platform is where a runtime runs, and what only some binaries have there.
type Platform struct {
	*platform.Place
	// Pinned is the cluster id in the measured binary. If it is set, the cluster file must agree.
	Pinned api.ID
	// Code is where compiled code is kept, see engine.Config: on a simulated machine only.
	Code string

	managed func(f *frontend, admin http.Handler) // called when the host listens; may be nil
}

// keyTimeout bounds what Open asks of the cluster: the runtime cannot serve before it has its invocation key.
const keyTimeout = time.Minute

// Params assemble a Service.
type Params struct {
	Platform Platform // of a cluster
	Data     string   // directory of the projects' stores; made if it does not exist
	Mode     engine.Mode
	MaxCalls int
	Access   Access
	Limits   Limits
	Runtime  string // see Config; empty: exactly the running code
	Fetch    egress.Permissions
	Resolver egress.Resolver // nil: the machine's
	CORS     []string        // origins; see Config
	Shared   Shared

	NoFreshnessUnsafe bool // see Config
	Log               *slog.Logger

	// Waiting is told why the cluster does not answer, again and again, while Open waits for it until ctx ends. Without Waiting, Open
	// gives up after a minute.
	Waiting func(error)
	// Moving, if it is set, is told when projects begin to move to a policy, and when that has ended.
	Moving func(bool)

	registry *prometheus.Registry // nil: a new one
}

// Service is a running function runtime without its listeners. Close it when done.
type Service struct {
	// Constraint is the canonical constraint that the runtime's keys are bound to.
	Constraint string

	host     *functions.Host
	engine   *engine.Engine
	client   *client.Client
	keys     *workloadkeys.Keys
	registry *prometheus.Registry
	origins  []string
	log      *slog.Logger
	table    *postgres.Table // nil: the stores are files
	bound    *bound
}

// Open starts the engine and gets the runtime's invocation key from the cluster.
func Open(ctx context.Context, p Params) (*Service, error) {
	build, err := holder.Constraint(ctx, p.Platform.Place)
	// An SEV-SNP guest cannot name its own build, and needs no such name with a configured runtime.
	if err != nil && (p.Runtime == "" || !errors.Is(err, policy.ErrUnknownKernel)) {
		return nil, err
	}
	configured, err := runtimeOf(p.Runtime)
	if err != nil {
		return nil, err
	}
	if err := durable.MkdirAll(p.Data, 0o700); err != nil {
		return nil, err
	}
	if configured == "" {
		if configured, err = remembered(p.Data); err != nil {
			return nil, err
		}
	}
	if err := p.Limits.check(); err != nil {
		return nil, err
	}
	s := &Service{registry: p.registry, origins: p.CORS, log: p.Log}
	if s.registry == nil {
		s.registry = prometheus.NewRegistry()
	}
	if s.client, err = holder.Client(p.Platform.Place, 0); err != nil {
		return nil, err
	}
	// One budget for all that is kept between calls: what projects need, idle instances give up.
	budget := engine.NewBudget(int64(p.Limits.MemoryMiB) << 20)
	largest := p.Limits.largest()
	limits := largest.Engine()
	s.engine, err = engine.New(ctx, engine.Config{Mode: p.Mode, Budget: budget, Limits: limits, Code: p.Platform.Code})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	s.bound = &bound{build: build, runtime: cmp.Or(configured, build)}
	ask := func(ctx context.Context) (api.PublicKeyReply, error) { // any answer shows that the cluster is there, and knows the runtime
		key, err := s.client.PublicKey(ctx, functions.KeyRequest(s.bound.runtime))
		if err != nil {
			err = fmt.Errorf("asking the cluster for the runtime's public key: %w", err)
		}
		return key, err
	}
	_, err = await(ctx, p.Waiting, ask)
	if err == nil {
		err = s.learnHeir(ctx, p.Waiting)
	}
	if err == nil && configured == "" && s.bound.heir != "" { // the configuration comes first: with another runtime, the projects stay closed
		s.bound.runtime = s.bound.heir
		_, err = await(ctx, p.Waiting, ask)
	}
	s.Constraint = s.bound.runtime
	s.keys = workloadkeys.New(s.client, s.Constraint)
	if err == nil {
		s.table, err = p.Shared.open(ctx, &p)
	}
	if err == nil {
		err = s.awaitAcceptance(ctx, &p) // an old state does not move
	}
	if err == nil && s.bound.hands() {
		err = s.handOver(ctx, &p)
	}
	if err != nil {
		return nil, errors.Join(s.bound.admission(err), s.Close())
	}
	var table persist.Table
	if s.table != nil {
		table = s.table
	}
	s.host, err = newHost(ctx, p.Waiting, functions.Config{
		Table: table, Address: p.Shared.Address,
		Keys: s.keys, Runtime: s.Constraint, Runner: functions.NewRunner(s.engine),
		Files: persist.Dir(p.Data), Registers: s.registers(p.NoFreshnessUnsafe), NoFreshnessUnsafe: p.NoFreshnessUnsafe,
		MaxCalls: p.MaxCalls, Logger: p.Log, Clock: p.Platform.Clock,
		Largest: largest, Python: append([]string{filepath.Join(p.Data, "python")}, python.Folders(os.Getenv)...),
		Egress: egress.New(egress.Config{Permissions: p.Fetch, Resolver: p.Resolver, Clock: p.Platform.Clock}),
		Owners: p.Access.Owners, OpenToAnyOwner: p.Access.Anyone, Budget: budget, Registerer: s.registry,
		ProjectBytes: int64(p.Limits.ProjectMiB) << 20, DiskBytes: int64(p.Limits.DiskMiB) << 20, MaxProjects: p.Limits.Projects,
		TableBytes: int64(p.Limits.StoreMiB) << 20,
	})
	if err != nil {
		return nil, errors.Join(s.bound.admission(err), s.Close())
	}
	return s, nil
}

// askApprovers is the time between two tries to open a database that waits for approvers.
const askApprovers = 5 * time.Second

// waitsForApprovers reports whether a store opens when approvers have enabled its key, or have signed a lost rotation again.
func waitsForApprovers(err error) bool {
	return errors.Is(err, workloadkeys.ErrDisabled) || errors.Is(err, persist.ErrLostRotation)
}

// newHost waits while the cluster is silent, or does not give a version of the keys that the database needs. Without waiting, it tries once.
func newHost(ctx context.Context, waiting func(error), cfg functions.Config) (*functions.Host, error) {
	for {
		limited, cancel := context.WithTimeout(ctx, keyTimeout)
		host, err := functions.New(limited, cfg)
		silent := err != nil && limited.Err() != nil && ctx.Err() == nil
		if cancel(); waiting == nil || (!silent && !waitsForApprovers(err)) {
			return host, err
		}
		waiting(err)
		if err := pause.For(ctx, askApprovers); err != nil {
			return nil, err
		}
	}
}

// Handler returns the API.
func (s *Service) Handler() http.Handler { return allowOrigins(s.origins, s.host.Handler()) }

// Close ends the calls in flight and closes the stores.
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
	if s.client != nil {
		errs = append(errs, s.client.Close())
	}
	return errors.Join(errs...)
}

// runtimeOf reads what a configuration binds the runtime's keys to. It takes what lets later builds in by somebody's word, and no
// list of measurements: with one in it that its owners have not read, another program would have their keys.
func runtimeOf(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	c, err := policy.ReadConstraint(text)
	if err != nil {
		return "", fmt.Errorf("%w: runtime: %w", daemon.ErrConfig, err)
	}
	_, governed := c.Governed()
	signer := strings.HasPrefix(c.String(), "S:") && strings.Count(c.String(), "S:") == 1 && !strings.Contains(c.String(), "TD:") && !c.OtherMakers()
	if (!governed && !signer) || c.Insecure() {
		return "", fmt.Errorf("%w: runtime %.100q: write POLICY:<id>, or S:<signer> PROD:<n>, or leave it out for exactly this build", daemon.ErrConfig, text)
	}
	return c.String(), nil
}

// garbagePart is the part of limits.memory_mib by which the heap may grow before Go collects.
const garbagePart = 4

// Run opens the service and serves it on the configured addresses until ctx ends.
func Run(ctx context.Context, c *Config, p Platform, log *slog.Logger) error {
	params := Params{Platform: p, Data: c.Data, MaxCalls: c.MaxCalls, Limits: c.Limits, Runtime: c.Runtime, CORS: c.CORS, Log: log, NoFreshnessUnsafe: c.NoFreshnessUnsafe}
	file, err := clusterfile.ReadPinned(c.Cluster, p.Pinned)
	if errors.Is(err, fs.ErrNotExist) {
		return errNoCluster(c.Cluster)
	}
	if err != nil {
		return err
	}
	if err := p.Join(file); err != nil {
		return cli.Usagef("%s: %w", c.Cluster, err)
	}
	p.Data = c.Data
	if params.Mode, err = c.mode(); err != nil {
		return &cli.UsageError{Err: err}
	}
	if p.TEE.Kind() == enclave.SGX {
		params.Resolver = egress.FewLookups(net.DefaultResolver)
	}
	if params.Mode == engine.Compiler && p.TEE.Kind() == enclave.SGX {
		log.Warn("the compiler needs an enclave that is signed with an executable heap; otherwise EGo now terminates this process: write engine: interpreter")
	}
	if params.Fetch, err = c.Fetch.Permissions(); err != nil {
		return &cli.UsageError{Err: err}
	}
	if params.Access, err = c.access(); err != nil {
		return &cli.UsageError{Err: err}
	}
	if params.Shared, err = c.shared(); err != nil {
		return &cli.UsageError{Err: err}
	}
	if c.NoFreshnessUnsafe {
		log.Warn("no_freshness_unsafe: this machine's host can roll back the data of all projects; only callers who have seen newer data can detect it")
	}
	switch {
	case params.Access.Anyone:
		log.Warn("open_to_any_owner: anyone who can reach this function host may deploy projects, up to its limits")
	case len(params.Access.Owners) == 0:
		log.Warn("owners is empty: nobody may deploy; list owners in the configuration")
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
	defer heappace.Start(int64(c.Limits.MemoryMiB) << 20 / garbagePart)()
	params.registry = prometheus.NewRegistry()
	d := newFrontend(file.Endpoints, c.CORS, log)
	params.Waiting, params.Moving = d.waits, d.moving.Store
	if err := durable.MkdirAll(c.Data, 0o700); err != nil {
		return err
	}
	d.offerBackups(c.Data, admin.Addr(), file.ClusterID)
	d.config, d.maxCalls, d.managed = c, c.MaxCalls, p.managed
	c.tellStore(log)
	return d.serve(ctx, listener, admin, params.registry, func(ctx context.Context) (*Service, error) {
		s, err := Open(ctx, params)
		if err == nil {
			s.bound.advise(log)
			if params.Mode == engine.Interpreter && !s.engine.Translated() {
				log.Warn("JavaScript is interpreted: a build with the tag aot runs it about 100 times as fast, see docs/how-to/install.md")
			}
			d.open.Store(s) // scripts call as soon as they read the next line
			log.Info("ready", "api", listener.Addr(), "admin", admin.Addr(), "constraint", s.Constraint, "cluster", file.ClusterID)
		}
		return s, err
	})
}
