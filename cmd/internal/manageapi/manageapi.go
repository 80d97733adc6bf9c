// Package manageapi defines the protocol by which operators manage a machine without a shell: HTTP over TLS, with client keys.
// Packages manage and kdsd are the servers, and 'claviger cluster' is the client. DESIGN.md says what each caller can do.
package manageapi

import (
	"crypto"
	"crypto/rand"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"regexp"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// ServerName tells visitors of the door from clients of the API, which use the same port.
const ServerName = "door-1.claviger.invalid"

// Routes. Files and Release need the setup key.
const (
	StatusPath    = "/status"
	EvidencePath  = "/evidence"
	StatementPath = "/statement"
	ApprovalsPath = "/approvals" // answers how many operators have signed
	OrderPath     = "/order"
	ReleasePath   = "/release" // lets a node in the state Holding serve
	FilesPath     = "/files/"  // lists the files; with a name it reads or writes one
)

// Bounds, in bytes.
const (
	MaxMessage = 4 << 20
	MaxFile    = 1 << 30
)

// A door answers Burst requests of one address at once, and then Rate in a second.
const (
	Rate  = 50
	Burst = 500
)

// Names of the node's files, from the folder of its configuration.
const (
	ClusterFile = "cluster.json"
	JoinKeyFile = "join.key"
	DataDir     = "data"
	CopiesDir   = "old" // has a folder for each old node, with copies from its DataDir
	GenesisDir  = DataDir + "/genesis/"
	RecoveryDir = DataDir + "/recovery/"
)

// kept matches what a recovery needs of a data directory.
const kept = `(roots-[0-9a-f-]{1,64}\.wrapped|final-[0-9a-f]{64}\.json|(attempt-[0-9]{1,5}/)?[0-9a-f]{64}/(first|[0-9]{8}\.records))`

// Readable and Writable match all names that pass the door. The node's own archives, roots and shares are not writable.
var (
	Readable = regexp.MustCompile(`^(cluster\.json|data/(` + kept + `|shares(-[0-9]{1,20})?/share-[0-9]{1,3}-[0-9a-f]{8}\.age|` +
		`genesis/genesis-(statement|approvals)\.json|recovery/recovery-(request|report)\.json))$`)
	Writable = regexp.MustCompile(`^(old/[a-z0-9-]{1,32}/(` + kept + `|receipt-[0-9a-f]{16}\.json)|data/recovery/recovery-(shares|approvals)\.json)$`)
)

// State is what a node does.
type State string

// The states.
const (
	Waiting    State = "waiting" // for an order, or for its next attempt to join
	Founding   State = "founding"
	Joining    State = "joining"
	Recovering State = "recovering"
	Rehearsing State = "rehearsing"
	Holding    State = "holding" // has the keys of a new cluster or epoch, and serves when its files are collected
	Serving    State = "serving" // only the management port reports it
)

// Status is the word of a node, and proves nothing.
type Status struct {
	State   State  `json:"state"`
	Awaits  string `json:"awaits,omitempty"` // the file that people must bring
	Claimed bool   `json:"claimed"`          // the node has a setup key
	Yours   bool   `json:"yours"`            // the caller has shown that key

	// Only the holder of the setup key gets the rest.
	Config     api.ID   `json:"config,omitzero"`      // SHA-256 of the configuration that the node has last started with
	Problem    string   `json:"problem,omitempty"`    // why that start has ended, or why it has refused a file
	Unfinished bool     `json:"unfinished,omitempty"` // a founding was ordered, and its cluster has never served
	Rehearsed  api.ID   `json:"rehearsed,omitzero"`   // the cluster whose roots the last start has opened
	Log        []string `json:"log,omitempty"`        // its last lines

	// Only the management port sends the rest.
	Kind     string    `json:"kind,omitempty"` // KindNode or KindFunctions
	Role     Role      `json:"role,omitempty"` // of the caller
	Time     time.Time `json:"time,omitzero"`
	Slot     string    `json:"slot,omitempty"`
	ServerID api.ID    `json:"server_id,omitzero"`
	Cluster  api.ID    `json:"cluster,omitzero"`

	// Only an admin gets these.
	SetupKey string            `json:"setup_key,omitempty"` // hex
	Access   Access            `json:"access,omitempty"`
	Files    map[string]api.ID `json:"files,omitempty"`   // SHA-256 of each file on the disk that a Stage can write
	Started  map[string]api.ID `json:"started,omitempty"` // Files, when the daemon last loaded its configuration
}

// Order stops what a node does, writes its files, and starts it again. An empty file stays as it is. The caller's key becomes the setup key.
type Order struct {
	Start    State  `json:"start"`
	Config   []byte `json:"config,omitempty"`
	Cluster  []byte `json:"cluster,omitempty"`
	JoinKey  []byte `json:"join_key,omitempty"`
	TakeOver bool   `json:"take_over,omitempty"` // from another setup key
}

// Evidence is a quote over the ReportData of the door's key.
type Evidence struct {
	Quote      []byte `json:"quote"`
	Collateral []byte `json:"collateral,omitempty"`
	Simulated  bool   `json:"simulated,omitempty"`
}

// Entry is a file that can be read.
type Entry struct {
	Name     string    `json:"name"`
	Size     int64     `json:"size"`
	Modified time.Time `json:"modified"`
}

// ReportData binds a quote to a door. The label keeps the quote from counting for anything else.
func ReportData(c *x509.Certificate) [64]byte {
	return sha512.Sum512(append([]byte("claviger/door/v1\x00"), c.RawSubjectPublicKeyInfo...))
}

// Certificate carries a key through TLS. Both sides look at the key alone.
func Certificate(key crypto.Signer) (tls.Certificate, error) {
	template := &x509.Certificate{}
	raw, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(raw)
	return tls.Certificate{Certificate: [][]byte{raw}, PrivateKey: key, Leaf: leaf}, err
}
