package functions

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/framing"
)

// What an owner may want of a runtime beside deployments.
const (
	orderList   = "list"   // the owner's projects
	orderDelete = "delete" // a project
	orderLogs   = "logs"   // the owner's log of a project
	orderAdopt  = "adopt"  // the key that a project's functions had on another runtime
	// The history of a project's data, for the runtime that it moves to.
	orderHistory = "history"
	orderInherit = "inherit"
	orderAnew    = "anew" // comes with a deployment, see elsewhere.go
)

// orderMessage is an order that its owner signed for one runtime and one use. Its seal hides from the machine's host whose
// it is and what it wants.
type orderMessage struct {
	Session    [idSize]byte      `cbor:"1,keyasint"`
	Invocation [idSize]byte      `cbor:"2,keyasint"`
	Reader     uint64            `cbor:"3,keyasint"`
	Do         string            `cbor:"4,keyasint"`
	Owner      ed25519.PublicKey `cbor:"5,keyasint"`
	Project    string            `cbor:"6,keyasint,omitempty"` // its name
	After      uint64            `cbor:"7,keyasint,omitempty"` // the log's entries behind that number
	Signature  []byte            `cbor:"8,keyasint"`           // Ed25519 over everything else and the runtime
	Key        []byte            `cbor:"9,keyasint,omitempty" since:"5"`
	Past       []byte            `cbor:"10,keyasint,omitempty" since:"6"`
}

func (m orderMessage) reader() uint64 { return max(1, m.Reader) }

func (m *orderMessage) signed(runtime string) []byte {
	fields := [][]byte{[]byte(runtime), m.Session[:], m.Invocation[:], binary.BigEndian.AppendUint64(nil, m.Reader),
		[]byte(m.Do), m.Owner, []byte(m.Project), binary.BigEndian.AppendUint64(nil, m.After)}
	if len(m.Key) > 0 || len(m.Past) > 0 {
		fields = append(fields, m.Key)
	}
	if len(m.Past) > 0 {
		fields = append(fields, m.Past)
	}
	return framing.Fields("claviger/functions/order/v1", fields...)
}

// orderInfo is what a sealed order is for.
func orderInfo(runtime string) []byte {
	return framing.Fields("claviger/functions/order/v1", []byte(runtime))
}

// Order answers one sealed order, as Call does.
func (h *Host) Order(ctx context.Context, sealed []byte) ([]byte, error) {
	body, sealer, err := h.invocation.openRequest(ctx, orderInfo(h.cfg.Runtime), sealed)
	if err != nil {
		return nil, err
	}
	m, err := parseRequest[orderMessage](body)
	if err != nil {
		return sealReply(sealer, refuseRequest(err, CodeBadOrder, "the sealed order is malformed").reply(), m)
	}
	if refused := h.takeOrder(ctx, &m); refused != nil {
		return sealReply(sealer, refused.reply(), m)
	}
	reply, err := h.obey(ctx, &m)
	if err != nil {
		return nil, err
	}
	return sealReply(sealer, reply, m)
}

// takeOrder lets an order of its owner's pass, once.
func (h *Host) takeOrder(ctx context.Context, m *orderMessage) *CallError {
	if len(m.Owner) != ed25519.PublicKeySize || !ed25519.Verify(m.Owner, m.signed(h.cfg.Runtime), m.Signature) {
		return refuse(CodeBadSignature, "the signature does not verify with the owner's key")
	}
	refused, _ := h.use(ctx, m.Session, m.Invocation, true)
	return refused
}

func (h *Host) obey(ctx context.Context, m *orderMessage) (*replyMessage, error) {
	if m.Do == orderList {
		list, err := h.projectsOf(ctx, m.Owner)
		if err != nil {
			return (&project{host: h}).storeRefusal(err).reply(), nil
		}
		return answer(list)
	}
	id, err := ProjectIDOf(m.Owner, m.Project)
	if err != nil {
		return refuse(CodeBadOrder, "%v", err).reply(), nil
	}
	if known, err := h.known(ctx, id); err != nil || !known {
		return notFound(id).reply(), err
	}
	p, release, err := h.serving(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, err
	}
	defer release()
	switch m.Do {
	case orderDelete:
		kept, refused := p.delete(ctx)
		if refused != nil {
			return refused.reply(), nil
		}
		h.cfg.Logger.Info("deleted", "project", id.String())
		return answer(Deleted{Kept: kept})
	case orderAdopt:
		if refused := p.adopt(ctx, m.Key); refused != nil {
			return refused.reply(), nil
		}
		return answer(struct{}{})
	case orderHistory:
		history, refused := p.history(ctx)
		if refused != nil {
			return refused.reply(), nil
		}
		return answer(history)
	case orderInherit:
		if refused := p.inherit(ctx, m.Past); refused != nil {
			return refused.reply(), nil
		}
		return answer(struct{}{})
	case orderLogs:
		entries, refused := p.log(ctx, m.After)
		if refused != nil {
			return refused.reply(), nil
		}
		return answer(entries)
	}
	return refuse(CodeBadOrder, "this runtime does not know the order %.40q", m.Do).reply(), nil
}

func answer(v any) (*replyMessage, error) {
	raw, err := json.Marshal(v)
	return &replyMessage{Value: raw}, err
}

// Deleted is what a runtime says of a project that it has deleted.
type Deleted struct {
	// Kept: the project is empty, and takes up a place still. The runtime remembers which deployment may follow: of a
	// sealed project none but that of its code.
	Kept bool `json:"kept,omitempty"`
}

// Projects is what a runtime has of one owner.
type Projects struct {
	Projects []ProjectInfo `json:"projects"`
	// Unread is how many projects, of whatever owner, the runtime has not looked at since its start. There may be some of
	// this owner's among them; ask again.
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

func (h *Host) projectsOf(ctx context.Context, owner ed25519.PublicKey) (Projects, error) {
	list := Projects{Projects: []ProjectInfo{}}
	add := func(id ProjectID, c *card) {
		info := ProjectInfo{Name: c.Project, ID: id.String(), CodeHash: c.Code.String(), Sequence: c.Sequence, DiskBytes: orDefault(c.Bytes, h.disk.size(id)), Deleted: c.Deleted}
		if c.Deployed != 0 {
			t := time.UnixMilli(c.Deployed).UTC()
			info.Deployed = &t
		}
		list.Projects = append(list.Projects, info)
	}
	inFiles := h.moving.Load().staying()
	if h.common == nil {
		inFiles = h.disk.projects()
	} else {
		var err error
		if list.Unread, err = h.common.owned(ctx, owner, add); err != nil {
			return list, err
		}
	}
	for _, id := range inFiles {
		if c := h.fileCards.read(id); c == nil {
			list.Unread++
		} else if owner.Equal(c.Owner) {
			add(id, c)
		}
	}
	slices.SortStableFunc(list.Projects, func(a, b ProjectInfo) int { return strings.Compare(a.Name, b.Name) })
	list.Projects = slices.CompactFunc(list.Projects, func(a, b ProjectInfo) bool { return a.ID == b.ID }) // one has moved meanwhile
	return list, nil
}

// log returns the entries of the owner's log behind a number.
func (p *project) log(ctx context.Context, after uint64) ([]LogEntry, *CallError) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.openStore(ctx, false); err != nil {
		return nil, p.storeRefusal(err)
	}
	defer p.closeUnloaded()
	p.flushLog(ctx, p.store)
	entries, err := readLog(ctx, p.store, after)
	if err != nil {
		return nil, p.storeRefusal(err)
	}
	return entries, nil
}

// signOrder makes the message of an order.
func signOrder(owner crypto.Signer, runtime string, session Session, m orderMessage) (orderMessage, error) {
	pub, ok := owner.Public().(ed25519.PublicKey)
	if !ok {
		return m, fmt.Errorf("%w: the owner's key is not Ed25519", ErrFormat)
	}
	m.Session, m.Invocation, m.Owner, m.Reader = session, newInvocation(), pub, speaks
	var err error
	if m.Signature, err = owner.Sign(nil, m.signed(runtime), crypto.Hash(0)); err != nil {
		return m, fmt.Errorf("functions: signing the order: %w", err)
	}
	return m, nil
}
