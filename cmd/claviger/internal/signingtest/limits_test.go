//go:build unix

package signingtest

import "slices"

// This file has every case in which the model lets something return that was revoked, removed or replaced.

// limit is a case in which the manual promises nothing further. A panic with it ends the sequence.
type limit string

const (
	limitOutdatedOperator limit = "the operator has outdated copies of both the folder and KEY.epochs"
	limitRemovedApprovers limit = "as many removed approvers act together as a reopening needs"
)

func (m *model) checkLiarsAreFew() {
	t, n := m.current.Approvers.Threshold, len(m.approvers())
	if len(without(m.liars, m.excused)) >= min(max(t, n-t+1), len(without(m.approvers(), m.excused))) {
		panic(limitRemovedApprovers)
	}
}

// limitOf names the reason why a reopened policy may lack a removal, or returns "".
func (m *model) limitOf(r right, removal *statement) string {
	isInformed := func(name string) bool { return m.records[name].signed[removal] || m.records[name].witnessed[removal] }
	switch {
	case m.hasGivenUp(func(other right) bool { return other == r }):
		return "an approver has given the removal up"
	case len(m.excused) > 0 && !slices.ContainsFunc(without(m.approvers(), m.excused), isInformed):
		return "the operator has excused every informed key"
	case m.hasSignedLost(m.truth.unprovable, removal):
		return "a signer's new journal looks complete"
	case m.hasSignedLost(m.liars, removal):
		return "a removed approver denies a statement that they have signed"
	}
	return ""
}

// hasSignedLost reports whether one of the keys has signed st, or a statement before it that the policy still lacks.
func (m *model) hasSignedLost(names []string, st *statement) bool {
	for ; st != nil && !slices.Contains(m.history, st); st = m.findStatement(st.After) {
		if slices.ContainsFunc(names, func(name string) bool { return st.signers[name] != "" }) {
			return true
		}
	}
	return false
}

func (m *model) hasGivenUp(matches func(right) bool) bool {
	for _, own := range m.records {
		for _, rights := range own.givenUp {
			if slices.ContainsFunc(rights, matches) {
				return true
			}
		}
	}
	return false
}

// acceptSecretAtLimit makes the stored value the true one, if the confirmation could not hear of the last write.
func (m *model) acceptSecretAtLimit() {
	signers := m.truth.secretBy
	heard := without(signers, slices.Concat(m.excused, m.doneWithout))
	heard = without(heard, without(heard, slices.Concat(m.approvers(), m.writers()))) // the repair warns of a removed writer
	denies := func(name string) bool {
		return slices.Contains(m.liars, name) || (slices.Contains(m.truth.unprovable, name) && m.records[name].begunAt > m.truth.secretAt)
	}
	if m.truth.secret != m.secret && (len(heard) == 0 || slices.ContainsFunc(signers, denies)) {
		m.truth.secret = m.secret
		m.truth.published = 0
	}
}
