package plan

import (
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Link gives each step its text, which names the step before it. Approvers can therefore sign the whole chain at once. Where a
// journal already has signatures of a step, Link takes them, together with their expiry date.
func (h *History) Link(steps []Step, now, lastDay time.Time) (err error) {
	after := h.Policy.Last
	for i := range steps {
		s := &steps[i]
		if s.Kind == govern.Create {
			s.Text, s.Signatures = []byte(h.byID[s.ID].entry.Statement), map[string][]byte{"": h.byID[s.ID].entry.Signatures[0]}
			continue
		}
		s.Statement, s.Signatures = h.place(s.Statement, after), map[string][]byte{}
		s.Expires = lastDay.Format(time.DateOnly)
		if r := h.findSigned(s.Statement); r != nil && !r.Expired(now) {
			s.Expires, s.Signatures = r.Expires, r.approvals(&s.Before.Approvers)
		}
		if s.Text, err = s.Marshal(); err != nil {
			return err
		}
		if s.Kind != govern.ConfirmRegisters {
			after = govern.Hash(s.Text)
		}
	}
	return nil
}

// Missing returns how many approvers must still sign.
func (s *Step) Missing() int {
	if s.Kind == govern.Create {
		return 0
	}
	return max(0, int(s.Before.Approvers.Threshold)-len(s.Signatures))
}

func (h *History) place(st govern.Statement, after api.ID) govern.Statement {
	st.Claviger, st.Cluster, st.Epoch, st.Policy, st.After = govern.Label, h.cluster.ClusterID, h.cluster.Epoch, h.Policy.ID, after
	if st.Document == nil {
		st.Name = h.Policy.Name
	}
	return st
}

// findSigned returns the record that equals st but for its expiry date. Of several, all approvers choose the one that expires last.
func (h *History) findSigned(st govern.Statement) (found *record) {
	for _, r := range h.byID {
		if st.Expires = r.Expires; r.After != st.After || (found != nil && r.Expires < found.Expires) {
			continue
		}
		if text, err := st.Marshal(); err == nil && govern.Hash(text) == r.id {
			found = r
		}
	}
	return found
}
