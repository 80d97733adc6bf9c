package admin

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// ExplainStep describes what a statement does. old is the policy's document in force before the statement.
func ExplainStep(st *govern.Statement, old *govern.Document) []string {
	switch st.Kind {
	case govern.Create:
		return st.Document.Describe()
	case govern.Change:
		return govern.Differences(old, st.Document)
	case govern.RotateKeys:
		if st.Generation > 0 {
			return []string{fmt.Sprintf("key version %d is derived from the root of generation %d, replacing any other root", st.Counter, st.Generation)}
		}
		return []string{fmt.Sprintf("creates key version %d; earlier versions remain available", st.Counter)}
	case govern.ConfirmRegisters:
		says := cluster.RegistersText(st.Register, st.Name, st.Accept, st.Version)
		if st.Register == "" && st.Accept.IsZero() {
			says = append(says,
				"certificates and stored SECRETS are released again, even to a build whose revocation was lost, and including secrets whose replacement or deletion was lost",
				"CONFIRM LAST: first sign the lost statements again with 'claviger repair', repeat lost writes of secrets, and open every store")
		}
		return says
	case govern.RetireKeys:
		return explainRetirement(st)
	case govern.DisableKeys:
		return []string{fmt.Sprintf("disables key versions up to %d, until 'claviger key enable %s'. Nothing is lost", st.Counter, st.Name)}
	case govern.EnableKeys:
		return []string{"enables all disabled key versions"}
	case govern.MoveHolders:
		return explainMove(st)
	case govern.SettleHandover:
		return explainHandover(st.Handover)
	}
	return []string{"rejects statement " + st.Proposal.String()}
}

// explainProposal is ExplainStep for a pending statement. It adds the remarks on a proposed document, some of which depend on
// the policy's history and the cluster's feature level.
func explainProposal(st *govern.Statement, history []govern.Event, level uint64) []string {
	old := govern.InForce(history)
	says := ExplainStep(st, old)
	if st.Document != nil {
		says = slices.Concat(says, warnOfRevokedBuilds(history, st.Document), warnOfRemovedSigners(history, st.Document),
			DocumentRemarks(old, st.Document, level))
	}
	return says
}

// DocumentRemarks returns what approvers must know about a document in addition to its description. old is nil for the first
// document.
func DocumentRemarks(old, d *govern.Document, level uint64) []string {
	return slices.Concat(minSVNRemarks(old, d, level), firmwareRemarks(old, d), weaknessWarnings(d), adviseRotation(old, d))
}

// minSVNRemarks explains whether min_svn applies to the enclaves that d lists by measurement. It returns nothing unless d lists
// such an enclave, and d or old has a min_svn. old is nil for the first document.
func minSVNRemarks(old, d *govern.Document, level uint64) []string {
	all := d.Allow
	if old != nil {
		all = slices.Concat(old.Allow, d.Allow)
	}
	listsEnclave := slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool { return a.SGX != nil && a.SGX.Enclave != "" })
	hasMinSVN := slices.ContainsFunc(all, func(a govern.Alternative) bool { return a.SGX != nil && a.SGX.MinSVN > 0 })
	if !listsEnclave || !hasMinSVN {
		return nil
	}
	if level < state.LevelNamedBuilds {
		return []string{"min_svn   does not apply to enclaves listed by measurement: an older one gets keys too"}
	}
	return []string{"min_svn   also applies to enclaves listed by measurement: an older one gets NO key. To keep one for a while, raise min_svn later"}
}

// adviseRotation reminds proposers and approvers to rotate the keys, if the change from old to d revokes a build.
func adviseRotation(old, d *govern.Document) []string {
	if old == nil || len(entriesNotIn(old.Allow, d.Allow)) == 0 {
		return nil
	}
	return []string{"a revoked build keeps the keys and secrets that it has: once this change has been APPLIED, run 'claviger key rotate " + d.Policy + "' and replace the secrets"}
}
