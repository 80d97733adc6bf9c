package wire

import (
	"crypto"
	"crypto/ed25519"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// The orders that an owner can give.
const (
	OrderList   = "list"   // the owner's projects
	OrderDelete = "delete" // a project
	OrderLogs   = "logs"   // the owner's log of a project
	OrderAdopt  = "adopt"  // the key that a project's functions had on another runtime
	// The history of a project's data, for the runtime that it moves to.
	OrderHistory = "history"
	OrderInherit = "inherit"
	OrderAnew    = "anew" // comes with a deployment
	// The secrets of a project.
	OrderSecrets       = "secrets"
	OrderPutSecrets    = "put secrets"
	OrderDeleteSecrets = "delete secrets"
)

// OrderMessage is an order that its owner has signed for one runtime and one use. Its seal hides the owner and the order from the
// machine's host.
type OrderMessage struct {
	Session    [IDSize]byte      `cbor:"1,keyasint"`
	Invocation [IDSize]byte      `cbor:"2,keyasint"`
	Reader     uint64            `cbor:"3,keyasint"`
	Do         string            `cbor:"4,keyasint"`
	Owner      ed25519.PublicKey `cbor:"5,keyasint"`
	Project    string            `cbor:"6,keyasint,omitempty"` // its name
	After      uint64            `cbor:"7,keyasint,omitempty"` // the log's entries behind that number; or SecretList.Version
	Signature  []byte            `cbor:"8,keyasint"`           // Ed25519 over everything else and the runtime
	Key        []byte            `cbor:"9,keyasint,omitempty" since:"5"`
	Past       []byte            `cbor:"10,keyasint,omitempty" since:"6"`
	Secrets    []Secret          `cbor:"11,keyasint,omitempty" since:"10"`
	Move       *MoveOrder        `cbor:"12,keyasint,omitempty" since:"11"`
}

func (m OrderMessage) Revision() uint64 { return max(1, m.Reader) }

// Signed returns the bytes that the owner signs.
func (m *OrderMessage) Signed(runtime string) []byte {
	fields := [][]byte{[]byte(runtime), m.Session[:], m.Invocation[:], binary.BigEndian.AppendUint64(nil, m.Reader),
		[]byte(m.Do), m.Owner, []byte(m.Project), binary.BigEndian.AppendUint64(nil, m.After)}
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
		return framing.Fields("claviger/functions/order/v2", append(fields,
			[]byte(o.Copy), []byte(o.ID), []byte(o.Runtime), []byte(o.Host), binary.BigEndian.AppendUint64(nil, uint64(o.Bytes)), o.Cursor, o.Page)...)
	}
	return framing.Fields("claviger/functions/order/v1", fields...)
}

// OrderInfo binds a sealed order to its runtime.
func OrderInfo(runtime string) []byte {
	return framing.Fields("claviger/functions/order/v1", []byte(runtime))
}

// Deleted is the runtime's answer to a deletion.
type Deleted struct {
	// Kept means that the empty project still takes up a place. The project was sealed, and the runtime remembers that only its code may be
	// deployed again.
	Kept bool `json:"kept,omitempty"`
}

// Projects lists the projects of one owner.
type Projects struct {
	Projects []ProjectInfo `json:"projects"`
	// Unread counts the projects of all owners that the runtime has not read since its start. If it is not zero, the list may be incomplete;
	// ask again.
	Unread int `json:"unread,omitempty"`
}

// ProjectInfo describes a project. Id and code hash are as their String has them.
type ProjectInfo struct {
	Name      string     `json:"project"`
	ID        string     `json:"project_id"`
	CodeHash  string     `json:"code_hash"`
	Sequence  uint64     `json:"sequence"`
	Deployed  *time.Time `json:"deployed,omitempty"` // by the host's clock, if it is known
	DiskBytes int64      `json:"disk_bytes"`
	Deleted   bool       `json:"deleted,omitempty"` // as Deleted.Kept says
}

// SignOrder makes the message of an order.
func SignOrder(owner crypto.Signer, runtime string, session Session, m OrderMessage) (OrderMessage, error) {
	pub, ok := owner.Public().(ed25519.PublicKey)
	if !ok {
		return m, fmt.Errorf("%w: the owner's key is not Ed25519", ErrFormat)
	}
	m.Session, m.Invocation, m.Owner, m.Reader = session, NewInvocation(), pub, Speaks
	var err error
	if m.Signature, err = owner.Sign(nil, m.Signed(runtime), crypto.Hash(0)); err != nil {
		return m, fmt.Errorf("functions: signing the command: %w", err)
	}
	return m, nil
}

// Needs returns the revision from which on runtimes know the order. An order with a MoveOrder goes to earlier hosts too, because they
// may relay it to a later one.
func (m *OrderMessage) Needs() uint64 {
	switch m.Do {
	case OrderAdopt:
		return 5
	case OrderHistory, OrderInherit:
		return SinceStates
	case OrderSecrets, OrderPutSecrets, OrderDeleteSecrets:
		return SinceSecrets
	}
	return 4
}

// LogEntry is a call in the owner's log.
type LogEntry struct {
	Number       uint64    `json:"number"` // counts up
	Time         time.Time `json:"time"`   // of its end, by the host's clock
	Function     string    `json:"function"`
	CodeHash     string    `json:"code_hash"`
	Caller       string    `json:"caller,omitempty"`   // the name of its key
	Schedule     string    `json:"schedule,omitempty"` // why it ran, if nobody called
	Milliseconds int64     `json:"milliseconds"`
	Code         Code      `json:"code,omitempty"` // why it failed, and as in CallError:
	Name         string    `json:"name,omitempty"`
	Message      string    `json:"message,omitempty"`
	Stack        string    `json:"stack,omitempty"`
	Logs         []LogLine `json:"logs,omitempty"`
	Truncated    bool      `json:"logs_truncated,omitempty"`
}

// ReadOnly reports whether the order changes nothing, so that a client may give it twice.
func (m *OrderMessage) ReadOnly() bool {
	return m.Do == OrderList || m.Do == OrderLogs || m.Do == OrderHistory || m.Do == OrderSecrets || m.Do == OrderCopy || m.Do == OrderExport
}
