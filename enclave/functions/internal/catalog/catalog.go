// Package catalog knows which projects there are, where their stores are, and how much room they may take. [Files] is the catalog of a single
// host. [Table] is that of hosts which share a database.
package catalog

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// Catalog is implemented by Files and Table.
type Catalog interface {
	// Read returns the entry of a project, or nil.
	Read(id wire.ProjectID) *Entry
	// ReadAll is Read for several projects. Entries that do not come in time are nil.
	ReadAll(ctx context.Context, ids []wire.ProjectID) []*Entry
	Write(id wire.ProjectID, e *Entry) error
	// Owned calls f with the entries of an owner's projects, and counts those that it cannot read.
	Owned(ctx context.Context, owner ed25519.PublicKey, f func(wire.ProjectID, *Entry)) (unread int, err error)
	// Find returns up to most projects for each beginning of an id, beside those that have files on this host.
	Find(ctx context.Context, prefixes []string, most int) []wire.ProjectID
	// Stores names all stores, for a rotation.
	Stores(ctx context.Context) ([]string, error)
	// Backup adds all stores to a backup. Open opens a project, and returns the id that names its key.
	Backup(ctx context.Context, w *backup.Writer, open func(wire.ProjectID) (wire.ProjectID, error)) error

	// Known reports whether a project has a store. It asks the cluster for no key.
	Known(ctx context.Context, id wire.ProjectID) (bool, error)
	// CheckRoom returns ErrProjects if the project is new and there is no room for it.
	CheckRoom(ctx context.Context, id wire.ProjectID) error
	// Locate returns the id that names the key and the register of a project's store: the project's own, or that of a branch.
	Locate(ctx context.Context, id wire.ProjectID, mode Mode) (named wire.ProjectID, err error)
	// Options are those of a project's store. Files is the project's part of the local disk.
	Options(id, named wire.ProjectID, files persist.Files) persist.Options
	// Fits refuses a transaction for which the project has no room.
	Fits(ctx context.Context, id wire.ProjectID, grant *Grant, tx *persist.Tx) error
	// Closed counts what a store has written since its last Fits.
	Closed(id wire.ProjectID, grant *Grant, store *persist.Map)
	// Attended reports whether other hosts would look after the project's jobs now, if this one ended.
	Attended(ctx context.Context, id wire.ProjectID) bool

	// Images is where hosts leave evaluated programs for each other. It is nil on a single host.
	Images() *Images
}

// Mode says what Locate does if a project has no store.
type Mode int

// Modes of Locate.
const (
	Existing Mode = iota // it returns persist.ErrNotFound
	Create               // the store will be made
	Branch               // the store will be made in a branch, because another host has the project
)

// Config is what both catalogs need.
type Config struct {
	Files     persist.Files
	Keys      workloadkeys.Source
	Registers func(wire.ProjectID) persist.Register // nil without registers
	Pages     *persist.Cache
	Clock     func() time.Time
	Logger    *slog.Logger

	MaxProjects                         int
	ProjectBytes, DiskBytes, TableBytes int64
}

// fileBytes bounds the files of one project. Old and new pages are beside each other for a while.
func (c *Config) fileBytes() int64 { return 4*c.ProjectBytes + 32<<20 }

// Register returns the register of the cluster that an id names, or nil.
func (c *Config) Register(named wire.ProjectID) persist.Register {
	if c.Registers == nil {
		return nil
	}
	return c.Registers(named)
}

// OrLostRotation follows a message about a store that no key opens. A store names its version only if a rotation has changed it, so one that
// began under a lost version looks foreign.
func (c *Config) OrLostRotation() string {
	if !workloadkeys.Rotates(c.Keys) {
		return ""
	}
	return ". If a recovery has lost a rotation, the data is intact, and the approvers must repeat 'claviger key rotate'"
}

// StoreKeys returns the keys of the store that an id names.
func (c *Config) StoreKeys(named wire.ProjectID) stores.Keys {
	return stores.Keys{Source: c.Keys, Name: storeKeyName(named)}
}

// StoreOptions are those of a store with a register of its own. They lack its place.
func (c *Config) StoreOptions(store string, named wire.ProjectID) persist.Options {
	r := c.Register(named)
	// A store from a host without registers gets one now.
	return persist.Options{Name: store, Keys: c.StoreKeys(named), Register: r, AdoptRegister: r != nil, NoFreshnessUnsafe: r == nil, Cache: c.Pages}
}

// Errors of a catalog.
var (
	ErrProjects  = errors.New("functions: the runtime has reached its project limit")
	ErrDisk      = errors.New("functions: the disk quota is used up")
	ErrTableFull = errors.New("functions: the database quota for all projects is used up")
	ErrWriteRate = errors.New("functions: the project has exceeded its database write quota for ten minutes")
	// ErrElsewhere says that this host has no store of a project, and the cluster knows of one.
	ErrElsewhere = errors.New("functions: another function host has the project, or this one has lost its files")
)

// Entry describes a project whose store need not be open. Owners list their projects by it, and a host learns at its start which projects have
// work. A missing or damaged entry is written again from the store. After a deletion, the entry keeps the project's past.
type Entry struct {
	Owner    ed25519.PublicKey `cbor:"1,keyasint"`
	Project  string            `cbor:"2,keyasint"`
	Code     wire.CodeHash     `cbor:"3,keyasint"`
	Sequence uint64            `cbor:"4,keyasint"`
	Deployed int64             `cbor:"5,keyasint,omitempty"` // Unix milliseconds, if it is known
	Works    bool              `cbor:"6,keyasint,omitempty"` // it has schedules or jobs
	Deleted  bool              `cbor:"7,keyasint,omitempty"` // only the deployment is left
	Past     []byte            `cbor:"8,keyasint,omitempty"` // see history.End
	Bytes    int64             `cbor:"9,keyasint,omitempty"` // of a store in a Table, rounded up
	Plan
}

// Plan says when a project has work next, if that is far away and no job waits. No host opens the project for it until then.
type Plan struct {
	Due     int64 `cbor:"10,keyasint,omitempty"` // Unix milliseconds
	Planned int64 `cbor:"11,keyasint,omitempty"` // when the plan was made. It does not hold if the clock was turned back since
}

// Later returns when there is work, or the zero time if the plan does not say.
func (p *Plan) Later(now time.Time) (due time.Time) {
	if ms := now.UnixMilli(); p.Due != 0 && ms >= p.Planned && ms < p.Due {
		due = time.UnixMilli(p.Due)
	}
	return due
}

// StoreName is the name of a project's store.
func StoreName(id wire.ProjectID) string { return "project-" + id.String() }

// ProjectOf is the inverse of StoreName.
func ProjectOf(store string) (wire.ProjectID, bool) {
	text, ok := strings.CutPrefix(store, "project-")
	id, err := wire.ParseProjectID(text)
	return id, ok && err == nil
}

func storeKeyName(named wire.ProjectID) string { return "functions/store/" + named.String() }

// A project has one register, so its store can be at one site only. Its owner can begin it anew elsewhere, in a branch. There the store has its
// own key and register. The functions get another project key, because their code must not read what was encrypted at the first site.
// A branch is 16 random bytes. It is no secret: with other bytes the store does not open.
const branchSize = 16

// BranchOf returns the id that names the keys and the register of a branch. Nil is no branch.
func BranchOf(id wire.ProjectID, branch []byte) wire.ProjectID {
	if branch == nil {
		return id
	}
	return sha256.Sum256(framing.Fields("claviger/functions/branch/v1", id[:], branch))
}

func newBranch() []byte {
	branch := make([]byte, branchSize)
	_, _ = rand.Read(branch) // never fails
	return branch
}
