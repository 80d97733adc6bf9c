package functions

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/functions/egress"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/internal/turns"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/internal/stores"
)

// KeySource gives the runtime the keys that the key service binds to its own
// measurement. Purposes are those of the key service: "x25519" gives the raw
// private key, "raw/32" and "aes-256" give 32 bytes.
type KeySource interface {
	Key(ctx context.Context, name, purpose string) (secret.Key, error)
}

// Config assembles a Host. Fields without a default are required.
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
	if err := wire.CheckLimits(d.Largest); err != nil {
		return d, fmt.Errorf("%w: Largest: %w", ErrConfig, err)
	}
	d.ProjectBytes = orDefault(d.ProjectBytes, 64<<20)
	d.DiskBytes = orDefault(d.DiskBytes, 8<<30)
	d.MaxProjects = orDefault(d.MaxProjects, 256)
	d.MaxOpen = orDefault(d.MaxOpen, 64)
	if d.Budget == nil {
		d.Budget = engine.NewBudget(512 << 20)
	}
	if most := min(mostPages, d.ProjectBytes) + storeBytes + 2*d.Runner.Largest(); d.Budget.Limit() < most {
		return d, fmt.Errorf("%w: a Budget of %d bytes does not hold one project: %d", ErrConfig, d.Budget.Limit(), most)
	}
	d.MaxCalls = orDefault(d.MaxCalls, 64)
	if d.Clock == nil {
		d.Clock = time.Now
	}
	if d.Logger == nil {
		d.Logger = slog.New(slog.DiscardHandler)
	}
	return d, nil
}

func orDefault[T int | int64](v, d T) T {
	if v == 0 {
		return d
	}
	return v
}

// Host is the runtime inside the enclave. It is safe for concurrent use.
type Host struct {
	process
	cfg     Config
	group   persist.Group // of all stores, for backups
	cards   cardBox
	worker  *worker
	common  *common // of the Hosts of a Table; nil without
	toPeers http.Client
	uses    uses

	rotation     *stores.Rotation
	stopRotation func()

	moving  atomic.Pointer[moving] // set in both Hosts by MoveTo
	routed  sync.Once
	handler http.Handler

	mu       sync.Mutex // guards the rest
	projects map[ProjectID]*project
	clock    uint64 // counts uses of projects
	closed   bool
}

// process is what a Host shares with its successor: see MoveTo.
type process struct {
	keys       keylife.Source
	invocation invocationKeys
	stopWatch  func() // ends the watch over keys
	window     *window
	permits    chan struct{}           // one token per call in flight
	running    *turns.Shares[*project] // instances, for calls that run
	budget     *engine.Budget
	loading    chan struct{}  // programs that are being loaded, as many as half of the budget has room for
	bodies     *engine.Budget // of HTTP bodies
	disk       *disk
	pages      *persist.Cache // of all stores
	fileCards  *cards
	metrics    *metrics
	lately     *lately
	terms      *terms
	marks      marks

	worthKeeping time.Duration
}

// pagesShare is the part of the budget that the pages of stores may have in memory. Each store has reserved as much as it could have there.
const pagesShare = 8

// New gets the invocation key and assembles a Host. Projects are opened when somebody calls, or when they have to do
// something by themselves.
func New(ctx context.Context, cfg Config) (*Host, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	keys := keylife.Of(cfg.Keys)
	if _, err := keys.Refresh(ctx); err != nil {
		return nil, fmt.Errorf("functions: asking for the versions of the keys: %w", err)
	}
	invocation, err := getInvocationKeys(ctx, keys)
	if err != nil {
		return nil, err
	}
	fileCards := &cards{files: cfg.Files, keys: invocation}
	h := &Host{cfg: cfg, projects: map[ProjectID]*project{}, process: process{
		keys: keys, invocation: invocation, fileCards: fileCards, marks: marks{invocation, fileCards},
		window: newWindow(sessionCalls, newSessions(invocation)), budget: cfg.Budget, bodies: engine.NewBudget(bodyBytes),
		permits: make(chan struct{}, cfg.MaxCalls), running: turns.NewShares[*project](cfg.Runner.Concurrency()), worthKeeping: worthKeeping, lately: newLately(),
		terms: &terms{over: map[projectLife]term{}}, pages: persist.NewCache(int(min(mostPages, cfg.Budget.Limit()/pagesShare))),
		loading: make(chan struct{}, max(1, cfg.Budget.Limit()/2/max(1, cfg.Runner.Largest()))),
	}}
	mostHere := cfg.MaxProjects
	if cfg.Table != nil {
		mostHere = maxCatalogue
	}
	if h.disk, err = openDisk(cfg.Files, mostHere, 4*cfg.ProjectBytes+32<<20, cfg.DiskBytes); err != nil {
		return nil, err
	}
	if h.metrics, err = newMetrics(h, cfg.Registerer); err != nil {
		return nil, err
	}
	h.stopWatch = h.watchKeys(cfg.Logger)
	if _, err := h.start(ctx, func() error { return nil }); err != nil {
		h.stopWatch()
		return nil, err
	}
	return h, nil
}

// start joins the other Hosts, if there is a Table, and begins the work that nobody waits for. Joined comes between the two, and can call it off.
func (h *Host) start(ctx context.Context, joined func() error) (_ *Host, err error) {
	cfg := &h.cfg
	h.rotation, h.stopRotation = h.newRotation(), func() {}
	if cfg.Table != nil {
		h.toPeers.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse } // the network decides no addresses
		if h.toPeers.Transport = cfg.Peers; cfg.Peers == nil {
			h.toPeers.Transport = &http.Transport{MaxIdleConnsPerHost: 2 * peerAhead, IdleConnTimeout: time.Minute}
		}
		if h.common, err = openCommon(ctx, h); err != nil {
			return nil, err
		}
		if err = h.announce(ctx, h.arrives()); err == nil {
			err = joined()
		}
		if err == nil {
			err = h.common.register(cfg.Registerer)
		}
		if err != nil {
			if h.moving.Load() != nil {
				h.callOff(ctx)
			}
			h.common.stop = func() {} // it has not begun
			return nil, errors.Join(err, h.common.close())
		}
		h.cards = h.common
		h.worker = newWorker(h)
		if m := h.moving.Load(); m != nil {
			m.from.stopRotation() // the cluster keeps the version of its files until they are empty
			m.begin()
		}
		h.common.begin()
		h.rotate()
		for _, id := range h.arrives() {
			h.worker.wake(id)
		}
		return h, nil
	}
	h.cards, h.worker = h.fileCards, newWorker(h)
	h.rotate()
	here := h.disk.projects()
	h.worker.aside(func(ctx context.Context) { // there may be very many
		for _, id := range here {
			if c := h.cards.read(id); ctx.Err() == nil && (c == nil || c.Works) {
				h.worker.wake(id)
			}
		}
	})
	return h, nil
}

// PublicKey returns the newest raw X25519 key that calls are sealed to. Clients do not
// take it from here but from the key service.
func (h *Host) PublicKey() []byte { return h.invocation.Newest().identity.Recipient().Bytes() }

var errClosed = errors.New("functions: the runtime is shutting down")

// Close closes all projects' stores. Calls in flight end first; later ones fail. Those whose callers do not wait run again
// after the next start.
func (h *Host) Close() error {
	h.stopWatch()
	h.worker.close()
	h.mu.Lock()
	h.closed = true
	var list []*project
	for id, p := range h.projects {
		list = append(list, p)
		delete(h.projects, id)
	}
	h.mu.Unlock()
	var errs []error
	if m := h.moving.Load(); m != nil && m.to == h {
		errs = append(errs, m.from.Close())
	}
	for _, p := range list {
		errs = append(errs, p.close())
	}
	if h.common != nil {
		errs = append(errs, h.common.close())
	}
	return errors.Join(errs...)
}

func (h *Host) random(p []byte) error {
	_, err := rand.Read(p)
	return err
}
