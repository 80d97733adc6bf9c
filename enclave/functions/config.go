package functions

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// KeySource gives the runtime the keys that the key service binds to the runtime's measurement. The purposes are those of the
// key service: "x25519" returns a raw private key, and "raw/32" and "aes-256" return 32 bytes.
type KeySource interface {
	Key(ctx context.Context, name, purpose string) (secret.Key, error)
}

// DefaultLimits is a copy of the limits that apply to projects that request no others. The exception is Limits.Snapshot, whose
// default the host's operator chooses.
var DefaultLimits = wire.DefaultLimits

// Config configures a Host. Fields without a default are required.
//
// If a callback or interface in a field other than Runner calls runtime.LockOSThread, it must unlock the thread before it
// returns. Otherwise Go terminates a process that was built with the tag aot, because calls share coroutines.
type Config struct {
	// Keys is the source of all keys.
	Keys KeySource
	// Runtime is the canonical constraint of this runtime, to which Keys binds its keys. Calls and deployments name it.
	Runtime string
	// KeyStatement is the key service's signed JSON statement of the public invocation key. It is for callers that cannot ask
	// the key service, such as browsers. Default: none.
	KeyStatement json.RawMessage
	// Runner runs the bundles.
	Runner Runner
	// Python lists folders that contain Python interpreters, named claviger-python*.tar.gz. The folders need not be trusted,
	// because code names its interpreter by a hash. Only a project's first deployment with an interpreter needs the file.
	Python []string
	// Files holds the projects' stores. Each store has two files and a lock.
	Files persist.Files
	// Table is a database that holds the stores instead, so that several Hosts can serve the same projects. Files then holds only
	// this Host's caches. The limits apply to all Hosts of a Table together, except DiskBytes.
	Table persist.Table
	// Address is the URL at which the other Hosts of the Table reach this Host's Handler. It must lead to this Host only.
	Address string
	// Peers sends requests to the other Hosts. Default: a transport without a proxy.
	Peers http.RoundTripper
	// Registers returns the rollback register of a project's store. Each project needs its own.
	Registers func(client.ProjectID) persist.Register
	// NoFreshnessUnsafe must be set if Registers is nil. It accepts that the untrusted host can roll back a project, including
	// its deployment. It is for local tests, and only clients with Target.NoFreshnessUnsafe call such a Host.
	NoFreshnessUnsafe bool
	// ShowLogsUnsafe sends logs, stacks and a worker's exceptions to every caller. It is for local tests.
	ShowLogsUnsafe bool
	// Paused is asked before a call or an owner's request starts. If it returns an error, the request is refused as busy, with the
	// error's text. It is for a time in which the cluster is known to confirm no write. The request waits for the answer, so that
	// must come within seconds. Default: never paused.
	Paused func() error
	// FollowKeys calls react at once, and again whenever it has refreshed the live versions of Keys, until ctx ends. It is for a
	// process that already polls its cluster. Default: the Host polls Keys itself.
	FollowKeys func(ctx context.Context, react func())
	// Owners are the Ed25519 public keys whose deployments are accepted. If it is empty, nobody can deploy, unless OpenToAnyOwner
	// is set. The list only decides who may use this machine. The isolation of projects does not depend on it, and existing
	// projects keep running when their owner is removed from it.
	Owners []ed25519.PublicKey
	// OpenToAnyOwner accepts deployments that are signed with any key, so anybody can use up the quotas. Owners must be empty.
	OpenToAnyOwner bool
	// Budget limits the memory of everything that is kept between calls: snapshots of programs, open stores, and the Runner's
	// idle instances if it shares the budget. It must fit one program, plus ProjectBytes or 64 MiB, whichever is less.
	// Default: a separate budget of 512 MiB.
	Budget *engine.Budget
	// ProjectBytes bounds the data of one project, including its code, as package persist counts it. Default: 64 MiB. Data beyond
	// 64 MiB is kept only on disk. The project's files may use four times ProjectBytes plus 32 MiB, because old and new data
	// coexist for a while.
	ProjectBytes int64
	// DiskBytes bounds the files of all projects. Default: 8 GiB.
	DiskBytes int64
	// TableBytes bounds the data of all projects in the Table. Each project counts with its size rounded up to a power of two.
	// Default: only the capacity of the Table.
	//
	// It also limits writes, because a database keeps replaced pages for ten minutes. In that time, one project may write about
	// TableBytes (or DiskBytes, if TableBytes is zero), and at least as much as its files could use. The first 32 KiB of each
	// commit do not count. Further writes are refused as busy.
	TableBytes int64
	// MaxProjects bounds the number of projects. Existing projects beyond the limit are kept. Default: 256.
	MaxProjects int
	// MaxOpen bounds how many projects are open at once. The least recently used ones are closed. Default: 64.
	MaxOpen int
	// MaxCalls bounds the calls in flight. Further calls are refused as busy. A project may not occupy more of these slots
	// than remain free for other projects, so it gets at most half of MaxCalls. Default: 64.
	MaxCalls int
	// Egress is the HTTP client for functions that call fetch. A project can reach only the origins in its own list. Default: none.
	Egress *egress.Client
	// Largest are the highest limits that a project may request in its Settings. If it is set, the Runner must allow them; see
	// Limits.Engine. Default: DefaultLimits.
	Largest client.Limits
	// Registerer receives the metrics. Default: none.
	Registerer prometheus.Registerer
	// Clock returns the time that functions see. No guarantee of the Host depends on it. Default: time.Now.
	Clock func() time.Time
	// Logger receives only information that the untrusted host may know. Default: none.
	Logger *slog.Logger
}

func (c *Config) check() error {
	badOwnerKey := slices.ContainsFunc(c.Owners, func(k ed25519.PublicKey) bool { return len(k) != ed25519.PublicKeySize })
	negativeLimit := min(c.ProjectBytes, c.DiskBytes, c.TableBytes) < 0 || min(c.MaxProjects, c.MaxOpen, c.MaxCalls) < 0
	for _, field := range []struct {
		name    string
		invalid bool
	}{
		{"Keys", c.Keys == nil},
		{"Runner", c.Runner == nil},
		{"Files", c.Files == nil},
		{"Address, for a Table", (c.Table == nil) != (c.Address == "")},
		{"Runtime (1 to 4096 bytes)", len(c.Runtime) == 0 || len(c.Runtime) > client.MaxRuntime},
		{"Registers, or NoFreshnessUnsafe", (c.Registers == nil) != c.NoFreshnessUnsafe},
		{"Owners, or OpenToAnyOwner (not both)", c.OpenToAnyOwner && len(c.Owners) > 0},
		{"Owners (Ed25519 public keys)", badOwnerKey},
		{"limits that are not negative", negativeLimit},
	} {
		if field.invalid {
			return fmt.Errorf("%w: set %s", client.ErrConfig, field.name)
		}
	}
	if err := wire.CheckLimits(wire.Limits(c.Largest)); err != nil {
		return fmt.Errorf("%w: Largest: %w", client.ErrConfig, err)
	}
	return nil
}

// withDefaults checks the configuration, and returns a copy with the defaults filled in.
func (c *Config) withDefaults() (Config, error) {
	d := *c
	if err := d.check(); err != nil {
		return d, err
	}
	d.ProjectBytes = cmp.Or(d.ProjectBytes, 64<<20)
	d.DiskBytes = cmp.Or(d.DiskBytes, 8<<30)
	d.MaxProjects = cmp.Or(d.MaxProjects, 256)
	d.MaxOpen = cmp.Or(d.MaxOpen, 64)
	if d.Budget == nil {
		d.Budget = engine.NewBudget(512 << 20)
	}
	// The budget must fit one open store with its entries, and twice the size of the largest program.
	needed := min(project.MostPages, d.ProjectBytes) + project.StoreBytes + 2*d.Runner.Largest()
	if d.Budget.Limit() < needed {
		return d, fmt.Errorf("%w: a Budget of %d bytes is too small for one project, which needs %d", client.ErrConfig, d.Budget.Limit(), needed)
	}
	d.MaxCalls = cmp.Or(d.MaxCalls, 64)
	if d.Clock == nil {
		d.Clock = time.Now
	}
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	return d, nil
}

// Runner loads bundles. NewRunner returns one that uses the JavaScript engine.
type Runner interface {
	project.Runner
	Load(ctx context.Context, code []byte) (Program, error)
}

// Program is a loaded bundle. Every call starts from the same state.
type Program interface{ project.Program }

// NewRunner returns a Runner that uses e. The caller closes the engine after the Host. Both should share one budget.
func NewRunner(e *engine.Engine) Runner { return engineRunner{project.EngineRunner{Engine: e}} }

type engineRunner struct{ project.EngineRunner }

func (r engineRunner) Load(ctx context.Context, code []byte) (Program, error) {
	return r.LoadWithin(ctx, engine.Bundle{Code: code})
}
