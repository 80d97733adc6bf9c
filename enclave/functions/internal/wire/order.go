package wire

import (
	"crypto"
	"crypto/ed25519"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// The values of OrderMessage.Do. An order is a command that a project's owner signs.
const (
	OrderList   = "list"   // lists the owner's projects
	OrderDelete = "delete" // deletes a project
	OrderLogs   = "logs"   // reads the owner's log of a project
	OrderAdopt  = "adopt"  // imports the key that a project's functions had on another runtime

	OrderHistory = "history" // exports the history of a project's data
	OrderInherit = "inherit" // imports that history at the runtime that the project migrates to
	OrderAnew    = "anew"    // accompanies a deployment; see DeployMessage.Anew

	// These orders list, set and delete the secrets of a project.
	OrderSecrets       = "secrets"
	OrderPutSecrets    = "put secrets"
	OrderDeleteSecrets = "delete secrets"
)

// OrderMessage is an order that an owner has signed for one runtime and a single use. It is sent encrypted, which hides
// the owner and the order from the untrusted host.
type OrderMessage struct {
	Session    [IDSize]byte      `cbor:"1,keyasint"`
	Invocation [IDSize]byte      `cbor:"2,keyasint"`
	Reader     uint64            `cbor:"3,keyasint"` // the highest protocol revision that the sender can read
	Do         string            `cbor:"4,keyasint"` // the kind of the order
	Owner      ed25519.PublicKey `cbor:"5,keyasint"`
	Project    string            `cbor:"6,keyasint,omitempty"`            // the project's name
	After      uint64            `cbor:"7,keyasint,omitempty"`            // the last log entry to skip, SecretList.Version, or Deployment.Sequence
	Signature  []byte            `cbor:"8,keyasint"`                      // Ed25519, over all other fields and the runtime
	Key        []byte            `cbor:"9,keyasint,omitempty" since:"5"`  // for OrderAdopt: the project's key
	Past       []byte            `cbor:"10,keyasint,omitempty" since:"6"` // for OrderInherit: the history
	Secrets    []Secret          `cbor:"11,keyasint,omitempty" since:"10"`
	Move       *MoveOrder        `cbor:"12,keyasint,omitempty" since:"11"`
}

// Revision implements Request.
func (m OrderMessage) Revision() uint64 { return max(1, m.Reader) }

// Signed returns the bytes that the owner signs.
func (m *OrderMessage) Signed(runtime string) []byte {
	fields := [][]byte{
		[]byte(runtime), m.Session[:], m.Invocation[:], binary.BigEndian.AppendUint64(nil, m.Reader),
		[]byte(m.Do), m.Owner, []byte(m.Project), binary.BigEndian.AppendUint64(nil, m.After),
	}
	// An optional field is included if it or a later one is set, so that each field has a fixed position.
	if len(m.Key) > 0 || len(m.Past) > 0 || len(m.Secrets) > 0 {
		fields = append(fields, m.Key)
	}
	if len(m.Past) > 0 || len(m.Secrets) > 0 {
		fields = append(fields, m.Past)
	}
	for _, s := range m.Secrets {
		fields = append(fields, []byte(s.Name), s.Value)
	}
	if o := m.Move; o != nil {
		size := binary.BigEndian.AppendUint64(nil, uint64(o.Bytes))
		fields = append(fields, []byte(o.Copy), []byte(o.ID), []byte(o.Runtime), []byte(o.Host), size, o.Cursor, o.Page)
		return framing.Fields("claviger/functions/order/v2", fields...)
	}
	return framing.Fields("claviger/functions/order/v1", fields...)
}

// OrderInfo returns the context that binds an encrypted order to its runtime.
func OrderInfo(runtime string) []byte {
	return framing.Fields("claviger/functions/order/v1", []byte(runtime))
}

// Deleted is the runtime's answer to a deletion.
type Deleted struct {
	// Kept means that the empty project still counts against the host's number of projects. The project was immutable
	// (DataSealed), and the runtime remembers that only the same code may be deployed again.
	Kept bool `json:"kept,omitempty"`
}

// Projects lists the projects of one owner.
type Projects struct {
	Projects []ProjectInfo `json:"projects"`
	// Unread counts the projects, of any owner, that the runtime has not read since it started. If it is not zero, the list
	// may be incomplete, and the client should ask again.
	Unread int `json:"unread,omitempty"`
}

// ProjectInfo describes a project. ID and CodeHash are in hexadecimal.
type ProjectInfo struct {
	Name      string     `json:"project"`
	ID        string     `json:"project_id"`
	CodeHash  string     `json:"code_hash"`
	Sequence  uint64     `json:"sequence"`
	Deployed  *time.Time `json:"deployed,omitempty"` // by the host's clock, if it is known
	DiskBytes int64      `json:"disk_bytes"`
	Deleted   bool       `json:"deleted,omitempty"` // the project is deleted but kept; see Deleted.Kept
}

// SignOrder completes an order with its session, a new invocation id and the owner's key, and signs it.
func SignOrder(owner crypto.Signer, runtime string, session Session, m OrderMessage) (OrderMessage, error) {
	pub, ok := owner.Public().(ed25519.PublicKey)
	if !ok {
		return m, fmt.Errorf("%w: the owner's key is not Ed25519", ErrFormat)
	}
	m.Session = session
	m.Invocation = NewInvocation()
	m.Owner = pub
	m.Reader = Speaks

	var err error
	m.Signature, err = owner.Sign(nil, m.Signed(runtime), crypto.Hash(0))
	if err != nil {
		return m, fmt.Errorf("functions: signing the command: %w", err)
	}
	return m, nil
}

// LogEntry is a call in the owner's log.
type LogEntry struct {
	Number       uint64    `json:"number"` // increases with each entry
	Time         time.Time `json:"time"`   // when the call ended, by the host's clock
	Function     string    `json:"function"`
	CodeHash     string    `json:"code_hash"`
	Caller       string    `json:"caller,omitempty"`   // the name of the authorized caller
	Schedule     string    `json:"schedule,omitempty"` // the schedule that started the call, if any
	Milliseconds int64     `json:"milliseconds"`
	Code         Code      `json:"code,omitempty"` // why the call failed; this and the next fields are as in CallError
	Name         string    `json:"name,omitempty"`
	Message      string    `json:"message,omitempty"`
	Stack        string    `json:"stack,omitempty"`
	Logs         []LogLine `json:"logs,omitempty"`
	Truncated    bool      `json:"logs_truncated,omitempty"`
}

// ReadOnly reports whether the order changes nothing, so that a client may safely send it twice.
func (m *OrderMessage) ReadOnly() bool {
	switch m.Do {
	case OrderList, OrderLogs, OrderHistory, OrderSecrets, OrderCopy, OrderExport:
		return true
	}
	return false
}
