package history

import (
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/govern"
)

// LostPeriod is the time of which a recovery may have lost statements.
type LostPeriod struct {
	End       uint64             // the epoch that the recovery has begun
	Documents []*govern.Document // each that may have been in force; never empty
}

// LostPeriods returns the periods since the policy's confirmation in the given epoch, oldest first. If the cluster reports none, as
// older nodes do, its last recovery counts as the loss.
func (h *History) LostPeriods(confirmedEpoch uint64, o Options) (periods []LostPeriod) {
	end := h.cluster.Epoch
	for _, loss := range h.cluster.Losses {
		end = loss.Epoch
		if documents := h.documentsBefore(end, o); end > confirmedEpoch && len(documents) > 0 {
			periods = append(periods, LostPeriod{End: end, Documents: documents})
		}
	}
	if len(periods) > 0 {
		return periods
	}
	documents := h.documentsBefore(end, o)
	if len(documents) == 0 {
		documents = []*govern.Document{h.inForce}
	}
	return []LostPeriod{{End: end, Documents: documents}}
}

// documentsBefore returns the last document that the cluster has from before an epoch, and the lost ones that have followed it.
func (h *History) documentsBefore(epoch uint64, o Options) (documents []*govern.Document) {
	for _, r := range h.records {
		switch {
		case r.Document == nil || r.Epoch >= epoch:
		case r.inCluster:
			documents = []*govern.Document{r.Document}
		case o.trusts(r):
			documents = append(documents, r.Document)
		}
	}
	return documents
}

// MayCover reports whether the entries can be all that a key has signed before an epoch. They must have been begun in the
// first epoch that has lost entries, or before. They must also have each earlier statement that the cluster has from that key.
// What a repair has added to them since proves nothing.
func (h *History) MayCover(key govern.Key, entries []journal.Entry, epoch uint64) bool {
	firstLost := epoch - 1
	for _, loss := range h.cluster.Losses {
		if loss.Epoch == epoch && loss.SourceEpoch > 0 {
			firstLost = loss.SourceEpoch
		}
	}
	begun := false
	recorded := map[string]bool{}
	for _, e := range entries {
		isEarlier := !e.Copied && e.Epoch > 0 && e.Epoch < epoch
		begun = begun || (isEarlier && e.Epoch <= firstLost)
		// A creation need not name its epoch, so it may be later. Its signer has then recorded it before sending it.
		if isEarlier || (!e.Copied && !e.Done) {
			recorded[e.Statement] = true
		}
	}
	return begun && !slices.ContainsFunc(h.records, func(r *record) bool {
		return r.inCluster && r.Epoch < epoch && r.signatures[string(key.Wire)] != nil && !recorded[r.entry.Statement]
	})
}

// IsBlindToLoss reports whether the policy is older than a loss of which the journals can know nothing. A grant and its
// revocation may then both be lost without a trace.
func (h *History) IsBlindToLoss() bool {
	if len(h.cluster.Losses) == 0 {
		return false
	}
	end := h.cluster.Losses[len(h.cluster.Losses)-1].Epoch
	if creation := h.byID[h.Policy.ID]; creation != nil && creation.Epoch >= end {
		return false
	}
	return !slices.ContainsFunc(h.entries, func(e journal.Entry) bool { return e.Policy == h.Policy.ID && e.Epoch < end })
}
