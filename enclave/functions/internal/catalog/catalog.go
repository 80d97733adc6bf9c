// Package catalog tracks which projects exist, where their stores are, and how much space they may use. [Files] is the
// catalog of a single function host that keeps its stores in files. [Table] is the catalog of hosts that share a
// database.
//
// Many functions here take a key id. That is the id which names a store's encryption key and its rollback register. It is
// the project's id, unless the store is a branch (see [BranchOf]).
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
	"github.com/claviger/claviger/internal/workload/stores"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// Catalog is implemented by Files and Table.
type Catalog interface {
	// Read returns the entry of a project, or nil if it is missing or cannot be read.
	Read(id wire.ProjectID) *Entry
	// ReadAll is like Read for several projects. Entries that could not be read before ctx ended are nil.
	ReadAll(ctx context.Context, ids []wire.ProjectID) []*Entry
	// Write replaces the entry of a project.
	Write(id wire.ProjectID, e *Entry) error
	// Owned calls f with the entry of each project of an owner. It returns how many entries it could not read.
	Owned(ctx context.Context, owner ed25519.PublicKey, f func(wire.ProjectID, *Entry)) (unread int, err error)
	// Find returns the projects whose hexadecimal id starts with one of the prefixes, up to limit for each prefix. It
	// does not search the projects that have files on this host, which Disk.Projects lists.
	Find(ctx context.Context, prefixes []string, limit int) []wire.ProjectID
	// Stores returns the names of all stores, for a key rotation.
	Stores(ctx context.Context) ([]string, error)
	// ClaimedState returns the digest of the newest state in a project's store. It does not open the store, and does not request any key
	// from the cluster, so the answer is not authenticated.
	ClaimedState(ctx context.Context, id wire.ProjectID) ([32]byte, error)
	// Backup adds all stores to a backup. The callback must open a project and return its key id.
	Backup(ctx context.Context, w *backup.Writer, open func(wire.ProjectID) (wire.ProjectID, error)) error

	// Known reports whether a project has a store. It does not request any key from the cluster.
	Known(ctx context.Context, id wire.ProjectID) (bool, error)
	// CheckRoom returns ErrProjects if the project is new and the limit on the number of projects has been reached.
	CheckRoom(ctx context.Context, id wire.ProjectID) error
	// Locate returns the key id of a project's store, which is the project's own id or that of a branch.
	Locate(ctx context.Context, id wire.ProjectID, mode Mode) (keyID wire.ProjectID, err error)
	// Options returns the options for opening a project's store. The given Files are the project's part of the local disk.
	Options(id, keyID wire.ProjectID, files persist.Files) persist.Options
	// Fits returns an error if a transaction would exceed the project's quotas. The Grant caches the store's quota usage.
	Fits(ctx context.Context, id wire.ProjectID, grant *Grant, tx *persist.Tx) error
	// Closed accounts for what a store has written between the last call of Fits and being closed.
	Closed(id wire.ProjectID, grant *Grant, store *persist.Map)
	// Attended reports whether other hosts would run the project's jobs if this host stopped now.
	Attended(ctx context.Context, id wire.ProjectID) bool

	// Images returns the cache through which hosts share evaluated programs. It returns nil on a single host.
	Images() *Images
}

// Mode says what Locate does if a project has no store.
type Mode int

// Modes of Locate.
const (
	MustExist    Mode = iota // Locate returns persist.ErrNotFound
	CreateStore              // the caller is going to create the store
	CreateBranch             // the caller is going to create the store as a branch, because another site has the project
)

// Config is the configuration of Files and Table.
type Config struct {
	Files     persist.Files
	Keys      workloadkeys.Source
	Registers func(wire.ProjectID) persist.Register // nil if the host uses no rollback registers
	Pages     *persist.Cache
	Clock     func() time.Time
	Logger    *slog.Logger

	MaxProjects                         int
	ProjectBytes, DiskBytes, TableBytes int64
}

// maxFileBytes returns the disk quota for the files of one project: four times ProjectBytes, plus 32 MiB. It is well above
// ProjectBytes, because old and new pages coexist for a while.
func (c *Config) maxFileBytes() int64 { return 4*c.ProjectBytes + 32<<20 }

// ClusterRegister returns the rollback register for a key id, or nil if the host uses no registers.
func (c *Config) ClusterRegister(keyID wire.ProjectID) persist.Register {
	if c.Registers == nil {
		return nil
	}
	return c.Registers(keyID)
}

// OrLostRotation returns a sentence to append to an error message about a store that no key can decrypt, or "" if the keys
// do not rotate. Such a store usually belongs to another runtime. The sentence names a second possible cause: a recovery of
// the cluster may have lost the key rotation under which the store was created. The two causes look the same, because a
// store records its key version only once a rotation has changed that version.
func (c *Config) OrLostRotation() string {
	if !workloadkeys.Rotates(c.Keys) {
		return ""
	}
	return ". If a recovery has lost a rotation, the data is intact, and the approvers must run 'claviger repair'"
}

// StoreKeys returns the encryption keys of the store with the given key id.
func (c *Config) StoreKeys(keyID wire.ProjectID) stores.Keys {
	return stores.Keys{Source: c.Keys, Name: storeKeyName(keyID)}
}

// StoreOptions returns the options for a store that has its own rollback register. The caller must still set the store's
// location, which is either Files or Table.
func (c *Config) StoreOptions(store string, keyID wire.ProjectID) persist.Options {
	r := c.ClusterRegister(keyID)
	return persist.Options{
		Name:              store,
		Keys:              c.StoreKeys(keyID),
		Register:          r,
		AdoptRegister:     r != nil, // a store that was created without a register gets one now
		NoFreshnessUnsafe: r == nil,
		Cache:             c.Pages,
	}
}

// Errors of a catalog.
var (
	ErrProjects  = errors.New("functions: the runtime has reached its project limit")
	ErrDisk      = errors.New("functions: the disk quota is used up")
	ErrTableFull = errors.New("functions: the database quota for all projects is used up")
	ErrWriteRate = errors.New("functions: the project has exceeded its database write quota for ten minutes")
	// ErrElsewhere reports that this host has no store for a project, although the cluster knows that one exists.
	ErrElsewhere = errors.New("functions: another function host has the project, or this one has lost its files")
)

// Entry describes a project, so that its store does not have to be opened. Entries are used to list an owner's projects,
// and to find the projects with background work when a host starts. A missing or damaged entry is rebuilt from the store.
// After a project has been deleted, its entry keeps the remainder of its history.
type Entry struct {
	Owner    ed25519.PublicKey `cbor:"1,keyasint"`
	Project  string            `cbor:"2,keyasint"`
	Code     wire.CodeHash     `cbor:"3,keyasint"`
	Sequence uint64            `cbor:"4,keyasint"`
	Deployed int64             `cbor:"5,keyasint,omitempty"` // Unix milliseconds; 0 if unknown
	Works    bool              `cbor:"6,keyasint,omitempty"` // the project has schedules or jobs
	Deleted  bool              `cbor:"7,keyasint,omitempty"` // the project was deleted, and only its deployment remains
	Past     []byte            `cbor:"8,keyasint,omitempty"` // what remains of a deleted project's history; see history.End
	Bytes    int64             `cbor:"9,keyasint,omitempty"` // the size of a store in a Table, rounded up
	Plan
	// Rekeyed is a hash of a key version, and of the digest of a state of the store that needs no older version. It says nothing
	// about any other state, so it stays true whatever is written or restored.
	Rekeyed []byte `cbor:"12,keyasint,omitempty"`
}

// Plan records when a project's next work is due. It is set only if that time is far away and no job is waiting. Before
// that time, no host opens the project to look for work.
type Plan struct {
	Due     int64 `cbor:"10,keyasint,omitempty"` // Unix milliseconds
	Planned int64 `cbor:"11,keyasint,omitempty"` // when the plan was made; the plan is void if the clock shows an earlier time
}

// Later returns the future time at which work is due. It returns the zero time if there is no plan, if the plan is
// void, or if the work is already due.
func (p *Plan) Later(now time.Time) (due time.Time) {
	if ms := now.UnixMilli(); p.Due != 0 && ms >= p.Planned && ms < p.Due {
		due = time.UnixMilli(p.Due)
	}
	return due
}

// StoreName returns the name of a project's store.
func StoreName(id wire.ProjectID) string { return "project-" + id.String() }

// ProjectOf is the inverse of StoreName.
func ProjectOf(store string) (wire.ProjectID, bool) {
	text, ok := strings.CutPrefix(store, "project-")
	id, err := wire.ParseProjectID(text)
	return id, ok && err == nil
}

func storeKeyName(keyID wire.ProjectID) string { return "functions/store/" + keyID.String() }

// branchSize is the length of a branch in bytes.
const branchSize = 16

// BranchOf returns the key id of a project's branch. For a nil branch, that is the project's own id.
//
// A project has one rollback register, so its store can exist at only one site. The owner can start the project afresh
// at another site, as a branch. The store of a branch has its own key and register. The functions in a branch also get
// another project key, because they must not decrypt what was encrypted at the first site.
//
// The argument branch holds the random bytes that identify a branch. They need no protection, because the store does not
// open with other bytes.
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
