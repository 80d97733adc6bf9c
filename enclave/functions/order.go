package functions

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Order answers one sealed order, as Call does.
func (h *Host) Order(ctx context.Context, sealed []byte) ([]byte, error) {
	body, sealer, err := h.invocation.openRequest(ctx, wire.OrderInfo(h.cfg.Runtime), sealed)
	if err != nil {
		return nil, err
	}
	m, err := wire.ParseRequest[wire.OrderMessage](body)
	if err != nil {
		return wire.SealReply(sealer, wire.ReplyOf(wire.RefuseRequest(err, CodeBadOrder, "the sealed order is malformed")), m)
	}
	if refused := h.takeOrder(ctx, &m); refused != nil {
		return wire.SealReply(sealer, wire.ReplyOf(refused), m)
	}
	reply, err := h.obey(ctx, &m)
	if err != nil {
		return nil, err
	}
	return wire.SealReply(sealer, reply, m)
}

// takeOrder lets an order of its owner's pass, once.
func (h *Host) takeOrder(ctx context.Context, m *wire.OrderMessage) *CallError {
	if len(m.Owner) != ed25519.PublicKeySize || !ed25519.Verify(m.Owner, m.Signed(h.cfg.Runtime), m.Signature) {
		return wire.Refuse(CodeBadSignature, "the signature does not verify with the owner's key")
	}
	refused, _ := h.use(ctx, m.Session, m.Invocation, true)
	return refused
}

func (h *Host) obey(ctx context.Context, m *wire.OrderMessage) (*wire.ReplyMessage, error) {
	if m.Do == wire.OrderList {
		list, err := h.projectsOf(ctx, m.Owner)
		if err != nil {
			return wire.ReplyOf((&project{host: h}).storeRefusal(err)), nil
		}
		return answer(list)
	}
	id, err := ProjectIDOf(m.Owner, m.Project)
	if err != nil {
		return wire.ReplyOf(wire.Refuse(CodeBadOrder, "%v", err)), nil
	}
	if known, err := h.known(ctx, id); err != nil || !known {
		return wire.ReplyOf(notFound(id)), err
	}
	p, release, err := h.serving(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, err
	}
	defer release()
	switch m.Do {
	case wire.OrderDelete:
		kept, refused := p.delete(ctx)
		if refused != nil {
			return wire.ReplyOf(refused), nil
		}
		h.cfg.Logger.Info("deleted", "project", id.String())
		return answer(Deleted{Kept: kept})
	case wire.OrderAdopt:
		if refused := p.adopt(ctx, m.Key); refused != nil {
			return wire.ReplyOf(refused), nil
		}
		return answer(struct{}{})
	case wire.OrderHistory:
		history, refused := p.history(ctx)
		if refused != nil {
			return wire.ReplyOf(refused), nil
		}
		return answer(history)
	case wire.OrderInherit:
		if refused := p.inherit(ctx, m.Past); refused != nil {
			return wire.ReplyOf(refused), nil
		}
		return answer(struct{}{})
	case wire.OrderLogs:
		entries, refused := p.log(ctx, m.After)
		if refused != nil {
			return wire.ReplyOf(refused), nil
		}
		return answer(entries)
	}
	return wire.ReplyOf(wire.Refuse(CodeBadOrder, "this runtime does not know the order %.40q", m.Do)), nil
}

func answer(v any) (*wire.ReplyMessage, error) {
	raw, err := json.Marshal(v)
	return &wire.ReplyMessage{Value: raw}, err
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
