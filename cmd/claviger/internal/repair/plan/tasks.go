package plan

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// LostSecrets returns a task for each secret whose last write the cluster lacks. It adds invalid entries to h.Damage.
func (h *History) LostSecrets(stored []api.SecretInfo) (tasks []Task) {
	refused, last := map[string]bool{}, map[string]journal.Entry{}
	for _, e := range h.entries {
		refused[e.Secret] = e.Refused
	}
	now := map[string]api.SecretInfo{}
	for _, info := range stored {
		now[info.Name] = info
	}
	for _, e := range h.entries {
		st, err := govern.ParseSecret([]byte(e.Secret))
		if err != nil || st.Policy != h.Policy.ID || refused[e.Secret] || (st.Epoch >= h.cluster.Epoch && st.Version > now[st.Secret].Version) {
			continue
		}
		e.Epoch, e.Number = st.Epoch, st.Version
		if old := last[st.Secret]; cmp.Or(cmp.Compare(e.Epoch, old.Epoch), cmp.Compare(e.Number, old.Number)) > 0 {
			last[st.Secret] = e
		}
	}
	for _, name := range sortedKeys(last) {
		e, info := last[name], now[name]
		st, _ := govern.ParseSecret([]byte(e.Secret))
		if signers, err := e.Signers(); err != nil || !slices.ContainsFunc(signers, h.hasWriter) {
			h.Damage = append(h.Damage, cmp.Or(err, fmt.Errorf("%s is not signed by a writer of %s", e.Origin, h.Policy.Name)))
			continue
		}
		// A repeated write can have a lower version than the lost one, so its time counts too.
		if info.Version >= st.Version || info.Time.After(e.Time) || (st.Delete && (info.Deleted || info.Version == 0)) {
			continue
		}
		verb := "put"
		if st.Delete {
			verb = "delete"
		}
		tasks = append(tasks, Task{ID: govern.Hash([]byte(e.Secret)), Kind: "secret", Name: name, Command: []string{"secret", verb, h.Policy.Name + "/" + name},
			Says: []string{fmt.Sprintf("the cluster lacks version %d of the secret %s, signed on %s", st.Version, name, e.Time.Format(time.DateOnly))}})
	}
	return tasks
}

func (h *History) hasWriter(key govern.Key) bool {
	return slices.ContainsFunc(h.records, func(r *record) bool {
		d := cmp.Or(r.Document, h.inForce)
		_, approves := d.Approvers.Find(key.Wire)
		return approves || d.IsWriter(key.Wire)
	})
}

// operatorRecord is a verified statement of the operators.
type operatorRecord struct {
	*api.AdminStatement
	entry journal.Entry
}

// LostOperatorStatements returns a task for each statement that the cluster lacks and that no journal has repeated, oldest first.
func LostOperatorStatements(c *api.Cluster, operators *api.Operators, entries []journal.Entry) (tasks []Task, damage []error) {
	var records []operatorRecord
	var recoveries []*api.RecoveryStatement
	opened := map[uint64]bool{c.Epoch: true}
	for _, e := range entries {
		if opened[e.Epoch] = true; e.Operator == nil && e.Recovery == nil {
			continue
		}
		if key, err := e.Prover(); err != nil || !operators.Has(key) {
			damage = append(damage, cmp.Or(err, fmt.Errorf("%s is signed by none of the cluster's current operators", e.Origin)))
		} else if recovery, err := api.ParseRecovery(e.Recovery); err == nil {
			recoveries = append(recoveries, recovery)
		} else if st, err := api.ParseAdmin(e.Operator); err == nil {
			records = append(records, operatorRecord{st, e})
		}
	}
	slices.SortStableFunc(records, func(a, b operatorRecord) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Sequence, b.Sequence))
	})
	for i, r := range records {
		// Sequence numbers continue across epochs, so a later epoch uses a number again only after a loss.
		lost := r.Sequence > c.AdminSequence || slices.ContainsFunc(recoveries, func(st *api.RecoveryStatement) bool {
			return opened[st.Epoch] && r.Epoch < st.Epoch && r.entry.IsAheadOf(st.Source)
		})
		settled := r.entry.Refused || r.Epoch >= c.Epoch || r.Kind == api.AdminStop || r.Kind == api.AdminTicket
		for j, o := range records {
			lost = lost || (o.Epoch > r.Epoch && o.Sequence <= r.Sequence)
			knowsMore := o.Epoch == r.Epoch && o.Sequence == r.Sequence && ((o.entry.Done && !r.entry.Done) || (o.entry.Done == r.entry.Done && j > i))
			repeats := o.Epoch > r.Epoch && o.Kind == r.Kind && (bytes.Equal(o.Body, r.Body) || slices.Equal(o.entry.Command, r.entry.Command)) &&
				(o.entry.Done || (o.Sequence <= c.AdminSequence && !slices.ContainsFunc(records, o.isVoidedBy)))
			// Of "refuse, allow, refuse", only the last two are listed. Otherwise one repetition would settle both refusals.
			superseded := j > i && o.entry.Done && o.Kind == r.Kind && bytes.Equal(o.Body, r.Body)
			settled = settled || knowsMore || repeats || superseded
		}
		if !lost || settled {
			continue
		}
		says := append([]string{fmt.Sprintf("statement %d of epoch %d is lost, signed on %s:", r.Sequence, r.Epoch, r.entry.Time.Format(time.DateOnly))}, r.entry.Says...)
		says = append(says, fmt.Sprintf("only operator %.4x vouches for this: run the command without --key first, and read the statement", r.entry.Proof[0].Key))
		if !r.entry.Done {
			says = append(says, "no journal shows that it reached its threshold")
		}
		tasks = append(tasks, Task{ID: govern.Hash(r.entry.Operator), Kind: "operator", Name: r.Kind, Says: says, Command: r.entry.Command})
	}
	return tasks, damage
}

// isVoidedBy reports whether o shows that the cluster refused r, or gave its sequence number to another statement.
func (r operatorRecord) isVoidedBy(o operatorRecord) bool {
	if bytes.Equal(o.entry.Operator, r.entry.Operator) {
		return o.entry.Refused
	}
	return o.entry.Done && o.Epoch == r.Epoch && o.Sequence == r.Sequence
}
