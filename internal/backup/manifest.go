// Package backup is the form of backups of apps and function hosts. A backup is a ZIP file without compression: one member for each store, as
// package persist copies it, and last the manifest, which the enclave has signed. A backup that was cut has no manifest. The stores of a database are
// one member, and the manifest lists only those that have a register of their own. So it stays small with any number of projects.
//
// The enclave has opened every page that it copied, and signs the hashes of all members. So whoever can verify the signature knows without a key
// that the data is whole.
package backup

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Limits of a manifest.
const (
	MaxStores   = 1 << 18   // that it lists
	MaxManifest = 256 << 20 // bytes
	maxFiles    = MaxStores + 16
	maxCommas   = 12 * MaxStores // an empty entry has three bytes, and takes forty times that in memory
)

// A manifest has the lowest version that fits, so that older releases can read it. Most have none.
const (
	largeVersion  = 2 // with a database, or with a longer list than firstMost
	newestVersion = 3 // with Keys
	firstMost     = 1 << 14
)

// Errors of reading.
var (
	// ErrNone says that a file is no backup.
	ErrNone = errors.New("not a backup: create one with 'claviger backup create'")
	// ErrDamaged says that a backup is not as it was written.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrSignature says that a manifest is not the word of the enclaves that it names.
	ErrSignature = errors.New("the enclave's signature on the backup's manifest is invalid: it was changed, or assembled from several backups")
)

// policyPrefix begins the constraint of data that belongs to a policy. Its id follows.
const policyPrefix = "POLICY:"

// Manifest says what a backup has.
type Manifest struct {
	Version    uint64       `json:"version,omitempty"` // of the format; see package statefile
	App        string       `json:"app,omitempty"`     // name; empty: a function host
	Cluster    api.ID       `json:"cluster"`
	Constraint string       `json:"constraint"`          // that keys and registers belong to
	Moment     time.Time    `json:"moment"`              // by the machine's clock
	Database   *Database    `json:"database,omitempty"`  // nil: the stores are files
	Stores     []Store      `json:"stores"`              // of a database, only those with a register of their own
	Files      []File       `json:"files,omitempty"`     // that lie beside the stores
	Left       []Left       `json:"left_out,omitempty"`  // stores that could not be copied
	Keys       *KeyVersions `json:"keys,omitempty"`      // nil: all keys are of version 1
	Signature  []byte       `json:"signature,omitempty"` // Ed25519, by the key of KeyRequest
	AppKeys    *AppKeys     `json:"app_keys,omitempty"`  // only with Keys; nil: the backup does not say
}

// AppKeys says which versions of App.Key and App.Seal the data in the stores may need. The stores open without them. Earlier releases verify a
// manifest without this member, so it has a signature of its own.
type AppKeys struct {
	Oldest    uint64 `json:"oldest"`
	Signature []byte `json:"signature"`
}

func (m *Manifest) appKeysMessage() []byte {
	return framing.Fields("claviger/backup/app-keys/v1", m.Signature, binary.BigEndian.AppendUint64(nil, m.AppKeys.Oldest))
}

// KeyVersions says which versions of a policy's keys a backup needs. It ends when Oldest is retired.
type KeyVersions struct {
	Oldest uint64 `json:"oldest"` // that opens a store, or has signed
	Signer uint64 `json:"signer"`
}

// OldestKey returns the version whose retirement ends the backup's stores.
func (m *Manifest) OldestKey() uint64 { return m.keyVersions().Oldest }

func (m *Manifest) keyVersions() KeyVersions {
	if m.Keys == nil {
		return KeyVersions{1, 1}
	}
	return *m.Keys
}

// Store is a store as it was at the moment.
type Store struct {
	Name     string `json:"name"`               // of its file
	Register string `json:"register,omitempty"` // name; empty for a store without one
	Version  uint64 `json:"version,omitempty"`  // that the register had
	State    api.ID `json:"state"`              // digest of the newest version
	Bytes    int64  `json:"bytes,omitzero"`     // of its member; none in a database
	SHA256   api.ID `json:"sha256,omitzero"`
}

// Database is the member with the stores of a database.
type Database struct {
	Schema string   `json:"schema,omitempty"` // of PostgreSQL; empty for another kind of table
	Stores int      `json:"stores"`
	Bytes  int64    `json:"bytes"`
	SHA256 api.ID   `json:"sha256"`
	Others []string `json:"others,omitempty"` // stores with a name that the app could have, which belong to another app or build
}

// File is a small file beside the stores.
type File struct {
	Name    string `json:"name"`
	Content []byte `json:"content"`
}

// Left is a store that is not in the backup.
type Left struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// Owner names the app, or all function hosts.
func (m *Manifest) Owner() string { return cmp.Or(m.App, "functions") }

// What says in words whose backup it is.
func (m *Manifest) What() string {
	switch {
	case m.App != "":
		return "the app " + m.App
	case m.Database == nil:
		return "a function host"
	case m.Database.Stores == 2: // one is the hosts' own
		return "the function hosts with 1 project"
	}
	return fmt.Sprintf("the function hosts with %d projects", m.Database.Stores-1)
}

// Size returns how many stores the backup has, and their bytes.
func (m *Manifest) Size() (stores int, bytes int64) {
	if d := m.Database; d != nil {
		return d.Stores, d.Bytes
	}
	for i := range m.Stores {
		bytes += m.Stores[i].Bytes
	}
	return len(m.Stores), bytes
}

// RegisterPrefix begins the names of the registers that stores of this owner have. Other registers hold other things than states: one of them
// says who may read all data.
func (m *Manifest) RegisterPrefix() string { return m.Owner() + "/store/" }

// KeyName names the key that signs manifests.
func (m *Manifest) KeyName() string { return m.Owner() + "/backup" }

// KeyPurpose is the purpose of that key.
const KeyPurpose = "ed25519"

// KeyRequest asks a cluster for the public half of the key that signs.
func (m *Manifest) KeyRequest() api.PublicKeyRequest {
	return api.PublicKeyRequest{Constraint: m.Constraint, Name: m.KeyName(), Purpose: KeyPurpose, Version: api.Version{Generation: api.FirstGeneration, Counter: m.keyVersions().Signer}}
}

func (m *Manifest) message() ([]byte, error) {
	unsigned := *m
	unsigned.Signature, unsigned.AppKeys = nil, nil
	size, err := unsigned.size("")
	if err != nil {
		return nil, err
	}
	// This is framing.Fields without a second copy of the list. Ed25519 needs the whole message in memory.
	front := binary.BigEndian.AppendUint32(framing.Fields("claviger/backup/v1"), uint32(size))
	text := bytes.NewBuffer(append(make([]byte, 0, len(front)+size), front...))
	err = unsigned.encode(text, "")
	return text.Bytes(), err
}

// Sign signs the manifest.
func (m *Manifest) Sign(key ed25519.PrivateKey) error {
	m.Moment = m.Moment.UTC().Truncate(time.Second)
	if m.Database != nil || max(len(m.Stores), len(m.Files), len(m.Left)) > firstMost {
		m.Version = largeVersion
	}
	if m.Keys != nil {
		m.Version = newestVersion
	}
	if err := m.check(); err != nil {
		return err
	}
	text, err := m.message()
	if err != nil {
		return err
	}
	if m.Signature = ed25519.Sign(key, text); m.AppKeys != nil {
		m.AppKeys.Signature = ed25519.Sign(key, m.appKeysMessage())
	}
	return nil
}

// Verify wants the signature of a key.
func (m *Manifest) Verify(key ed25519.PublicKey) error {
	text, err := m.message()
	if err != nil {
		return err
	}
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, text, m.Signature) ||
		(m.AppKeys != nil && !ed25519.Verify(key, m.appKeysMessage(), m.AppKeys.Signature)) {
		return ErrSignature
	}
	return nil
}

// ParseManifest reads a manifest. It proves nothing.
func ParseManifest(raw []byte) (*Manifest, error) {
	if bytes.Count(raw, []byte(",")) > maxCommas {
		return nil, fmt.Errorf("%w: its manifest has too many entries", ErrDamaged)
	}
	var m Manifest
	if err := statefile.Read(raw, newestVersion, &m); errors.Is(err, statefile.ErrLater) {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("%w: its manifest: %w", ErrDamaged, err)
	}
	return &m, m.check()
}

// storeName is the name of a store, which may begin with any of its characters: so may the name of an app.
var storeName = regexp.MustCompile(`^[a-z0-9_-]{1,128}$`)

// fileName names the files that a function host keeps beside its stores. A restore verifies no signature, so any other name would let a made-up
// backup write files that processes and commands believe. A further name needs a new version of the manifest.
var fileName = regexp.MustCompile(`^(runtime|projects|projects\.json|project-[0-9a-f]{64}\.branch)$`)

// appName is as app.Config has it. People read it in what they sign.
var appName = regexp.MustCompile(`^[a-z0-9_-]{0,64}$`)

func (m *Manifest) check() error {
	if m.Cluster.IsZero() || m.Constraint == "" || len(m.Stores) > MaxStores || len(m.Files) > maxFiles || len(m.Left) > MaxStores {
		return badList("no cluster or constraint, or too many stores")
	}
	if k := m.keyVersions(); k.Oldest == 0 || k.Oldest > k.Signer || (m.AppKeys != nil && m.AppKeys.Oldest == 0) {
		return badList("key versions")
	}
	if !appName.MatchString(m.App) {
		return badList("app %.80q", m.App)
	}
	if id, governed := strings.CutPrefix(m.Constraint, policyPrefix); governed { // it goes into a command that people copy
		if _, err := api.ParseID(id); err != nil {
			return badList("policy %.80q", id)
		}
	}
	if d := m.Database; d != nil && (d.Stores <= 0 || d.Stores < len(m.Stores) || d.Bytes <= 0 || len(m.Files) > 0 || len(d.Others) > MaxStores) {
		return badList("its database")
	}
	entries := newEntryCheck(m)
	for i := range m.Stores {
		if err := entries.store(&m.Stores[i]); err != nil {
			return err
		}
	}
	for i := range m.Files {
		if err := entries.file(&m.Files[i]); err != nil {
			return err
		}
	}
	return nil
}

func badList(what string, args ...any) error {
	return fmt.Errorf("%w: its manifest: %s", ErrDamaged, fmt.Sprintf(what, args...))
}

// entryCheck checks the stores and files of a manifest, one at a time.
type entryCheck struct {
	of            *Manifest
	isStore       map[nameKey]bool // false for a file
	stores, files int
}

func newEntryCheck(m *Manifest) *entryCheck { return &entryCheck{of: m, isStore: map[nameKey]bool{}} }

func (c *entryCheck) fresh(form *regexp.Regexp, name string, isStore bool) bool {
	key := keyOf(name)
	_, seen := c.isStore[key]
	c.isStore[key] = isStore
	return !seen && form.MatchString(name)
}

func (c *entryCheck) store(s *Store) error {
	d := c.of.Database
	switch c.stores++; {
	case c.stores > MaxStores || (d != nil && c.stores > d.Stores):
		return badList("too many stores")
	case !c.fresh(storeName, s.Name, true) || s.State.IsZero() || (s.Bytes > 0) != (d == nil) || (s.Register == "") != (s.Version == 0):
		return badList("store %.80q", s.Name)
	case s.Register != "" && (!strings.HasPrefix(s.Register, c.of.RegisterPrefix()) || !api.ValidName(s.Register)):
		return badList("register %.80q does not contain a store's state", s.Register)
	}
	return nil
}

func (c *entryCheck) file(f *File) error {
	if c.files++; c.files > maxFiles || c.of.Database != nil || !c.fresh(fileName, f.Name, false) {
		return badList("file %.80q", f.Name)
	}
	return nil
}
