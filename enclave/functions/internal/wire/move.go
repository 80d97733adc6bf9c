package wire

// SinceMoves is the revision from which on runtimes move projects, and deletions name their copy.
const SinceMoves = 11

// The orders of a move. Each has a MoveOrder.
const (
	OrderCopy    = "copy"    // describes the copy that the host has
	OrderReceive = "receive" // comes with a deployment at the new host, and makes that wait for the pages
	OrderFreeze  = "freeze"
	OrderExport  = "export"
	OrderImport  = "import"
	OrderThaw    = "thaw"
)

// MoveOrder is the part of an order that is about one copy of a project. An earlier runtime cannot parse it, and answers CodeOutdated.
type MoveOrder struct {
	Copy    string `cbor:"1,keyasint,omitempty"` // Copy.Name; every other copy refuses the order
	ID      string `cbor:"2,keyasint,omitempty"` // of a move that begins
	Runtime string `cbor:"3,keyasint,omitempty"` // of the other host
	Host    string `cbor:"4,keyasint,omitempty"` // URL of the new host, for people
	Bytes   int64  `cbor:"5,keyasint,omitempty"` // Copy.Bytes of the old host
	Cursor  []byte `cbor:"6,keyasint,omitempty"` // Copy.Cursor of the new host
	Page    []byte `cbor:"7,keyasint,omitempty"` // the answer to OrderExport
}

// Role says what the last move has made of a copy. It is empty for a copy that has had no part in a move.
type Role string

// The roles of a copy. Frozen and arriving copies serve nothing.
const (
	RoleFrozen   Role = "frozen"   // the project moves away, or has done so
	RoleThawed   Role = "thawed"   // its move was given up
	RoleArriving Role = "arriving" // pages are missing
	RoleArrived  Role = "arrived"
	RoleScript   Role = "script"  // it has entries of the script that moves projects between earlier runtimes
	RoleDeleted  Role = "deleted" // only its sequence number is left
)

// Copy describes what one host, or all hosts of one database, have of a project.
type Copy struct {
	// Name differs between all copies of a project. It changes with each deployment, and with each new Role.
	Name     string `json:"name"`
	Sequence uint64 `json:"sequence"`
	Bytes    int64  `json:"bytes"`              // rounded down; zero with an Obstacle
	HasData  bool   `json:"has_data,omitempty"` // entries, secrets, accepted calls, or a key from another host
	Obstacle string `json:"obstacle,omitempty"` // why the project cannot move away
	Role     Role   `json:"role,omitempty"`
	Move     string `json:"move,omitempty"`    // id of the last move
	Host     string `json:"host,omitempty"`    // where a frozen project goes
	Entries  int    `json:"entries,omitempty"` // that have arrived
	Cursor   []byte `json:"cursor,omitempty"`  // where the next page begins
}
