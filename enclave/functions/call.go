package functions

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Call answers one sealed call of a function. The other arguments came beside it in the clear. An error is for the machine's host, and means that
// nothing ran. Every other outcome is in the sealed reply. Call runs the function on this Host; only [Host.Handler] relays to a project's owner.
func (h *Host) Call(ctx context.Context, id ProjectID, function string, code CodeHash, sealed []byte) ([]byte, error) {
	return h.call(ctx, wire.ProjectID(id), function, wire.CodeHash(code), sealed)
}

// call is the way of one call through a host.
func (h *Host) call(ctx context.Context, id wire.ProjectID, function string, code wire.CodeHash, sealed []byte) ([]byte, error) {
	// 1. The request opens only for this runtime, project, function and code. So the names in the clear are the caller's.
	if err := wire.CheckFunction(function); err != nil {
		return nil, err
	}
	body, sealer, err := h.keys.OpenRequest(ctx, wire.CallInfo(h.cfg.Runtime, id, function, code), sealed)
	if err != nil {
		return nil, err
	}
	r := &project.Request{Function: function, Code: code}
	refuse := func(refused *wire.CallError) ([]byte, error) {
		h.calls.Called(refused.Code, 0)
		return wire.SealReply(sealer, wire.ReplyOf(refused), r.CallMessage)
	}
	if r.CallMessage, err = wire.ParseRequest[wire.CallMessage](body); err != nil {
		return refuse(wire.RefuseRequest(err, wire.CodeBadArguments, "the encrypted call is malformed"))
	}

	// 2. The project gets as many permits as are left for others, and at most half. An invented project gets no place among the open ones.
	known, err := h.pool.Known(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("functions: looking for the project: %w", err)
	}
	var p *project.Project
	if known {
		if p, err = h.pool.Acquire(ctx, id, max(1, min(h.cfg.MaxCalls/2, 1+cap(h.permits)-len(h.permits)))); err != nil {
			return nil, err
		}
		defer p.Release()
	}

	// 3. The invocation is taken before any other refusal. So a refused call never runs, also if the machine's host delivers it again later.
	// A question about a result changes nothing, and needs no session.
	if len(r.Result) == 0 {
		refused, ours := h.pool.Site().Take(ctx, r.Session, deliveryOf(r.Invocation, code), r.Later)
		r.Foreign = known && ours && refused != nil && refused.Code == wire.CodeStaleSession // a project without data may run it all the same
		if refused != nil && !r.Foreign {
			return refuse(refused)
		}
	}
	if !known {
		return refuse(project.NotFound(id))
	}

	// 4. The project checks the call, runs it, and waits for its commit.
	reply := p.Call(ctx, r)

	// 5. Only the caller can open the reply.
	return wire.SealReply(sealer, reply, r.CallMessage)
}

// deliveryOf names a sealed call. A client that is told of other code makes the same invocation for that code.
func deliveryOf(invocation wire.Invocation, code wire.CodeHash) wire.Invocation {
	sum := sha256.Sum256(append(code[:], invocation[:]...))
	return wire.Invocation(sum[:])
}
