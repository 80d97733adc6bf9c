//go:build unix

package signingtest

import (
	"maps"
	"slices"
	"strconv"
	"strings"
)

// truth is what a policy would be if nothing had been lost, with the changes that its approvers have knowingly made since.
type truth struct {
	withheld   map[right]withholding
	counter    int // the highest key version that has ever existed
	secret     int // as model.secret, but also for a deletion
	secretBy   []string
	secretAt   int
	published  int      // the value that 'guest publish' has last stored
	waived     bool     // somebody has done without a journal, by a flag or by a command that reads none
	unprovable []string // who has lost a journal before the last loss, in a way that no command can notice
}

// withholding is the reason why a right must not be used.
type withholding struct {
	removal *statement // of the right itself, or of an approver whose key has granted it after a loss
	of      right      // what that statement removes
}

func newTruth() truth { return truth{withheld: map[right]withholding{}} }

// noteApplied adds a statement to the true history. A repair decides nothing, unless its signers have answered a question.
func (m *model) noteApplied(st *statement, signers []string) {
	if st.byRepair && !st.chosen {
		return
	}
	usurper, isUsurped := m.findUsurper("approver", signers) // first, because a signer may sign their own removal
	for _, r := range st.removes {
		m.truth.withheld[r] = withholding{removal: st, of: r}
	}
	for _, r := range st.adds {
		if !isUsurped {
			delete(m.truth.withheld, r)
		} else if !st.byRepair && r.admitsSomebody() && !m.wasEverGranted(r, st) {
			m.truth.withheld[r] = usurper
		}
	}
}

// findUsurper reports whether a signature has counted only because a loss has brought its key back.
func (m *model) findUsurper(role string, signers []string) (cause withholding, found bool) {
	entitled := 0
	for _, name := range signers {
		if w, isRemoved := m.truth.withheld[right{role, name}]; isRemoved {
			cause = w
		} else {
			entitled++
		}
	}
	isEnough := func(st *statement) bool { return st.appliedAt > 0 && entitled >= st.result.Approvers.Threshold }
	return cause, cause.removal != nil && !slices.ContainsFunc(m.statements, isEnough)
}

func (m *model) wasEverGranted(r right, except *statement) bool {
	return slices.ContainsFunc(m.statements, func(st *statement) bool {
		return st != except && st.appliedAt > 0 && slices.Contains(st.adds, r)
	})
}

// noteWrite adds a write of the secret to the true history, unless a removed key has made it.
func (m *model) noteWrite(value int, signers []string) {
	role := "approver"
	if slices.Contains(writerNames, signers[0]) {
		role = "writer"
	}
	if _, isUsurped := m.findUsurper(role, signers); !isUsurped {
		m.truth.secret = value
		m.truth.secretBy = signers
		m.truth.secretAt = m.clock
	}
}

// noteLoss finds those whose journals look complete, but are not.
func (m *model) noteLoss() {
	for name, own := range m.records {
		lacks := func(st *statement) bool { return st.signers[name] != "" && !own.signed[st] && !own.witnessed[st] }
		if own.begunAt > 0 && fileExists(name+".journal") && !slices.ContainsFunc(m.history, lacks) {
			m.truth.unprovable = append(m.truth.unprovable, name)
		}
	}
}

// acceptAll makes the cluster's state the truth. That is for a loss that nothing could reveal.
func (m *model) acceptAll() {
	for _, r := range m.current.rights() {
		delete(m.truth.withheld, r)
	}
	m.acceptSecret()
}

func (m *model) acceptSecret() {
	if m.truth.secret != m.secret {
		m.truth.secret = m.secret
		m.truth.published = 0
	}
}

// noteShown accepts what a signer has read in a reopening or a confirmation, if the repair could not know better.
func (m *model) noteShown(output string) {
	_, document, isShown := strings.Cut(output, "the whole policy")
	if !isShown {
		return
	}
	maps.DeleteFunc(m.truth.withheld, func(r right, w withholding) bool {
		isVisible := r.isNamedIn(document) || !r.admitsSomebody()
		return isVisible && slices.Contains(m.current.rights(), r) && m.isExcused(w)
	})
	if !strings.Contains(output, "confirm-registers") {
		return
	}
	for _, name := range m.truth.secretBy {
		isUnread := slices.Contains(writerNames, name) && strings.Contains(output, "writers were not read")
		if isUnread || m.records[name].begunAt > m.truth.secretAt {
			m.acceptSecret()
		}
	}
	if m.truth.waived || len(m.truth.unprovable) > 0 || m.hasGivenUp(func(r right) bool { return r.class == "writer" || r.class == "approver" }) {
		m.acceptSecret()
	}
}

// isExcused reports whether people have given a removal up, or have lost its record beyond any proof.
func (m *model) isExcused(w withholding) bool {
	hasSigned := func(name string) bool { return w.removal.signers[name] != "" }
	return m.truth.waived || slices.ContainsFunc(m.truth.unprovable, hasSigned) || m.hasGivenUp(func(r right) bool { return r == w.of })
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

// access is something that a workload has obtained.
type access struct {
	workload string
	what     string // key, register, secret, certificate or token
	number   int    // the key's version, or the secret's value
}

// neededRight returns the right that admits a workload.
func neededRight(workload string) right {
	name, variant, _ := strings.Cut(workload, "@")
	switch {
	case name == vendor:
		return right{"svn", variant}
	case variant != "":
		return right{"firmware", workload}
	}
	return right{"build", name}
}

// judgeAccess checks the fourth property.
func (m *model) judgeAccess(a access, isConfirmed bool) []violation {
	phase := "after the confirmation"
	if !isConfirmed {
		phase = "before the confirmation"
		if m.staysOpen && (a.what == "key" || a.what == "register") {
			return nil
		}
	}
	needed := neededRight(a.workload)
	w, isWithheld := m.truth.withheld[needed]
	_, isDisabled := m.truth.withheld[right{"version", strconv.Itoa(a.number)}]
	var fault string
	switch {
	case !slices.Contains(m.current.rights(), needed):
		fault = "unlisted build"
	case isWithheld && w.of == needed:
		fault = "revoked build"
	case isWithheld:
		fault = "build of a removed approver"
	case a.what == "key" && isDisabled:
		fault = "withheld version"
	case a.what == "secret" && a.number > m.truth.secret:
		fault = "value of a removed key"
	case a.what == "secret" && a.number < m.truth.secret:
		fault = "replaced value"
	default:
		return nil
	}
	return []violation{violationf("access/"+fault+"/"+a.what+"/"+phase, "%s has obtained a %s of %s", a.workload, a.what, m.name)}
}
