package api

import "fmt"

// The values of HeldKey.Select.
const (
	SelectNewest   = "newest"   // the newest counter, from the root that belongs to it; the name's hold must be live
	SelectPinned   = "pinned"   // the version of the name's hold
	SelectNumbered = "numbered" // HeldKey.Counter; the name's hold of the kind HolderNamed must protect it
)

// HeldKey asks for the key of a policy's key name in the reply to a HoldRequest, which saves a round trip. The node releases it like
// any other key, but only if a hold protects its version once the request has been applied. The name's own hold must be confirmed,
// undisputed and of the first generation, and the name must have no handover. In every other case, and if the release is refused,
// the reply has no key. The caller then sends a KeyRequest.
type HeldKey struct {
	Purpose string `json:"purpose"`
	Select  string `json:"select"`
	// Counter is required for SelectNumbered. With SelectPinned, a nonzero value asks for the key only if the hold has that counter.
	Counter uint64 `json:"counter,omitempty"`
	Root    ID     `json:"root,omitzero"` // see KeyRequest
}

// check verifies the form of a HeldKey that is a part of r.
func (k *HeldKey) check(r *HoldRequest) error {
	isOfProgram := r.Holder.Kind == HolderProgram
	var valid bool
	switch k.Select {
	case SelectNewest:
		valid = isOfProgram && k.Counter == 0 && k.Root.IsZero()
	case SelectPinned:
		valid = isOfProgram
	case SelectNumbered:
		valid = (isOfProgram || r.Holder.Kind == HolderNamed) && k.Counter > 0
	}
	if !valid || r.List || r.Report != nil {
		return fmt.Errorf("%w: key selects the newest, the pinned or a numbered version of a key name, and excludes list and report", ErrMalformed)
	}
	return checkKeyFields(r.Constraint, r.Holder.Name, k.Purpose)
}

// KeyRequest returns the request that r.Key stands for, given the reply about the hold. For SelectNewest it names no generation,
// because only the cluster knows the root of the counter.
func (r *HoldRequest) KeyRequest(reply *HoldReply) KeyRequest {
	version := Version{Generation: FirstGeneration, Counter: r.Key.Counter}
	switch {
	case r.Key.Select == SelectNewest:
		version = Version{Counter: reply.Live.Counter}
	case version.Counter == 0:
		version.Counter = reply.Hold.Counter
	}
	return KeyRequest{Constraint: r.Constraint, Name: r.Holder.Name, Purpose: r.Key.Purpose, Version: version, Held: true, Root: r.Key.Root}
}
