package wire

// The orders (signed commands of the owner) that migrate a project to another host. Each carries a MoveOrder.
const (
	OrderCopy    = "copy"    // describes the host's copy of the project
	OrderReceive = "receive" // accompanies a deployment at the new host, whose copy then waits for the data
	OrderFreeze  = "freeze"  // stops the old copy
	OrderExport  = "export"  // reads one page of data from the old copy
	OrderImport  = "import"  // writes one page of data to the new copy
	OrderThaw    = "thaw"    // lets the old copy serve again
)

// MoveOrder is the part of an order that concerns one copy of a project.
type MoveOrder struct {
	Copy    string `cbor:"1,keyasint,omitempty"` // Copy.Name; every other copy refuses the order
	ID      string `cbor:"2,keyasint,omitempty"` // the id of the migration that this order starts
	Runtime string `cbor:"3,keyasint,omitempty"` // the constraint of the other host's runtime
	Host    string `cbor:"4,keyasint,omitempty"` // the URL of the new host, for display
	Bytes   int64  `cbor:"5,keyasint,omitempty"` // Copy.Bytes of the old host
	Cursor  []byte `cbor:"6,keyasint,omitempty"` // Copy.Cursor of the new host
	Page    []byte `cbor:"7,keyasint,omitempty"` // the result of OrderExport
}

// Role is the state of a copy in its last migration. It is empty for a copy that has never taken part in one.
type Role string

// The roles of a copy. Frozen and arriving copies serve no calls.
const (
	RoleFrozen   Role = "frozen"   // the project is migrating to another host, or has done so
	RoleThawed   Role = "thawed"   // the migration was abandoned, and this copy serves again
	RoleArriving Role = "arriving" // some pages of data have not been imported yet
	RoleArrived  Role = "arrived"  // all pages have been imported
	RoleScript   Role = "script"   // the copy has entries of an unfinished migration by the script of an earlier command
	RoleDeleted  Role = "deleted"  // only the sequence number is left
)

// Copy describes the copy of a project at one host, or at all hosts that share a database.
type Copy struct {
	// Name is unique among all copies of a project. It changes with each deployment, and with each new Role.
	Name     string `json:"name"`
	Sequence uint64 `json:"sequence"`
	Bytes    int64  `json:"bytes"`              // the size, rounded down; zero if Obstacle is set
	HasData  bool   `json:"has_data,omitempty"` // it has entries, secrets, asynchronous calls, or a key from another host
	Obstacle string `json:"obstacle,omitempty"` // why the project cannot be migrated from here
	Role     Role   `json:"role,omitempty"`
	Move     string `json:"move,omitempty"`    // the id of the last migration
	Host     string `json:"host,omitempty"`    // the destination of a frozen project
	Entries  int    `json:"entries,omitempty"` // how many entries have been imported
	Cursor   []byte `json:"cursor,omitempty"`  // where the next page begins
}
