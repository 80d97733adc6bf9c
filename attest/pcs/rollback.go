package pcs

import (
	"math/big"
	"strconv"
	"time"

	"github.com/claviger/claviger/attest"
)

// checkNotOlder returns ErrRollback if any part of a new collateral set (got) is older than the same part of the set that
// was seen before for the same request (have). Without this check, a host or cache that can choose among genuine, unexpired
// sets could hide a revocation or a TCB recovery until the old sets expire.
func checkNotOlder(have, got *attest.CollateralClaims) error {
	if have == nil {
		return nil
	}

	evaluations := []struct {
		what      string
		have, got int
	}{
		{"TCB evaluation number of the TCB info", have.TCBEvaluation, got.TCBEvaluation},
		{"TCB evaluation number of the QE identity", have.QEEvaluation, got.QEEvaluation},
	}
	for _, n := range evaluations {
		if n.got < n.have {
			return rollbackError(n.what, strconv.Itoa(n.have), strconv.Itoa(n.got))
		}
	}

	dates := []struct {
		what      string
		have, got time.Time
	}{
		{"issue date of the TCB info", have.TCBInfoIssueDate, got.TCBInfoIssueDate},
		{"issue date of the QE identity", have.QEIdentityIssueDate, got.QEIdentityIssueDate},
		{"date of the PCK revocation list", have.PCKCRLIssueDate, got.PCKCRLIssueDate},
		{"date of the root revocation list", have.RootCRLIssueDate, got.RootCRLIssueDate},
		{"date of AMD's revocation list", have.AMDCRLIssueDate, got.AMDCRLIssueDate},
	}
	for _, t := range dates {
		if t.got.Before(t.have) {
			return rollbackError(t.what, t.have.Format(time.RFC3339), t.got.Format(time.RFC3339))
		}
	}
	if !got.AMDCRLIssueDate.IsZero() {
		return nil // the number of AMD's list rises with its date, and there are no other lists
	}

	crlNumbers := []struct{ what, have, got string }{
		{"number of the PCK revocation list", have.PCKCRLNumber, got.PCKCRLNumber},
		{"number of the root revocation list", have.RootCRLNumber, got.RootCRLNumber},
	}
	for _, n := range crlNumbers {
		haveNumber, haveOK := new(big.Int).SetString(n.have, 10)
		gotNumber, gotOK := new(big.Int).SetString(n.got, 10)
		if !haveOK || !gotOK || gotNumber.Cmp(haveNumber) < 0 {
			return rollbackError(n.what, n.have, n.got)
		}
	}
	return nil
}

func rollbackError(what, have, got string) error {
	return newError(&RollbackError{What: what, Have: have, Got: got},
		"the service or its cache is behind, or someone hides an update: refresh the cache, or ask Intel's service directly")
}
