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

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
)

// KeySource gives the runtime the keys that the key service binds to its own
// measurement. Purposes are those of the key service: "x25519" gives the raw
// private key, "raw/32" and "aes-256" give 32 bytes.
type KeySource interface {
	Key(ctx context.Context, name, purpose string) (secret.Key, error)
}

// Config assembles a Host. Fields without a default are required.
//
// Code behind a field, other than Runner, must undo its runtime.LockOSThread before it returns. Otherwise Go ends a process that was
// built with the tag aot, because calls share coroutines.
type Config struct {
	// Keys is where all keys come from.
	Keys KeySource
	// Runtime is the canonical constraint of this runtime, to which Keys binds
	// them; callers and deployments name it.
	Runtime string
	// KeyStatement is a JSON document in which the key service states the public key
	// of the invocation key, for callers who cannot ask it: browsers. Default: none.
	KeyStatement json.RawMessage
	// Runner runs the bundles.
	Runner Runner
	// Python lists folders with Python interpreters, called claviger-python*.tar.gz. The folders need no trust, because code names its
	// interpreter by a hash. Only a project's first deployment with an interpreter needs the file.
	Python []string
	// Files holds the projects' stores, two files and a lock each.
	Files persist.Files
	// Table holds the stores instead, where several Hosts serve the same projects. Files then has only what this Host keeps to be
	// faster. The limits are for all Hosts of a Table, except DiskBytes.
	Table persist.Table
	// Address is the URL at which the other Hosts of the Table reach the Handler of this one, and no other.
	Address string
	// Peers sends requests to them: default one without a proxy.
	Peers http.RoundTripper
	// Registers gives the freshness register of a project's store. Each project
	// needs its own. Nil says that there are none yet: then only stores open that never had one.
	Registers func(ProjectID) persist.Register
	// NoFreshnessUnsafe must be set when Registers is nil. It accepts that the
	// machine's host can bring back an older state of a project, its deployment
	// included. Callers who have seen a newer one are then refused.
	NoFreshnessUnsafe bool
	// Owners are the Ed25519 public keys whose deployments are taken. No owners,
	// no deployments, unless OpenToAnyOwner. Who writes the list decides who may
	// use this machine, and about nothing else: it is not what keeps projects
	// apart, and projects already here go on when their owner leaves the list.
	Owners []ed25519.PublicKey
	// OpenToAnyOwner takes deployments of whoever has a key, up to the quotas:
	// every stranger may then fill them. Owners must be empty.
	OpenToAnyOwner bool
	// Budget is where the bytes of all that is kept between calls come from:
	// snapshots of programs, open stores, idle instances of the Runner if it
	// shares the budget. At least ProjectBytes, up to 64 MiB, and one program must fit. Default:
	// one of its own with 512 MiB.
	Budget *engine.Budget
	// ProjectBytes bounds the data of one project, code included, as persist
	// accounts for it: default 64 MiB. Of more than that the rest is on the disk. Its files may take four times as
	// much and 32 MiB, because old and new are beside each other for a while.
	ProjectBytes int64
	// DiskBytes bounds the files of all projects: default 8 GiB.
	DiskBytes int64
	// TableBytes bounds the data of all projects in the Table. Each project counts with its size rounded up to a power of two. Default: none,
	// other than what the Table has room for.
	//
	// A database keeps replaced pages for ten minutes. So one project may write about TableBytes in that time, or DiskBytes without it, and
	// at least what its files could take. The first 32 KiB of each commit do not count. Further writes are refused as busy.
	TableBytes int64
	// MaxProjects bounds how many projects there are: default 256. Those beyond
	// it that are here already stay.
	MaxProjects int
	// MaxOpen bounds how many projects are open at once; the longest unused are
	// closed. Default 64.
	MaxOpen int
	// MaxCalls bounds the calls in flight; others are refused as busy. One project
	// gets as many as are left for others, at most half. Default 64.
	MaxCalls int
	// Egress is the way out for functions that call fetch: default none. A project gets
	// as far as its own list says.
	Egress *egress.Client
	// Largest are the most that a project may ask for in its Settings: default
	// DefaultLimits. If it is set, the Runner has to allow it, as Limits.Engine says.
	Largest Limits
	// Registerer gets the metrics: default none.
	Registerer prometheus.Registerer
	// Clock is what functions see as the time: default time.Now. Nothing here
	// depends on it.
	Clock func() time.Time
	// Logger gets what the machine's host may know: default none.
	Logger *slog.Logger
}

func (c *Config) withDefaults() (Config, error) {
	d := *c
	for name, missing := range map[string]bool{
		"Keys": d.Keys == nil, "Runner": d.Runner == nil, "Files": d.Files == nil,
		"Address, for a Table":                 (d.Table == nil) != (d.Address == ""),
		"Runtime (1 to 4096 bytes)":            len(d.Runtime) == 0 || len(d.Runtime) > MaxRuntime,
		"Registers, or NoFreshnessUnsafe":      (d.Registers == nil) != d.NoFreshnessUnsafe,
		"Owners, or OpenToAnyOwner (not both)": d.OpenToAnyOwner && len(d.Owners) > 0,
		"Owners (Ed25519 public keys)":         slices.ContainsFunc(d.Owners, func(k ed25519.PublicKey) bool { return len(k) != ed25519.PublicKeySize }),
		"limits that are not negative":         d.ProjectBytes < 0 || d.DiskBytes < 0 || d.TableBytes < 0 || d.MaxProjects < 0 || d.MaxOpen < 0 || d.MaxCalls < 0,
	} {
		if missing {
			return d, fmt.Errorf("%w: set %s", ErrConfig, name)
		}
	}
	if err := wire.CheckLimits(wire.Limits(d.Largest)); err != nil {
		return d, fmt.Errorf("%w: Largest: %w", ErrConfig, err)
	}
	d.ProjectBytes = cmp.Or(d.ProjectBytes, 64<<20)
	d.DiskBytes = cmp.Or(d.DiskBytes, 8<<30)
	d.MaxProjects = cmp.Or(d.MaxProjects, 256)
	d.MaxOpen = cmp.Or(d.MaxOpen, 64)
	if d.Budget == nil {
		d.Budget = engine.NewBudget(512 << 20)
	}
	if most := min(project.MostPages, d.ProjectBytes) + project.StoreBytes + 2*d.Runner.Largest(); d.Budget.Limit() < most {
		return d, fmt.Errorf("%w: a Budget of %d bytes is too small for one project, which needs %d", ErrConfig, d.Budget.Limit(), most)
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

// Runner loads bundles. NewRunner makes one of the JavaScript engine.
type Runner interface {
	project.Runner
	Load(ctx context.Context, code []byte) (Program, error)
}

// Program is a loaded bundle. Every call starts from the same state.
type Program interface{ project.Program }

// NewRunner adapts the engine. The caller closes the engine after the Host. Both should share a budget.
func NewRunner(e *engine.Engine) Runner { return engineRunner{project.EngineRunner{Engine: e}} }

type engineRunner struct{ project.EngineRunner }

func (r engineRunner) Load(ctx context.Context, code []byte) (Program, error) {
	return r.LoadWithin(ctx, engine.Bundle{Code: code})
}
