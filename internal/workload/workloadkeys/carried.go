package workloadkeys

import (
	"context"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// The reply about a name's hold can carry the name's key, which saves a request. That never decides a version: the rules run as
// usual, and the carried key only replaces the key request that follows them, if it is the same request.

// carriedKey is a key that has arrived with a hold.
type carriedKey struct {
	key     secret.Key
	request api.KeyRequest // that it answers
	reply   api.KeyReply
}

// NameWithKey is like Name, for a caller that will probably ask the Name for the wanted key, which may be nil. The reply, or that
// to a later write of a hold, then carries that key. The caller closes the Name.
func (k *Keys) NameWithKey(ctx context.Context, name string, wanted *api.HeldKey) (*Name, error) {
	n := &Name{keys: k, name: name, wanted: wanted}
	if err := n.requestHold(ctx, api.HoldRequest{}); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// NameAndNewestKey is like NameAndRefresh, and also does the work of WantNewestKey. The caller closes the Name.
func (k *Keys) NameAndNewestKey(ctx context.Context, name, purpose string) (*Name, error) {
	return k.nameAndRefresh(ctx, name, &api.HeldKey{Purpose: purpose, Select: api.SelectNewest})
}

// WantNewestKey lets the next write of the name's hold carry the key for TakeNewestKey. The caller closes the Name.
func (n *Name) WantNewestKey(purpose string) {
	n.wanted = &api.HeldKey{Purpose: purpose, Select: api.SelectNewest}
}

// TakeNewestKey returns the key for new data, as keyroot.ForNewData does, if a reply has carried it. The caller destroys it.
func (n *Name) TakeNewestKey() (secret.Key, api.KeyReply, bool) {
	if !n.carries(api.SelectNewest) {
		return secret.Key{}, api.KeyReply{}, false
	}
	c := n.takeCarried()
	return c.key, c.reply, true
}

// Close destroys a carried key that was not used. The Name still works, but its requests carry no more keys. It may be nil.
func (n *Name) Close() {
	if n == nil {
		return
	}
	if c := n.takeCarried(); c != nil {
		c.key.Destroy()
	}
}

func (n *Name) carries(selection string) bool {
	return n.carried != nil && n.wanted.Select == selection
}

func (n *Name) takeCarried() *carriedKey {
	c := n.carried
	n.carried = nil
	n.wanted = nil
	return c
}

// WantPinned returns the argument of NameWithKey for a workload that will call Select and Key. The counter is the version that it
// will ask for, or 0 for the name's version. The result is nil if the record alone rules out the usual case.
func (w *Workload) WantPinned(purpose string, counter uint64) *api.HeldKey {
	r := &w.Record
	namesOtherVersion := counter > 0 && r.Version.Counter > 0 && counter != r.Version.Counter
	if namesOtherVersion || r.Conflict > 0 || r.HandedOver || r.Version.Generation > api.FirstGeneration {
		return nil
	}
	return w.wantKey(purpose, api.SelectPinned, max(counter, r.Version.Counter))
}

// WantNumbered is like WantPinned, for a workload that will call SelectNumbered.
func (w *Workload) WantNumbered(purpose string, counter uint64) *api.HeldKey {
	recorded, unique := w.Record.dataVersion()
	recordAgrees := recorded.Counter == 0 || recorded == api.Version{Generation: api.FirstGeneration, Counter: counter}
	if counter == 0 || !unique || !recordAgrees {
		return nil
	}
	return w.wantKey(purpose, api.SelectNumbered, counter)
}

func (w *Workload) wantKey(purpose, selection string, counter uint64) *api.HeldKey {
	root := w.requiredRoot(api.Version{Generation: api.FirstGeneration, Counter: counter})
	return &api.HeldKey{Purpose: purpose, Select: selection, Counter: counter, Root: root}
}

// NumberedKey returns a version of a key to a workload without a record. See SelectNumbered. The caller destroys the key.
func (k *Keys) NumberedKey(ctx context.Context, name, purpose string, counter uint64) (secret.Key, error) {
	var withoutRecord Workload
	n, err := k.NameWithKey(ctx, name, withoutRecord.WantNumbered(purpose, counter))
	if err != nil {
		return secret.Key{}, err
	}
	defer n.Close()
	v, err := withoutRecord.SelectNumbered(ctx, n, counter)
	if err != nil {
		return secret.Key{}, err
	}
	return n.Key(ctx, purpose, v)
}

// sendHold sends a request about either hold of the name. It asks for the wanted key too, until that has arrived.
func (n *Name) sendHold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error) {
	mayCarry := n.wanted != nil && n.carried == nil && n.keys.Governed() && req.Report == nil
	if !mayCarry || (req.Holder.Kind == api.HolderNamed && n.wanted.Select != api.SelectNumbered) {
		return n.keys.requestHold(ctx, req)
	}
	req.Constraint = n.keys.constraint
	req.Key = n.wanted
	if req.Check() != nil { // the key request will report an invalid name or purpose
		req.Key = nil
		return n.keys.requestHold(ctx, req)
	}
	reply, key, err := n.keys.cluster.HoldWithKey(ctx, req)
	if err != nil {
		return reply, err
	}
	if reply.Key != nil {
		n.carried = &carriedKey{key: key, request: req.KeyRequest(&reply), reply: *reply.Key}
	}
	return reply, n.keys.outcomeError(req.Holder, &reply)
}

// requestKey is like Keys.fetchKey, but uses the carried key if that answers the same request.
func (n *Name) requestKey(ctx context.Context, req api.KeyRequest) (secret.Key, api.ID, error) {
	if c := n.carried; c != nil && c.request.Purpose == req.Purpose && c.request.Version == req.Version && c.request.Root == req.Root {
		n.takeCarried()
		return c.key, c.reply.Root, nil
	}
	return n.keys.fetchKey(ctx, req)
}
