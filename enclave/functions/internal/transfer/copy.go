// Package transfer takes a project from one store to another. The old copy is frozen, and its pages go through the owner's client to a copy that
// waits for them. The functions here read and change one transaction. The DESIGN.md of package functions says who may see what.
package transfer

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
)

const (
	// keyRecord is no system key, so every release deletes it with the project.
	keyRecord = "move"
	// prefixScript begins the entries that the script for earlier runtimes hides, and its own.
	prefixScript = records.PrefixUser + "\U0010FFFFclaviger/moved/"
	maxLabel     = 2 << 10  // bytes of a move's id and host
	sizeStep     = 64 << 10 // the unit of wire.Copy.Bytes; records.Reserve has room for the rest
)

// record is what a store keeps of its last move.
type record struct {
	Role    wire.Role `cbor:"1,keyasint"`
	ID      string    `cbor:"2,keyasint"`
	Host    string    `cbor:"3,keyasint,omitempty"`
	Private bool      `cbor:"4,keyasint,omitempty"` // both hosts have one runtime
	State   []byte    `cbor:"5,keyasint,omitempty"` // of a frozen copy
	After   []byte    `cbor:"6,keyasint,omitempty"` // the last key that has arrived
	Entries int       `cbor:"7,keyasint,omitempty"`
}

// Copy is a project's store in one transaction.
type Copy struct {
	tx         *persist.Tx
	named      wire.ProjectID
	name       string
	deployment wire.Deployment
	state      history.State
	move       record
}

// Read looks at a store. Named is the id that names the store's key.
func Read(tx *persist.Tx, named wire.ProjectID) (*Copy, error) {
	c := &Copy{tx: tx, named: named}
	var errs [3]error
	c.deployment, errs[0] = records.Deployment(tx)
	c.state, errs[1] = history.Current(tx)
	c.move, _, errs[2] = records.Get[record](tx, []byte(keyRecord))
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	// Hosts without registers have the same id. Their stores differ in the life, which is random.
	sum := sha256.Sum256(framing.Fields("claviger/functions/copy/v1", named[:], c.state.Life(), records.SequenceMark(&c.deployment),
		c.deployment.Signature, []byte(c.move.ID), []byte(c.move.Role)))
	c.name = hex.EncodeToString(sum[:16])
	return c, nil
}

// ReadNamed is Read for an order. It refuses any copy but the one that the owner has named. So a host can neither pass an order on to another
// site, nor keep it for later.
func ReadNamed(tx *persist.Tx, named wire.ProjectID, o *wire.MoveOrder) (*Copy, error) {
	c, err := Read(tx, named)
	if err == nil && c.name != o.Copy {
		return nil, refuse("the command is for copy %.32q of the project, but this host now has a different copy", o.Copy)
	}
	return c, err
}

func refuse(format string, args ...any) error {
	return wire.Refuse(wire.CodeBadOrder, format, args...)
}

// Describe answers the owner. Private says that the project would stay with this runtime.
func (c *Copy) Describe(seals Seals, private bool) wire.Copy {
	d := wire.Copy{
		Name: c.name, Sequence: c.deployment.Sequence, HasData: c.hasData(), Obstacle: c.obstacle(private),
		Role: c.move.Role, Move: c.move.ID, Host: c.move.Host, Entries: c.move.Entries,
	}
	if d.Obstacle == "" { // the owner must not learn the length of a result, or anything of data that belongs to the code
		d.Bytes = c.tx.Map().Bytes() &^ (sizeStep - 1)
	}
	switch hasCode, _ := records.HasCode(c.tx); { // an error ends the transaction
	case !hasCode:
		d.Role = wire.RoleDeleted
	case d.Role == wire.RoleArriving:
		d.Cursor = seals.seal(&c.move, kindCursor, c.move.After)
	case records.Any(c.tx, prefixScript):
		d.Role = wire.RoleScript
	case d.Role == "" && c.adopted():
		d.Role = wire.RoleArrived
	}
	return d
}

func (c *Copy) adopted() bool {
	adopted, _ := c.tx.Has([]byte(records.KeyAdopted)) // an error ends the transaction
	return adopted
}

func (c *Copy) hasData() bool {
	return c.adopted() || records.HasEntries(c.tx) || records.Any(c.tx, records.PrefixSecret) || records.Any(c.tx, records.PrefixJob)
}

// obstacle says why the project cannot leave. Data of single versions never moves, because its owner could then fork it, or put it back.
func (c *Copy) obstacle(private bool) string {
	settings, _ := wire.ParseSettings(c.deployment.Settings)
	switch hasCode, _ := records.HasCode(c.tx); {
	case !hasCode:
		return "the project is deleted"
	case c.move.Role == wire.RoleFrozen, c.move.Role == wire.RoleArriving, records.Any(c.tx, prefixScript):
		return "another migration of the project is in progress"
	case settings.Data == wire.DataNone:
		return "the project is deployed with data: none, so there is nothing to migrate: deploy it on the new host"
	case wire.OwnData(&settings):
		return fmt.Sprintf("the project is deployed with data: %s, so only its code can export the data", settings.Data)
	}
	for key := range c.tx.Keys([]byte(records.PrefixCode)) {
		return fmt.Sprintf("the code %.32x has private data that cannot be migrated: if you do not need it, list that hash under discards, and deploy", key[len(records.PrefixCode):])
	}
	if !private {
		if j, _ := records.NextJob(c.tx, func(j *records.Job) bool { return j.Schedule == "" }); j != nil {
			return "pending asynchronous calls are encrypted to this runtime: wait until they finish, then migrate"
		}
	}
	return ""
}

// Freeze stops the project, and changes none of its data.
func (c *Copy) Freeze(o *wire.MoveOrder, private bool) error {
	if obstacle := c.obstacle(private); obstacle != "" {
		return refuse("%s", obstacle)
	}
	return cmp.Or(c.begin(record{Role: wire.RoleFrozen, ID: o.ID, Host: o.Host, Private: private, State: c.state[:]}), records.NoteCode(c.tx, c.deployment.CodeHash))
}

// Receive makes a copy wait for pages that has just got its deployment.
func (c *Copy) Receive(o *wire.MoveOrder, private bool) error {
	if settings, _ := wire.ParseSettings(c.deployment.Settings); cmp.Or(settings.Data, wire.DataProject) != wire.DataProject {
		return refuse("the target project must use data: project, because its owner controls the imported data")
	}
	if c.hasData() {
		return refuse("the project already has data on this host")
	}
	return c.begin(record{Role: wire.RoleArriving, ID: o.ID, Private: private})
}

func (c *Copy) begin(r record) error {
	if r.ID == "" || len(r.ID)+len(r.Host) > maxLabel {
		return refuse("a migration needs an id, which together with its host can have at most %d bytes", maxLabel)
	}
	return c.save(r)
}

// Thaw lets a frozen copy serve again.
func (c *Copy) Thaw() error {
	if c.move.Role != wire.RoleFrozen {
		return refuse("the project is not frozen")
	}
	return c.save(record{Role: wire.RoleThawed, ID: c.move.ID})
}

func (c *Copy) save(r record) error {
	c.tx.Exceed(records.Reserve)
	return cmp.Or(records.Put(c.tx, []byte(keyRecord), r), records.SetMoving(c.tx, r.Role == wire.RoleFrozen || r.Role == wire.RoleArriving))
}
