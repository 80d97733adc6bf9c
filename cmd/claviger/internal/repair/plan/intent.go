package plan

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// intent is the state that a policy would have if no statement had been lost. Each record is the statement that decides a part.
type intent struct {
	document                *govern.Document
	lostChange              *record
	lastChange              *record
	overtaken               *record // the last lost change after whose loss another was signed
	lostDocuments           []*govern.Document
	roots                   map[uint64]*record // by counter
	moves                   map[string]*record // by holder
	handovers               map[string]*record // by key name
	rejectedOffers          map[api.ID]bool    // a loss can bring them back
	enable, disable, retire *record
}

func fold(records []*record) *intent {
	in := &intent{roots: map[uint64]*record{}, moves: map[string]*record{}, handovers: map[string]*record{}, rejectedOffers: map[api.ID]bool{}}
	for _, r := range records {
		in.apply(r)
	}
	return in
}

func (in *intent) apply(r *record) {
	switch r.Kind {
	case govern.Create:
		in.document, in.roots[1] = r.Document, r
	case govern.Change:
		in.applyChange(r)
	case govern.RotateKeys:
		if in.roots[r.Counter] == nil || r.correctsRoot() {
			in.roots[r.Counter] = r
		}
	case govern.MoveHolders:
		for holder := range strings.FieldsSeq(r.Holders) {
			// Somebody with an incomplete journal may have repeated an outdated move.
			old := in.moves[holder]
			if r.Repeats == 0 || old == nil || r.Repeats > cmp.Or(old.Repeats, old.Epoch) || (r.Counter == old.Counter && r.Generation == old.Generation) {
				in.moves[holder] = r
			}
		}
	case govern.SettleHandover:
		for _, key := range r.Handover.Keys {
			if r.Handover.Reject {
				in.rejectedOffers[key.Offer] = true
				continue
			}
			if old := in.handovers[key.Name]; !old.isLost() || old.Epoch == r.Epoch { // a repetition keeps the moves that followed
				delete(in.moves, api.HolderProgram+":"+key.Name)
			}
			in.handovers[key.Name] = r
		}
	case govern.EnableKeys:
		if !in.isRepeatedEnable(r) {
			in.disable = nil
		}
		in.enable = r
	case govern.DisableKeys:
		if in.disable == nil || r.Counter >= in.disable.Counter {
			in.disable = r
		}
	case govern.RetireKeys:
		if in.retire == nil || r.Counter >= in.retire.Counter {
			in.retire = r
		}
	}
}

// isRepeatedEnable reports whether an enable is the first half of a repair, which the lost disable must still follow. A repair needs
// an enable only to lower the disabled counter. Any other enable is a new decision.
func (in *intent) isRepeatedEnable(r *record) bool {
	if !in.enable.isLost() || !in.disable.isLost() || in.disable.Epoch >= r.Epoch {
		return false
	}
	for earlier := r.parent; earlier != nil; earlier = earlier.parent {
		if earlier.Kind == govern.DisableKeys {
			return in.disable.Counter < earlier.Counter
		}
	}
	return true // nobody remembers what was disabled, and keeping a version disabled can be undone
}

func (in *intent) applyChange(r *record) {
	switch {
	case in.lostChange == nil:
		in.document = r.Document
	case sameDocument(r.Document, in.documentForHandovers(r.Epoch)): // it is temporary
		if !sameDocument(r.Document, in.document) {
			return
		}
	case !sameDocument(in.document, r.before) && slices.ContainsFunc(in.lostDocuments, func(d *govern.Document) bool { return sameDocument(d, r.Document) }):
		// An outdated document was repeated. That must not hide the revocations which followed it.
		d := *in.document
		d.Allow = slices.DeleteFunc(slices.Clone(d.Allow), func(a govern.Alternative) bool { return contains(r.before.Allow, a) && !contains(r.Document.Allow, a) })
		in.document = &d
	default:
		in.document = mergeChange(in.document, r.before, r.Document)
	}
	if in.lostChange != nil && (!r.isLost() || (r.Epoch > in.lostChange.Epoch && !sameDocument(r.before, in.lastChange.Document))) {
		in.overtaken = in.lostChange
	}
	if in.lastChange = r; r.isLost() {
		in.lostChange, in.lostDocuments = r, append(in.lostDocuments, r.Document)
	}
}

// documentForHandovers returns the intended document, which also allows the builds of the handovers that were lost before an
// epoch. Those builds must offer their keys again.
func (in *intent) documentForHandovers(epoch uint64) *govern.Document {
	d := *in.document
	for _, name := range sortedKeys(in.handovers) {
		if r := in.handovers[name]; r.isLost() && r.Epoch < epoch {
			d.Allow, d.Frozen = mergeList(d.Allow, nil, r.before.Allow), false
		}
	}
	return &d
}

func sameDocument(a, b *govern.Document) bool {
	return a.Frozen == b.Frozen && slices.Equal(govern.Differences(a, b), govern.Differences(b, b))
}

// mergeChange applies the change from before to after to another document. So a revocation that was signed between the loss and
// the repair neither hides a lost revocation, nor is undone by the repair.
func mergeChange(to, before, after *govern.Document) *govern.Document {
	if sameDocument(to, before) {
		return after
	}
	d := *after
	floors, _ := to.Follow(nil, nil)
	later, _ := after.Follow(nil, nil)
	d.Allow = slices.DeleteFunc(mergeList(to.Allow, before.Allow, after.Allow), func(a govern.Alternative) bool {
		alone := govern.Document{Allow: []govern.Alternative{a}}
		_, belowLost := alone.Follow(nil, floors)
		_, belowLater := alone.Follow(nil, later)
		return cmp.Or(belowLost, belowLater) != nil // the higher min_svn wins
	})
	d.Writers = mergeList(to.Writers, before.Writers, after.Writers)
	d.Approvers.Keys = mergeList(to.Approvers.Keys, before.Approvers.Keys, after.Approvers.Keys)
	d.Approvers.Threshold = mergeValue(to.Approvers.Threshold, before.Approvers.Threshold, after.Approvers.Threshold)
	d.Keys = mergeValue(to.Keys, before.Keys, after.Keys)
	d.Freshness = mergeValue(to.Freshness, before.Freshness, after.Freshness)
	d.Limits = mergeValue(to.Limits, before.Limits, after.Limits)
	d.Frozen = mergeValue(to.Frozen, before.Frozen, after.Frozen)
	d.Certificates = mergeValue(to.Certificates, before.Certificates, after.Certificates)
	return &d
}

func mergeValue[T any](to, before, after T) T {
	if reflect.DeepEqual(before, after) {
		return to
	}
	return after
}

func mergeList[T any](to, before, after []T) (merged []T) {
	for _, item := range slices.Concat(to, after) {
		if !contains(merged, item) && (!contains(before, item) || (contains(to, item) && contains(after, item))) {
			merged = append(merged, item)
		}
	}
	return merged
}

func contains[T any](list []T, item T) bool {
	return slices.ContainsFunc(list, func(other T) bool { return reflect.DeepEqual(item, other) })
}
