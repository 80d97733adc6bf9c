package functions

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// deploy answers one encrypted deployment, and reports errors as Call does. The code is deployed only if it loads, and if the
// project's owner has signed it for this runtime with a higher sequence number than the last one.
func (h *Host) deploy(ctx context.Context, id wire.ProjectID, sealed []byte) ([]byte, error) {
	body, sealer, err := h.keys.OpenRequest(ctx, wire.DeployInfo(h.cfg.Runtime, id), sealed)
	if err != nil {
		return nil, err
	}
	m, err := wire.ParseRequest[wire.DeployMessage](body)
	// The reply is sealed even if the request could not be parsed, so err is checked after answer is defined.
	answer := func(reply *wire.ReplyMessage) ([]byte, error) {
		h.calls.Deployed(reply.Code)
		return wire.SealReply(sealer, reply, m)
	}
	if err != nil {
		return answer(wire.ReplyOf(wire.RefuseRequest(err, wire.CodeBadBundle, "the encrypted deployment is malformed")))
	}
	if refused := h.pool.RefusalIfPaused(); refused != nil {
		return answer(wire.ReplyOf(refused))
	}
	if refused := h.admitDeployment(ctx, id, &m); refused != nil {
		return answer(wire.ReplyOf(refused))
	}
	p, err := h.pool.Acquire(ctx, id, h.cfg.MaxCalls)
	if err != nil {
		return nil, err
	}
	defer p.Release()
	anewOrder, refused := h.consumeAnewOrder(ctx, &m)
	if refused != nil {
		return answer(wire.ReplyOf(refused))
	}
	return answer(p.Deploy(ctx, &m, anewOrder))
}

// admitDeployment checks the signature, the owner and the quotas, before any of the code is evaluated.
func (h *Host) admitDeployment(ctx context.Context, id wire.ProjectID, m *wire.DeployMessage) *wire.CallError {
	if m.Revision() < wire.OldestDeployer {
		return wire.Refuse(wire.CodeBadBundle, "the deployment comes from an outdated client; upgrade the claviger command or the Go module, and deploy again")
	}
	d := &m.Deployment
	if refused := wire.VerifyOwner(d, id, h.cfg.Runtime, m.Code); refused != nil {
		return refused
	}
	if !h.cfg.OpenToAnyOwner && !slices.ContainsFunc(h.cfg.Owners, func(k ed25519.PublicKey) bool { return k.Equal(d.Owner) }) {
		return wire.Refuse(wire.CodeOwnerNotAllowed,
			"this function host accepts deployments only from listed owners; ask its operator to list %x", []byte(d.Owner))
	}
	if refused := wire.VerifyCode(d, m.Code); refused != nil {
		return refused
	}
	settings, _ := wire.ParseSettings(d.Settings) // VerifyCode has checked them
	if refused := wire.AllowedBy(settings.Limits, h.pool.Largest); refused != nil {
		return refused
	}
	if err := h.pool.Site().CheckRoom(ctx, id); err != nil {
		return h.pool.Refusal(id, err)
	}
	return nil
}

// consumeAnewOrder verifies and consumes the order (a signed command of the owner) that may accompany a deployment. With such
// an order, the owner starts the project anew here although another site has its data. It returns nil if the deployment has
// no order.
func (h *Host) consumeAnewOrder(ctx context.Context, m *wire.DeployMessage) (*wire.OrderMessage, *wire.CallError) {
	if len(m.Anew) == 0 {
		return nil, nil
	}
	order, err := wire.Decode[wire.OrderMessage](m.Anew)
	if err != nil || !matchesDeployment(&order, &m.Deployment) {
		return nil, wire.Refuse(wire.CodeBadOrder, "the command to reset the project does not match this deployment")
	}
	return &order, h.consumeOrder(ctx, &order)
}

// matchesDeployment reports whether an order is of a kind that accompanies a deployment, and was made for d.
func matchesDeployment(order *wire.OrderMessage, d *wire.Deployment) bool {
	startsEmpty := order.Do == wire.OrderAnew && order.Move == nil
	startsMigration := order.Do == wire.OrderReceive && order.Move != nil
	if !startsEmpty && !startsMigration {
		return false
	}
	// In such an order, the field After holds the sequence number of the deployment.
	return order.Project == d.Project && order.After == d.Sequence && d.Owner.Equal(order.Owner)
}

// consumeOrder verifies the owner's signature and consumes the order's invocation id, so that the order runs at most once.
func (h *Host) consumeOrder(ctx context.Context, m *wire.OrderMessage) *wire.CallError {
	if len(m.Owner) != ed25519.PublicKeySize || !ed25519.Verify(m.Owner, m.Signed(h.cfg.Runtime), m.Signature) {
		return wire.Refuse(wire.CodeBadSignature, "the signature does not verify with the owner's key")
	}
	const final = true // a refusal for a stale session must mean that the order can never run
	refused, _ := h.pool.Site().Take(ctx, m.Session, m.Invocation, final)
	return refused
}

// Order answers one encrypted order (a command that an owner has signed), and reports errors as Call does.
func (h *Host) Order(ctx context.Context, sealed []byte) ([]byte, error) {
	body, sealer, err := h.keys.OpenRequest(ctx, wire.OrderInfo(h.cfg.Runtime), sealed)
	if err != nil {
		return nil, err
	}
	m, err := wire.ParseRequest[wire.OrderMessage](body)
	if err != nil {
		refused := wire.RefuseRequest(err, wire.CodeBadOrder, "the encrypted command is malformed")
		return wire.SealReply(sealer, wire.ReplyOf(refused), m)
	}
	if refused := h.consumeOrder(ctx, &m); refused != nil {
		return wire.SealReply(sealer, wire.ReplyOf(refused), m)
	}

	result, refused, err := h.executeOrder(ctx, &m)
	if err != nil {
		return nil, err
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

// projectOfOrder returns the project that an encrypted order names, if any. It does not verify the order.
func (h *Host) projectOfOrder(ctx context.Context, sealed []byte) (wire.ProjectID, bool) {
	body, _, err := h.keys.OpenRequest(ctx, wire.OrderInfo(h.cfg.Runtime), sealed)
	if err != nil {
		return wire.ProjectID{}, false
	}
	m, err := wire.DecodeOpen[wire.OrderMessage](body)
	if err != nil {
		return wire.ProjectID{}, false
	}
	id, err := wire.ProjectIDOf(m.Owner, m.Project)
	return id, err == nil
}

// executeOrder runs a verified order. A refusal is encrypted to the owner, whereas an error is reported in the clear.
func (h *Host) executeOrder(ctx context.Context, m *wire.OrderMessage) (result any, refused *wire.CallError, err error) {
	if m.Do == wire.OrderList {
		result, err = h.projectsOf(ctx, m.Owner)
		if err != nil {
			return nil, h.pool.Refusal(wire.ProjectID{}, err), nil
		}
		return result, nil, nil
	}
	id, err := wire.ProjectIDOf(m.Owner, m.Project)
	if err != nil {
		return nil, wire.Refuse(wire.CodeBadOrder, "%v", err), nil
	}
	if refused := h.pool.RefusalIfPaused(); refused != nil {
		return nil, refused, nil
	}
	if known, err := h.pool.Known(ctx, id); err != nil || !known {
		return nil, project.NotFound(id), err // the caller ignores the refusal if there is an error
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
		info := wire.ProjectInfo{
			Name:      e.Project,
			ID:        id.String(),
			CodeHash:  e.Code.String(),
			Sequence:  e.Sequence,
			DiskBytes: cmp.Or(e.Bytes, h.local.Disk.Size(id)),
			Deleted:   e.Deleted,
		}
		if e.Deployed != 0 {
			info.Deployed = new(time.UnixMilli(e.Deployed).UTC())
		}
		list.Projects = append(list.Projects, info)
	}

	// Note which projects are in files before listing the Table. A project that migrates meanwhile is then in at least one of the
	// two lists. CompactFunc removes the duplicate of one that is in both.
	inFiles := h.pool.Staying()
	list.Unread, err = h.pool.Site().Owned(ctx, owner, add)
	list.Unread += h.local.OwnedAmong(inFiles, owner, add)
	slices.SortStableFunc(list.Projects, func(a, b wire.ProjectInfo) int { return strings.Compare(a.Name, b.Name) })
	list.Projects = slices.CompactFunc(list.Projects, func(a, b wire.ProjectInfo) bool { return a.ID == b.ID })
	return list, err
}
