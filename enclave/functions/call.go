package functions

import (
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Call answers one encrypted function call. The other arguments are the values that came with it in the clear. An error is
// visible to the untrusted host, and means that nothing ran. Every other outcome is in the encrypted reply.
//
// Call runs the function on this Host. Only [Host.Handler] relays a call to the host that owns the project.
func (h *Host) Call(ctx context.Context, id client.ProjectID, function string, code client.CodeHash, sealed []byte) ([]byte, error) {
	return h.call(ctx, wire.ProjectID(id), function, wire.CodeHash(code), sealed)
}

// call implements Call. It shows all steps of a call through a host.
func (h *Host) call(ctx context.Context, id wire.ProjectID, function string, code wire.CodeHash, sealed []byte) ([]byte, error) {
	// 1. Decrypt. This succeeds only for this runtime, project, function and code, so it also authenticates the values that
	// came in the clear.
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
	r.CallMessage, err = wire.ParseRequest[wire.CallMessage](body)
	if err != nil {
		return refuse(wire.RefuseRequest(err, wire.CodeBadArguments, "the encrypted call is malformed"))
	}

	// 2. Acquire the project. Each call in flight holds a permit. A project may use as many permits as are left for other
	// projects, and at most half of all, but always at least one. A project id that does not exist must not displace an open
	// project, so it is not acquired.
	known, err := h.pool.Known(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("functions: looking for the project: %w", err)
	}
	var p *project.Project
	if known {
		freePermits := cap(h.permits) - len(h.permits)
		maxUses := max(1, min(h.cfg.MaxCalls/2, 1+freePermits))
		p, err = h.pool.Acquire(ctx, id, maxUses)
		if err != nil {
			return nil, err
		}
		defer p.Release()
	}

	// 3. Consume the invocation id, before any other refusal. So a refused call never runs, even if the untrusted host delivers
	// it again later. A query for a result changes nothing, and needs no session.
	if len(r.Result) == 0 {
		final := r.Later // clients of 0.14.0 send an asynchronous call again if its session is refused
		refused, sameRuntime := h.pool.Site().Take(ctx, r.Session, deliveryID(r.Invocation, code), final)
		staleSession := refused != nil && refused.Code == wire.CodeStaleSession
		// A project without data may still run a call whose session comes from another process of this runtime.
		r.Foreign = known && sameRuntime && staleSession
		if refused != nil && !r.Foreign {
			return refuse(refused)
		}
	}
	if !known {
		return refuse(project.NotFound(id))
	}

	// 4. The project checks the call, runs it, and waits for its commit.
	reply := p.Call(ctx, r)

	// 5. Encrypt the reply, so that only the caller can read it.
	return wire.SealReply(sealer, reply, r.CallMessage)
}

// deliveryID returns the id under which a call is consumed. It includes the code hash, because a client may learn that other
// code is deployed, and then retries with the same invocation id for that code.
func deliveryID(invocation wire.Invocation, code wire.CodeHash) wire.Invocation {
	sum := sha256.Sum256(append(code[:], invocation[:]...))
	return wire.Invocation(sum[:])
}
