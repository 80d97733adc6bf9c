package manageapi

import (
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

// Ports of the management API.
const (
	ManagementAbove = 400  // the offset of a key node's management port above its peer port
	ManagementPort  = 7501 // the default, also on function hosts
)

// Routes of the management port. It also serves StatusPath, EvidencePath, and FilesPath for reading.
const (
	StagePath    = "/stage"
	LeasePath    = "/lease"
	SnapshotPath = "/snapshot"
	EventLogPath = "/event-log"
	LogsPath     = "/logs/"    // lists the log files, oldest first; with a name it reads one
	AdminPath    = "/admin/"   // the read-only routes of the daemon's admin listener
	BackupPath   = "/backup"   // of a function host
	RestorePath  = "/restore/" // of a function host
)

// Values of Status.Kind.
const (
	KindNode      = "node"
	KindFunctions = "functions"
)

// Names of the files that a Stage can write, besides ClusterFile, JoinKeyFile and timeservers.File. The PEM files cannot
// be downloaded.
const (
	ConfigFile     = "config" // stands for the daemon's configuration, whatever its name on the disk
	SetupKeyFile   = "setup.pub"
	AccessFile     = "access"
	PublicCertFile = "public.pem"
	PublicKeyFile  = "public.key"
	PCCSCAFile     = "pccs-ca.pem"
	StoreCAFile    = "store-ca.pem"
)

// CollateralDir is the only directory for collateral that a staged configuration may name.
const CollateralDir = "collateral"

// Limits of a Stage and a Lease.
const (
	MaxStagedFile   = 256 << 10 // bytes
	MaxLeaseSeconds = 600
)

// LogName matches the names of log files. A file only grows, and the next one has a higher number.
var LogName = lazyregexp.New(`^[0-9]{8}\.log$`)

// Stage is a request to validate and write files, without restarting anything. Files that it does not name are left
// unchanged.
type Stage struct {
	Holder     string            `json:"holder,omitempty"` // if set, the request fails while another holder has the Lease
	Files      map[string][]byte `json:"files,omitempty"`
	Collateral []Bundle          `json:"collateral,omitempty"`
}

// Bundle contains the arguments of pcs.Directory.Import.
type Bundle struct {
	Bundle []byte `json:"bundle"`
	Issuer []byte `json:"issuer,omitempty"`
}

// Lease is a request to take or renew a lock in the daemon's memory. The lock keeps two commands from changing a cluster
// at the same time.
type Lease struct {
	Holder  string `json:"holder"`  // a random id of the command, at most 64 bytes
	Seconds int    `json:"seconds"` // duration; 0 releases the lock
}

// Snapshot lists what a recovery needs from a serving node. The hashes come from the node's memory, so they expose a damaged disk.
type Snapshot struct {
	ServerID api.ID   `json:"server_id"`
	Current  bool     `json:"current"` // a quorum has confirmed that the node had all committed entries
	Files    []Hashed `json:"files"`
	// Index is a Raft index that the files reach. If Current is set, it covers every write that was acknowledged before
	// the request.
	Index uint64 `json:"index,omitempty"`
}

// Hashed describes the first Size bytes of a file below FilesPath.
type Hashed struct {
	Name   string `json:"name"`
	Size   int64  `json:"size"`
	SHA256 api.ID `json:"sha256"`
}

// EventLog is the firmware's log of the measured boot.
type EventLog struct {
	Log           []byte `json:"log"`
	RejectedQuote []byte `json:"rejected_quote,omitempty"` // the TEE's last quote, if the daemon could not use it
}
