// Package transfer migrates a project from one store to another. The source copy is frozen, and the owner's client
// carries its pages to a target copy that waits for them. Each function here works within one transaction. The DESIGN.md
// of package functions explains who may see which data.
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
	// keyRecord is the store key of the moveRecord. It is not a system key, so every software release deletes it with the
	// project.
	keyRecord = "move"
	// prefixScript is used by the script with which earlier commands migrated projects. Under this prefix the script keeps its own
	// entries, and also the project's entries that it hides. Any such entry shows that a migration by script is in progress.
	prefixScript = records.PrefixUser + "\U0010FFFFclaviger/moved/"
	// maxLabel bounds the combined length of a migration's id and host, in bytes.
	maxLabel = 2 << 10
	// sizeStep is the unit to which wire.Copy.Bytes is rounded down. The remainder fits into records.Reserve.
	sizeStep = 64 << 10
)

// moveRecord is what a store records about its most recent migration.
type moveRecord struct {
	Role    wire.Role `cbor:"1,keyasint"`
	ID      string    `cbor:"2,keyasint"`
	Host    string    `cbor:"3,keyasint,omitempty"`
	Private bool      `cbor:"4,keyasint,omitempty"` // both hosts have the same runtime, so pages are encrypted
	State   []byte    `cbor:"5,keyasint,omitempty"` // the history.State at which the copy was frozen
	After   []byte    `cbor:"6,keyasint,omitempty"` // the last key that has been imported
	Entries int       `cbor:"7,keyasint,omitempty"` // how many entries of the functions' data have been imported
}

// Copy is one host's copy of a project, as a transaction on its store sees it.
type Copy struct {
	tx         *persist.Tx
	keyID      wire.ProjectID
	name       string
	deployment wire.Deployment
	state      history.State
	move       moveRecord
}

// Read reads the copy in a store, and computes the name by which owner commands refer to it. The argument keyID is the id
// that names the store's encryption key.
func Read(tx *persist.Tx, keyID wire.ProjectID) (*Copy, error) {
	c := &Copy{tx: tx, keyID: keyID}
	var errs [3]error
	c.deployment, errs[0] = records.Deployment(tx)
	c.state, errs[1] = history.Current(tx)
	c.move, _, errs[2] = records.Get[moveRecord](tx, []byte(keyRecord))
	if err := errors.Join(errs[:]...); err != nil {
		return nil, err
	}
	// Hosts without rollback registers use the same keyID for a project. The name still differs between their stores,
	// because it includes a random id that each store's history gets when it is created (State.Life).
	sum := sha256.Sum256(framing.Fields("claviger/functions/copy/v1", keyID[:], c.state.Life(), records.SequenceMark(&c.deployment),
		c.deployment.Signature, []byte(c.move.ID), []byte(c.move.Role)))
	c.name = hex.EncodeToString(sum[:16])
	return c, nil
}

// ReadNamed is like Read, but refuses any copy other than the one that the owner's command names. The untrusted host
// therefore cannot redirect a command to another site, or hold it back and deliver it later.
func ReadNamed(tx *persist.Tx, keyID wire.ProjectID, o *wire.MoveOrder) (*Copy, error) {
	c, err := Read(tx, keyID)
	if err != nil {
		return nil, err
	}
	if c.name != o.Copy {
		return nil, refuseOrder("the command is for copy %.32q of the project, but this host now has a different copy", o.Copy)
	}
	return c, nil
}

func refuseOrder(format string, args ...any) error {
	return wire.Refuse(wire.CodeBadOrder, format, args...)
}

// Describe returns a description of the copy for the project's owner. The argument sameRuntime says that the migration's
// target has the same runtime.
func (c *Copy) Describe(seals Seals, sameRuntime bool) wire.Copy {
	d := wire.Copy{
		Name:     c.name,
		Sequence: c.deployment.Sequence,
		HasData:  c.hasData(),
		Obstacle: c.migrationObstacle(sameRuntime),
		Role:     c.move.Role,
		Move:     c.move.ID,
		Host:     c.move.Host,
		Entries:  c.move.Entries,
	}
	// The owner must not learn the length of a call's result, or anything about data that is private to the code. So the
	// size is rounded, and given only if the project can migrate.
	if d.Obstacle == "" {
		d.Bytes = c.tx.Map().Bytes() &^ (sizeStep - 1) // round down to a multiple of sizeStep
	}

	hasCode, _ := records.HasCode(c.tx) // a read error fails the whole transaction
	switch {
	case !hasCode:
		d.Role = wire.RoleDeleted
	case d.Role == wire.RoleArriving:
		d.Cursor = seals.seal(&c.move, kindCursor, c.move.After)
	case records.Any(c.tx, prefixScript):
		d.Role = wire.RoleScript
	case d.Role == "" && c.hasAdoptedKey(): // no migration is recorded, but the key came from another runtime
		d.Role = wire.RoleArrived
	}
	return d
}

func (c *Copy) hasAdoptedKey() bool {
	adopted, _ := c.tx.Has([]byte(records.KeyAdopted)) // a read error fails the whole transaction
	return adopted
}

func (c *Copy) hasData() bool {
	return c.hasAdoptedKey() ||
		records.HasEntries(c.tx) ||
		records.Any(c.tx, records.PrefixSecret) ||
		records.Any(c.tx, records.PrefixJob)
}

// migrationObstacle returns the reason why the project cannot migrate, or "" if it can. Data that is private to one
// version of the code never migrates, because the project's owner could then fork it or roll it back.
func (c *Copy) migrationObstacle(sameRuntime bool) string {
	settings, _ := wire.ParseSettings(c.deployment.Settings)
	hasCode, _ := records.HasCode(c.tx) // a read error fails the whole transaction
	switch {
	case !hasCode:
		return "the project is deleted"
	case c.move.Role == wire.RoleFrozen, c.move.Role == wire.RoleArriving, records.Any(c.tx, prefixScript):
		return "another migration of the project is in progress"
	case settings.Data == wire.DataNone:
		return "the project is deployed with data: none, so there is nothing to migrate: deploy it on the new host"
	case wire.OwnData(&settings):
		return fmt.Sprintf("the project is deployed with data: %s, so only its code can export the data", settings.Data)
	}
	for key := range c.tx.Keys([]byte(records.PrefixCode)) { // one such entry is an obstacle, so the loop returns at the first
		return fmt.Sprintf("the code %.32x has private data that cannot be migrated: if you do not need it, list that hash under discards, and deploy",
			key[len(records.PrefixCode):])
	}
	if !sameRuntime {
		isAsyncCall := func(j *records.Job) bool { return j.Schedule == "" }
		if pending, _ := records.NextJob(c.tx, isAsyncCall); pending != nil {
			return "pending asynchronous calls are encrypted to this runtime: wait until they finish, then migrate"
		}
	}
	return ""
}

// Freeze stops the source copy from serving, without changing any of its data.
func (c *Copy) Freeze(o *wire.MoveOrder, sameRuntime bool) error {
	if obstacle := c.migrationObstacle(sameRuntime); obstacle != "" {
		return refuseOrder("%s", obstacle)
	}
	beginErr := c.beginMove(moveRecord{Role: wire.RoleFrozen, ID: o.ID, Host: o.Host, Private: sameRuntime, State: c.state[:]})
	noteErr := records.NoteCode(c.tx, c.deployment.CodeHash)
	return cmp.Or(beginErr, noteErr)
}

// Receive turns a copy that has just been deployed into the target of a migration, which waits for pages.
func (c *Copy) Receive(o *wire.MoveOrder, sameRuntime bool) error {
	settings, _ := wire.ParseSettings(c.deployment.Settings)
	if cmp.Or(settings.Data, wire.DataProject) != wire.DataProject { // an empty data mode means "data: project"
		return refuseOrder("the target project must use data: project, because its owner controls the imported data")
	}
	if c.hasData() {
		return refuseOrder("the project already has data on this host")
	}
	return c.beginMove(moveRecord{Role: wire.RoleArriving, ID: o.ID, Private: sameRuntime})
}

func (c *Copy) beginMove(r moveRecord) error {
	if r.ID == "" || len(r.ID)+len(r.Host) > maxLabel {
		return refuseOrder("a migration needs an id, which together with its host can have at most %d bytes", maxLabel)
	}
	return c.saveMove(r)
}

// Thaw lets a frozen copy serve again.
func (c *Copy) Thaw() error {
	if c.move.Role != wire.RoleFrozen {
		return refuseOrder("the project is not frozen")
	}
	return c.saveMove(moveRecord{Role: wire.RoleThawed, ID: c.move.ID})
}

// saveMove stores the record, and stops or resumes the copy according to its role. It works even in a full store.
func (c *Copy) saveMove(r moveRecord) error {
	c.tx.Exceed(records.Reserve)
	stopped := r.Role == wire.RoleFrozen || r.Role == wire.RoleArriving
	putErr := records.Put(c.tx, []byte(keyRecord), r)
	markErr := records.SetMoving(c.tx, stopped)
	return cmp.Or(putErr, markErr)
}
