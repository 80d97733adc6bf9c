// Package backup implements the backups of apps and function hosts: their file format, the endpoint that serves them,
// and the steps of a restore.
//
// A backup is an uncompressed ZIP file. It has one member for each store, in the format in which package persist copies
// it. The last member is the manifest, which the enclave has signed, so a truncated backup has no manifest.
//
// In a database backup, all stores share one member, and the manifest lists only the stores that have their own rollback
// register. The manifest therefore stays small with any number of projects.
//
// The enclave authenticates every page that it copies, and signs the hashes of all members. Anyone who can verify the
// signature therefore knows that the data is intact, without needing the encryption key.
package backup

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/statefile"
	"github.com/claviger/claviger/kds/api"
)

// Limits of a manifest.
const (
	MaxStores   = 1 << 18   // stores that it lists
	MaxManifest = 256 << 20 // bytes
	maxFiles    = MaxStores + 16

	// maxCommas bounds the number of JSON values before they are parsed. An empty entry has only three bytes of JSON, but
	// uses forty times as much memory.
	maxCommas = 12 * MaxStores
)

// Format versions. A manifest uses the lowest version that can express it, so that older releases can read it. Most
// manifests have the original format, and no version field.
const (
	largeVersion  = 2 // needed for a database, or for a list with more than maxOriginalEntries entries
	newestVersion = 3 // needed for Manifest.Keys

	maxOriginalEntries = 1 << 14
)

// Errors from reading and verifying a backup.
var (
	// ErrNone means that a file is not a backup.
	ErrNone = errors.New("not a backup: create one with 'claviger backup create'")
	// ErrDamaged means that a backup is truncated, malformed, or has changed since it was written.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrSignature means that a manifest was not signed by an enclave that satisfies the manifest's constraint.
	ErrSignature = errors.New("the enclave's signature on the backup's manifest is invalid: it was changed, or assembled from several backups")
)

// policyPrefix begins a constraint that refers to a policy. It is followed by the policy's ID.
const policyPrefix = "POLICY:"

// Manifest describes the owner and the contents of a backup.
type Manifest struct {
	Version    uint64       `json:"version,omitempty"` // format version; see package statefile
	App        string       `json:"app,omitempty"`     // the app's name; empty for function hosts
	Cluster    api.ID       `json:"cluster"`
	Constraint string       `json:"constraint"`          // the constraint that the keys and registers are bound to
	Moment     time.Time    `json:"moment"`              // when the copy was made, by the host's clock
	Database   *Database    `json:"database,omitempty"`  // nil if the stores are file-based
	Stores     []Store      `json:"stores"`              // for a database, only those with their own register
	Files      []File       `json:"files,omitempty"`     // small files from the data directory
	Left       []Left       `json:"left_out,omitempty"`  // stores that could not be copied
	Keys       *KeyVersions `json:"keys,omitempty"`      // nil if all keys have version 1
	Signature  []byte       `json:"signature,omitempty"` // Ed25519, by the key that KeyRequest identifies
	AppKeys    *AppKeys     `json:"app_keys,omitempty"`  // set only with Keys; nil if the backup does not record it
}

// AppKeys records the oldest key version of App.Key and App.Seal that the app's data in the stores may need. The stores
// themselves can be opened without that version.
//
// Earlier releases do not know this field and verify the manifest without it, so it has a separate signature.
type AppKeys struct {
	Oldest    uint64 `json:"oldest"`
	Signature []byte `json:"signature"`
}

// appKeysMessage returns the message that AppKeys.Signature signs. It includes the manifest's signature, which binds
// the two.
func (m *Manifest) appKeysMessage() []byte {
	return framing.Fields("claviger/backup/app-keys/v1", m.Signature, binary.BigEndian.AppendUint64(nil, m.AppKeys.Oldest))
}

// KeyVersions records which versions of a policy's keys a backup needs. The backup becomes unusable when Oldest is retired.
type KeyVersions struct {
	Oldest uint64 `json:"oldest"` // the oldest version that is needed to open a store or to verify the signature
	Signer uint64 `json:"signer"` // the version of the key that signed the manifest
}

// OldestKey returns the oldest key version that the backup needs. Retiring that version makes the backup unusable.
func (m *Manifest) OldestKey() uint64 { return m.keyVersions().Oldest }

func (m *Manifest) keyVersions() KeyVersions {
	if m.Keys == nil {
		return KeyVersions{Oldest: 1, Signer: 1}
	}
	return *m.Keys
}

// Store describes the state of one store at the time of the backup.
type Store struct {
	Name     string `json:"name"`               // the store's name, from which its file is named
	Register string `json:"register,omitempty"` // name of its rollback register; empty if it has none
	Version  uint64 `json:"version,omitempty"`  // the version that the register held
	State    api.ID `json:"state"`              // digest of the store's newest version
	Bytes    int64  `json:"bytes,omitzero"`     // size of its member; 0 in a database backup
	SHA256   api.ID `json:"sha256,omitzero"`    // hash of its member; zero in a database backup
}

// Database describes the archive member that holds the stores of a database.
type Database struct {
	Schema string   `json:"schema,omitempty"` // the PostgreSQL schema; empty for other kinds of table
	Stores int      `json:"stores"`
	Bytes  int64    `json:"bytes"`
	SHA256 api.ID   `json:"sha256"`
	Others []string `json:"others,omitempty"` // stores whose names match the app's, but that belong to another app or build
}

// File is a small file from the data directory. Its content is stored in the manifest.
type File struct {
	Name    string `json:"name"`
	Content []byte `json:"content"`
}

// Left is a store that was left out of the backup because it could not be copied.
type Left struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// Owner returns the app's name, or "functions" for a backup of function hosts.
func (m *Manifest) Owner() string { return cmp.Or(m.App, "functions") }

// What describes the backup's owner, for use in messages.
func (m *Manifest) What() string {
	switch {
	case m.App != "":
		return "the app " + m.App
	case m.Database == nil:
		return "a function host"
	case m.Database.Stores == 2: // one store is shared by the hosts, and each other one is a project
		return "the function hosts with 1 project"
	}
	return fmt.Sprintf("the function hosts with %d projects", m.Database.Stores-1) // without the shared store
}

// Size returns the number of stores in the backup, and their total size in bytes.
func (m *Manifest) Size() (stores int, bytes int64) {
	if d := m.Database; d != nil {
		return d.Stores, d.Bytes
	}
	for i := range m.Stores {
		bytes += m.Stores[i].Bytes
	}
	return len(m.Stores), bytes
}

// RegisterPrefix returns the prefix of the register names of the owner's stores. A manifest may name no register without
// this prefix. Such registers do not hold the states of stores, and one of them controls who may read all the data.
func (m *Manifest) RegisterPrefix() string { return m.Owner() + "/store/" }

// KeyName returns the name of the key that signs the owner's manifests.
func (m *Manifest) KeyName() string { return m.Owner() + "/backup" }

// KeyPurpose is the purpose under which the signing key is requested.
const KeyPurpose = "ed25519"

// KeyRequest returns the request that fetches the manifest's public verification key from a cluster.
func (m *Manifest) KeyRequest() api.PublicKeyRequest {
	return api.PublicKeyRequest{
		Constraint: m.Constraint,
		Name:       m.KeyName(),
		Purpose:    KeyPurpose,
		Version:    api.Version{Generation: api.FirstGeneration, Counter: m.keyVersions().Signer},
	}
}

// signedMessage returns the message that Signature signs: a label and the manifest's JSON without Signature and AppKeys.
func (m *Manifest) signedMessage() ([]byte, error) {
	unsigned := *m
	unsigned.Signature = nil
	unsigned.AppKeys = nil
	size, err := unsigned.encodedSize("") // "" asks for the JSON without line breaks
	if err != nil {
		return nil, err
	}
	// Ed25519 needs the whole message in memory. This builds the same bytes as framing.Fields would, but without a
	// second copy of the JSON.
	prefix := binary.BigEndian.AppendUint32(framing.Fields("claviger/backup/v1"), uint32(size))
	text := bytes.NewBuffer(append(make([]byte, 0, len(prefix)+size), prefix...))
	err = unsigned.encode(text, "")
	return text.Bytes(), err
}

// Sign sets the manifest's format version, validates the manifest, and signs it.
func (m *Manifest) Sign(key ed25519.PrivateKey) error {
	m.Moment = m.Moment.UTC().Truncate(time.Second)
	if m.Database != nil || max(len(m.Stores), len(m.Files), len(m.Left)) > maxOriginalEntries {
		m.Version = largeVersion
	}
	if m.Keys != nil {
		m.Version = newestVersion
	}
	if err := m.validate(); err != nil {
		return err
	}
	text, err := m.signedMessage()
	if err != nil {
		return err
	}
	m.Signature = ed25519.Sign(key, text)
	if m.AppKeys != nil {
		m.AppKeys.Signature = ed25519.Sign(key, m.appKeysMessage())
	}
	return nil
}

// Verify returns ErrSignature unless key has signed the manifest, including its AppKeys.
func (m *Manifest) Verify(key ed25519.PublicKey) error {
	text, err := m.signedMessage()
	if err != nil {
		return err
	}
	if len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, text, m.Signature) {
		return ErrSignature
	}
	if m.AppKeys != nil && !ed25519.Verify(key, m.appKeysMessage(), m.AppKeys.Signature) {
		return ErrSignature
	}
	return nil
}

// ParseManifest parses and validates a manifest. It does not verify the signature.
func ParseManifest(raw []byte) (*Manifest, error) {
	if bytes.Count(raw, []byte(",")) > maxCommas {
		return nil, fmt.Errorf("%w: its manifest has too many entries", ErrDamaged)
	}
	var m Manifest
	err := statefile.Read(raw, newestVersion, &m)
	if errors.Is(err, statefile.ErrLater) {
		return nil, err
	}
	if err != nil {
		return nil, fmt.Errorf("%w: its manifest: %w", ErrDamaged, err)
	}
	return &m, m.validate()
}

// storeNamePattern matches the name of a store. It does not restrict the first character, because an app's name may
// also begin with any of these characters.
var storeNamePattern = lazyregexp.New(`^[a-z0-9_-]{1,128}$`)

// fileNamePattern matches the files that a function host keeps next to its stores. A restore does not verify the
// signature. If other names were allowed, a forged backup could create files that processes and commands trust. Adding
// a name requires a new format version.
var fileNamePattern = lazyregexp.New(`^(runtime|projects|projects\.json|project-[0-9a-f]{64}\.branch)$`)

// appNamePattern matches the names that app.Config allows. The name must be plain, because signers read it in the
// statement that accepts a backup.
var appNamePattern = lazyregexp.New(`^[a-z0-9_-]{0,64}$`)

// validate checks that the manifest is well-formed and within the limits.
func (m *Manifest) validate() error {
	tooLong := len(m.Stores) > MaxStores || len(m.Files) > maxFiles || len(m.Left) > MaxStores
	if m.Cluster.IsZero() || m.Constraint == "" || tooLong {
		return invalidManifestError("no cluster or constraint, or too many stores")
	}
	keys := m.keyVersions()
	badAppKeys := m.AppKeys != nil && m.AppKeys.Oldest == 0
	if keys.Oldest == 0 || keys.Oldest > keys.Signer || badAppKeys {
		return invalidManifestError("key versions")
	}
	if !appNamePattern.MatchString(m.App) {
		return invalidManifestError("app %.80q", m.App)
	}
	// The policy's ID becomes part of a shell command that an operator copies; see AcceptCommand.
	if id, isPolicy := strings.CutPrefix(m.Constraint, policyPrefix); isPolicy {
		if _, err := api.ParseID(id); err != nil {
			return invalidManifestError("policy %.80q", id)
		}
	}
	if d := m.Database; d != nil {
		validCounts := d.Stores > 0 && d.Stores >= len(m.Stores) && len(d.Others) <= MaxStores
		if !validCounts || d.Bytes <= 0 || len(m.Files) > 0 {
			return invalidManifestError("its database")
		}
	}

	entries := newEntryCheck(m)
	for i := range m.Stores {
		if err := entries.checkStore(&m.Stores[i]); err != nil {
			return err
		}
	}
	for i := range m.Files {
		if err := entries.checkFile(&m.Files[i]); err != nil {
			return err
		}
	}
	return nil
}

func invalidManifestError(what string, args ...any) error {
	return fmt.Errorf("%w: its manifest: %s", ErrDamaged, fmt.Sprintf(what, args...))
}

// entryCheck checks the stores and files of a manifest, one at a time.
type entryCheck struct {
	manifest      *Manifest
	isStore       map[nameKey]bool // the names seen so far: true for a store, false for a file
	stores, files int              // how many of each have been seen
}

func newEntryCheck(m *Manifest) *entryCheck {
	return &entryCheck{manifest: m, isStore: map[nameKey]bool{}}
}

// recordName records the name of a store or file. It returns false if the name was seen before, or does not match pattern.
func (c *entryCheck) recordName(pattern *lazyregexp.Regexp, name string, isStore bool) bool {
	key := keyOf(name)
	_, seen := c.isStore[key]
	c.isStore[key] = isStore
	return !seen && pattern.MatchString(name)
}

func (c *entryCheck) checkStore(s *Store) error {
	d := c.manifest.Database
	c.stores++
	if c.stores > MaxStores || (d != nil && c.stores > d.Stores) {
		return invalidManifestError("too many stores")
	}

	const asStore = true
	validName := c.recordName(storeNamePattern, s.Name, asStore)
	fileBased := d == nil
	hasMember := s.Bytes > 0 // required for a file-based store, and not allowed otherwise
	hasRegister := s.Register != ""
	hasVersion := s.Version != 0
	if !validName || s.State.IsZero() || hasMember != fileBased || hasRegister != hasVersion {
		return invalidManifestError("store %.80q", s.Name)
	}
	if hasRegister && (!strings.HasPrefix(s.Register, c.manifest.RegisterPrefix()) || !api.ValidName(s.Register)) {
		return invalidManifestError("register %.80q does not contain a store's state", s.Register)
	}
	return nil
}

func (c *entryCheck) checkFile(f *File) error {
	c.files++
	const asFile = false
	if c.files > maxFiles || c.manifest.Database != nil || !c.recordName(fileNamePattern, f.Name, asFile) {
		return invalidManifestError("file %.80q", f.Name)
	}
	return nil
}
