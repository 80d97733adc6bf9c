// Package manageapi defines the protocol by which operators manage a machine without a shell: HTTP over TLS, with client keys.
// Packages manage and kdsd are the servers, and 'claviger cluster' is the client. DESIGN.md says what each caller can do.
package manageapi

import (
	"crypto"
	"crypto/rand"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

// ServerName is the TLS server name that clients of the setup endpoint send. It distinguishes them from clients of the
// node's API, which uses the same port.
const ServerName = "door-1.claviger.invalid"

// Routes of the setup endpoint. FilesPath and ReleasePath need the setup key or another admin key.
const (
	StatusPath    = "/status"
	EvidencePath  = "/evidence"
	StatementPath = "/statement"
	ApprovalsPath = "/approvals" // responds with the number of operators who have signed
	OrderPath     = "/order"
	ReleasePath   = "/release" // lets a node in the state Holding serve
	FilesPath     = "/files/"  // lists the files; with a name it reads or writes one
)

// Size limits, in bytes.
const (
	MaxMessage = 4 << 20
	MaxFile    = 1 << 30
)

// Rate limits for each client address: a burst of Burst requests, and then Rate requests per second.
const (
	Rate  = 50
	Burst = 500
)

// Names of the node's files, relative to the directory of its configuration.
const (
	ClusterFile = "cluster.json"
	JoinKeyFile = "join.key"
	DataDir     = "data"
	CopiesDir   = "old" // has a folder for each old node, with copies from its DataDir
	GenesisDir  = DataDir + "/genesis/"
	RecoveryDir = DataDir + "/recovery/"
)

// recoveryFilePattern matches the files of a data directory that a recovery needs.
const recoveryFilePattern = `(roots-[0-9a-f-]{1,64}\.wrapped|final-[0-9a-f]{64}\.json|(attempt-[0-9]{1,5}/)?[0-9a-f]{64}/(first|[0-9]{8}\.records))`

// Readable matches the files that operators can download, and Writable those that they can upload to the setup endpoint.
// The node's own archives, wrapped roots and shares are not writable.
var (
	Readable = lazyregexp.New(`^(cluster\.json|data/(` + recoveryFilePattern + `|shares(-[0-9]{1,20})?/share-[0-9]{1,3}-[0-9a-f]{8}\.age|` +
		`genesis/genesis-(statement|approvals)\.json|recovery/recovery-(request|report)\.json))$`)
	Writable = lazyregexp.New(`^(old/[a-z0-9-]{1,32}/(` + recoveryFilePattern + `|receipt-[0-9a-f]{16}\.json)|data/recovery/recovery-(shares|approvals)\.json)$`)
)

// State is the phase that a node is in.
type State string

// The states.
const (
	Waiting    State = "waiting"  // waiting for an order, or for the next attempt to join
	Founding   State = "founding" // bootstrapping a new cluster
	Joining    State = "joining"
	Recovering State = "recovering"
	Rehearsing State = "rehearsing"
	Holding    State = "holding" // has the keys of a new cluster or epoch, and serves once the operators have collected its files
	Serving    State = "serving" // reported only by the management port
)

// Status is what a node reports about itself. It proves nothing.
type Status struct {
	State   State  `json:"state"`
	Awaits  string `json:"awaits,omitempty"` // the file that the node needs from the operators
	Claimed bool   `json:"claimed"`          // the node has an admin key, such as the setup key
	Yours   bool   `json:"yours"`            // the caller has authenticated with an admin key

	// The setup endpoint sends these fields only to an admin.
	Config     api.ID   `json:"config,omitzero"`      // SHA-256 of the configuration at the last start
	Problem    string   `json:"problem,omitempty"`    // why the last start or attempt to join failed, or why the node refused a file
	Unfinished bool     `json:"unfinished,omitempty"` // a bootstrap was ordered, and its cluster has never served
	Rehearsed  api.ID   `json:"rehearsed,omitzero"`   // the cluster whose roots the last rehearsal decrypted
	Log        []string `json:"log,omitempty"`        // the last lines of the log
	Revision   uint64   `json:"revision,omitempty"`   // a key node's api.KnownRevision

	// Only the management port sends the remaining fields.
	Kind     string    `json:"kind,omitempty"` // KindNode or KindFunctions
	Role     Role      `json:"role,omitempty"` // the caller's role
	Time     time.Time `json:"time,omitzero"`
	Slot     string    `json:"slot,omitempty"`
	ServerID api.ID    `json:"server_id,omitzero"`
	Cluster  api.ID    `json:"cluster,omitzero"`

	// Only an admin gets these.
	SetupKey string            `json:"setup_key,omitempty"` // hex
	Access   Access            `json:"access,omitempty"`
	Files    map[string]api.ID `json:"files,omitempty"`   // SHA-256 of each file on the disk that a Stage can write
	Started  map[string]api.ID `json:"started,omitempty"` // the value that Files had when the daemon last loaded its configuration
}

// CheckNodeRevision refuses a key node that is too old for this command. Such a node would ignore settings that it does not know,
// such as the lists of machines. The status must come from an attested connection.
func (s *Status) CheckNodeRevision() error {
	if s.Revision < api.RevisionMachines {
		return errors.New("its release is too old for this command. Boot it with a current image, unless it serves a running cluster: " +
			"in that case, " + api.UpgradeStep)
	}
	return nil
}

// Order is a request that tells a node to stop, write the given files, and start again in the requested state. A file whose
// field is empty is left unchanged. If the caller's key is not an admin key yet, it becomes the setup key.
type Order struct {
	Start    State  `json:"start"`
	Config   []byte `json:"config,omitempty"`
	Cluster  []byte `json:"cluster,omitempty"`
	JoinKey  []byte `json:"join_key,omitempty"`
	TakeOver bool   `json:"take_over,omitempty"` // replace another operator's setup key

	Restore *Restore `json:"restore,omitempty"` // begins a Ceremony
}

// Evidence is a quote over the ReportData of the server's TLS key.
type Evidence struct {
	Quote      []byte `json:"quote"`
	Collateral []byte `json:"collateral,omitempty"`
	Simulated  bool   `json:"simulated,omitempty"`
}

// Entry describes a file that can be downloaded.
type Entry struct {
	Name     string    `json:"name"`
	Size     int64     `json:"size"`
	Modified time.Time `json:"modified"`
}

// ReportData returns the report data that binds a quote to the key of a server's certificate. Its label prevents the
// quote from being used for another purpose.
func ReportData(c *x509.Certificate) [64]byte {
	return sha512.Sum512(append([]byte("claviger/door/v1\x00"), c.RawSubjectPublicKeyInfo...))
}

// Certificate wraps a key in a self-signed TLS certificate. Both sides check only the key, and ignore all other fields.
func Certificate(key crypto.Signer) (tls.Certificate, error) {
	template := &x509.Certificate{}
	raw, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(raw)
	return tls.Certificate{Certificate: [][]byte{raw}, PrivateKey: key, Leaf: leaf}, err
}
