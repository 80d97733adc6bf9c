package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// heldKeyRequest returns the key request that may be answered together with a hold request, or nil. See api.HeldKey for the rule.
// holding is the hold after the request.
func (s *Service) heldKeyRequest(client *bindingClient, req *api.HoldRequest, holding state.Holding, reply *api.HoldReply) *api.KeyRequest {
	p := client.condition.policy
	if req.Key == nil || p == nil {
		return nil
	}
	name := req.Holder.Name
	pin := holding
	named := holding.Hold.Counter
	if req.Holder.Kind == api.HolderProgram {
		named = s.namedCounter(client, name)
	} else {
		pin = s.machine.Pinned(p.ID, client.bindingID, name)
	}

	// 1. Leave every case to the workload in which its rules may choose another key, or none.
	handed, offered := s.machine.Handover(p.ID, name)
	hasHandover := handed != nil || offered != nil || len(pin.Hold.Wrapped) > 0
	if hasHandover || pin.Unconfirmed || pin.Stamp.Disputed || pin.Hold.Generation > api.FirstGeneration {
		return nil
	}
	// 2. A live hold must protect the version, because the release itself records none.
	key := req.KeyRequest(reply)
	counter := key.Version.Counter
	held := pin.Hold.Counter
	if req.Key.Select == api.SelectNumbered {
		held = named
	}
	isProtected := reply.Live.Retired < held && held <= counter
	if !isProtected || (req.Key.Select == api.SelectPinned && held != counter) {
		return nil
	}
	// 3. A refused version is reported to the approvers, so only a workload that has chosen it may ask for it.
	if counter <= reply.Live.Disabled || counter > reply.Live.Counter {
		return nil
	}
	if req.Key.Select == api.SelectNewest {
		key.Version.Generation = client.condition.rootOf(api.Version{Generation: api.FirstGeneration, Counter: counter})
	}
	return &key
}

// namedCounter returns the counter of a key name's hold of the kind api.HolderNamed, or 0.
func (s *Service) namedCounter(client *bindingClient, name string) uint64 {
	holder := api.Holder{Kind: api.HolderNamed, Name: name}
	first := s.machine.Holders(client.condition.policy.ID, client.bindingID, holder, "", 1) // of those whose names begin with name
	if len(first) == 0 || first[0].Holder != holder {
		return 0
	}
	return first[0].Counter
}

// releaseHeldKey is like Release, but returns nil instead of a refusal. The workload then asks again, so the refusal is counted once.
func (s *Service) releaseHeldKey(ctx context.Context, ev api.Evidence, req *api.KeyRequest) *api.KeyReply {
	charged := false
	reply, err := decideRelease(ctx, s, func() (api.KeyReply, error) { return s.releaseKey(ctx, ev, req, &charged) })
	if err != nil {
		return nil
	}
	s.metrics.countRequest("release", "ok")
	return &reply
}
