package history

import (
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Link sets the text of each step. Each text names the hash of the step before it, so approvers can sign the whole chain at
// once. If a journal already has unexpired signatures of a step, Link adopts them together with their expiry date.
func (h *History) Link(steps []Step, now, lastDay time.Time) (err error) {
	after := h.Policy.Last
	for i := range steps {
		s := &steps[i]
		if s.Kind == govern.Create {
			// A creation is repeated verbatim, with one of its original signatures. The map's key does not matter.
			original := h.byID[s.ID].entry
			s.Text = []byte(original.Statement)
			s.Signatures = map[string][]byte{"": original.Signatures[0]}
			continue
		}

		s.Statement = h.inChainAfter(s.Statement, after)
		s.Signatures = map[string][]byte{}
		s.Expires = lastDay.Format(time.DateOnly)
		if r := h.findSigned(s.Statement); r != nil && !r.Expired(now) {
			s.Expires = r.Expires
			s.Signatures = r.approvalsBy(&s.Before.Approvers)
		}
		s.Text, err = s.Marshal()
		if err != nil {
			return err
		}
		if s.Kind.JoinsHistory() {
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

// inChainAfter returns st as a statement about this policy in the current epoch, given the hash of the previous statement.
func (h *History) inChainAfter(st govern.Statement, previous api.ID) govern.Statement {
	st.Claviger = govern.Label
	st.Cluster = h.cluster.ClusterID
	st.Epoch = h.cluster.Epoch
	st.Policy = h.Policy.ID
	st.After = previous
	if st.Document == nil {
		st.Name = h.Policy.Name
	}
	return st
}

// findSigned returns the record that equals st except for its expiry date, or nil. If there are several, it returns the one
// that expires last, so that all approvers choose the same.
func (h *History) findSigned(st govern.Statement) (found *record) {
	for _, r := range h.byID {
		if r.After != st.After || (found != nil && r.Expires < found.Expires) {
			continue
		}
		st.Expires = r.Expires
		if text, err := st.Marshal(); err == nil && govern.Hash(text) == r.id {
			found = r
		}
	}
	return found
}
