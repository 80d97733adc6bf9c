package functions

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Deploy answers one sealed deployment, as Call does. The code goes into force only if it loads, and if the project's owner has signed it for
// this runtime under a sequence number above the last one.
func (h *Host) Deploy(ctx context.Context, id ProjectID, sealed []byte) ([]byte, error) {
	return h.deploy(ctx, wire.ProjectID(id), sealed)
}

func (h *Host) deploy(ctx context.Context, id wire.ProjectID, sealed []byte) ([]byte, error) {
	body, sealer, err := h.keys.OpenRequest(ctx, wire.DeployInfo(h.cfg.Runtime, id), sealed)
	if err != nil {
		return nil, err
	}
	m, err := wire.ParseRequest[wire.DeployMessage](body)
	answer := func(reply *wire.ReplyMessage) ([]byte, error) {
		h.calls.Deployed(reply.Code)
		return wire.SealReply(sealer, reply, m)
	}
	if err != nil {
		return answer(wire.ReplyOf(wire.RefuseRequest(err, wire.CodeBadBundle, "the encrypted deployment is malformed")))
	}
	if refused := h.admit(ctx, id, &m); refused != nil {
		return answer(wire.ReplyOf(refused))
	}
	p, err := h.pool.Acquire(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, err
	}
	defer p.Release()
	anew, refused := h.takeAnewOrder(ctx, &m)
	if refused != nil {
		return answer(wire.ReplyOf(refused))
	}
	return answer(p.Deploy(ctx, &m, anew))
}

// admit checks the signature, the owner and the quotas, before any of the code is evaluated.
func (h *Host) admit(ctx context.Context, id wire.ProjectID, m *wire.DeployMessage) *wire.CallError {
	d := &m.Deployment
	if refused := wire.VerifyOwner(d, id, h.cfg.Runtime, m.Code); refused != nil {
		return refused
	}
	if !h.cfg.OpenToAnyOwner && !slices.ContainsFunc(h.cfg.Owners, func(k ed25519.PublicKey) bool { return k.Equal(d.Owner) }) {
		return wire.Refuse(wire.CodeOwnerNotAllowed, "this function host accepts deployments only from listed owners; ask its operator to list %x", []byte(d.Owner))
	}
	if refused := wire.VerifyCode(d, m.Code); refused != nil {
		return refused
	}
	settings, _ := wire.ParseSettings(d.Settings) // verified
	if refused := wire.AllowedBy(settings.Limits, h.pool.Largest); refused != nil {
		return refused
	}
	if err := h.pool.Site().CheckRoom(ctx, id); err != nil {
		return h.pool.Refusal(id, err)
	}
	return nil
}

// takeAnewOrder checks the owner's order to begin a project here that another site has, if a deployment has one. It counts once.
func (h *Host) takeAnewOrder(ctx context.Context, m *wire.DeployMessage) (*wire.OrderMessage, *wire.CallError) {
	if len(m.Anew) == 0 {
		return nil, nil
	}
	order, err := wire.Decode[wire.OrderMessage](m.Anew)
	begins := (order.Do == wire.OrderAnew && order.Move == nil) || (order.Do == wire.OrderReceive && order.Move != nil)
	if d := &m.Deployment; err != nil || !begins || order.Project != d.Project || order.After != d.Sequence || !d.Owner.Equal(order.Owner) {
		return nil, wire.Refuse(wire.CodeBadOrder, "the command to reset the project does not match this deployment")
	}
	return &order, h.takeOrder(ctx, &order)
}

// takeOrder lets an order with its owner's signature pass, once.
func (h *Host) takeOrder(ctx context.Context, m *wire.OrderMessage) *wire.CallError {
	if len(m.Owner) != ed25519.PublicKeySize || !ed25519.Verify(m.Owner, m.Signed(h.cfg.Runtime), m.Signature) {
		return wire.Refuse(wire.CodeBadSignature, "the signature does not verify with the owner's key")
	}
	refused, _ := h.pool.Site().Take(ctx, m.Session, m.Invocation, true)
	return refused
}

// Order answers one sealed order of an owner, as Call does.
func (h *Host) Order(ctx context.Context, sealed []byte) ([]byte, error) {
	body, sealer, err := h.keys.OpenRequest(ctx, wire.OrderInfo(h.cfg.Runtime), sealed)
	if err != nil {
		return nil, err
	}
	m, err := wire.ParseRequest[wire.OrderMessage](body)
	if err != nil {
		return wire.SealReply(sealer, wire.ReplyOf(wire.RefuseRequest(err, wire.CodeBadOrder, "the encrypted command is malformed")), m)
	}
	var result any
	refused := h.takeOrder(ctx, &m)
	if refused == nil {
		if result, refused, err = h.obey(ctx, &m); err != nil {
			return nil, err
		}
	}
	if refused != nil {
		return wire.SealReply(sealer, wire.ReplyOf(refused), m)
	}
	value, err := json.Marshal(result)
	if err != nil {
		return nil, err
	}
	return wire.SealReply(sealer, &wire.ReplyMessage{Value: value}, m)
}

// projectOfOrder returns the project that a sealed order is about, if it is about one. It checks nothing else.
func (h *Host) projectOfOrder(ctx context.Context, sealed []byte) (wire.ProjectID, bool) {
	body, _, err := h.keys.OpenRequest(ctx, wire.OrderInfo(h.cfg.Runtime), sealed)
	m, perr := wire.DecodeOpen[wire.OrderMessage](body)
	id, ierr := wire.ProjectIDOf(m.Owner, m.Project)
	return id, errors.Join(err, perr, ierr) == nil
}

func (h *Host) obey(ctx context.Context, m *wire.OrderMessage) (result any, refused *wire.CallError, err error) {
	if m.Do == wire.OrderList {
		if result, err = h.projectsOf(ctx, m.Owner); err != nil {
			return nil, h.pool.Refusal(wire.ProjectID{}, err), nil
		}
		return result, nil, nil
	}
	id, err := wire.ProjectIDOf(m.Owner, m.Project)
	if err != nil {
		return nil, wire.Refuse(wire.CodeBadOrder, "%v", err), nil
	}
	if known, err := h.pool.Known(ctx, id); err != nil || !known {
		return nil, project.NotFound(id), err
	}
	p, err := h.pool.Acquire(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, nil, err
	}
	defer p.Release()
	result, refused = p.Obey(ctx, m)
	return result, refused, nil
}

func (h *Host) projectsOf(ctx context.Context, owner ed25519.PublicKey) (list wire.Projects, err error) {
	list.Projects = []wire.ProjectInfo{}
	add := func(id wire.ProjectID, e *catalog.Entry) {
		info := wire.ProjectInfo{Name: e.Project, ID: id.String(), CodeHash: e.Code.String(), Sequence: e.Sequence, DiskBytes: cmp.Or(e.Bytes, h.local.Disk.Size(id)), Deleted: e.Deleted}
		if e.Deployed != 0 {
			info.Deployed = new(time.UnixMilli(e.Deployed).UTC())
		}
		list.Projects = append(list.Projects, info)
	}
	staying := h.pool.Staying() // first, so that a project which moves meanwhile is in one list at least
	list.Unread, err = h.pool.Site().Owned(ctx, owner, add)
	list.Unread += h.local.OwnedAmong(staying, owner, add)
	slices.SortStableFunc(list.Projects, func(a, b wire.ProjectInfo) int { return strings.Compare(a.Name, b.Name) })
	list.Projects = slices.CompactFunc(list.Projects, func(a, b wire.ProjectInfo) bool { return a.ID == b.ID })
	return list, err
}
