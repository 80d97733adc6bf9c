package pcs

import (
	"crypto/x509"
	"errors"
	"math/big"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

// A rollback of any one part of a set is refused. Intel gives every CRL the number 1, but a lower number would still count.
func TestNotOlderInEveryPart(t *testing.T) {
	t.Parallel()
	day := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	base := func() *attest.CollateralClaims {
		return &attest.CollateralClaims{
			TCBEvaluation: 17, QEEvaluation: 17, TCBInfoIssueDate: day, QEIdentityIssueDate: day, PCKCRLIssueDate: day, RootCRLIssueDate: day,
			PCKCRLNumber: "7", RootCRLNumber: "7",
		}
	}
	if err := checkNotOlder(nil, base()); err != nil {
		t.Errorf("nothing is known: %v", err)
	}
	if err := checkNotOlder(base(), base()); err != nil {
		t.Errorf("the same again: %v", err)
	}
	earlier := day.Add(-time.Second)
	for name, age := range map[string]func(*attest.CollateralClaims){
		"TCB evaluation": func(c *attest.CollateralClaims) { c.TCBEvaluation-- },
		"QE evaluation":  func(c *attest.CollateralClaims) { c.QEEvaluation-- },
		"TCB info":       func(c *attest.CollateralClaims) { c.TCBInfoIssueDate = earlier },
		"QE identity":    func(c *attest.CollateralClaims) { c.QEIdentityIssueDate = earlier },
		"PCK list":       func(c *attest.CollateralClaims) { c.PCKCRLIssueDate = earlier },
		"root list":      func(c *attest.CollateralClaims) { c.RootCRLIssueDate = earlier },
		"PCK number":     func(c *attest.CollateralClaims) { c.PCKCRLNumber = "6" },
		"root number":    func(c *attest.CollateralClaims) { c.RootCRLNumber = "6" },
		"no number":      func(c *attest.CollateralClaims) { c.RootCRLNumber = "" },
	} {
		got := base()
		age(got)
		if err := checkNotOlder(base(), got); !errors.Is(err, ErrRollback) {
			t.Errorf("older set (%s): got %v, want ErrRollback", name, err)
		}
	}
}

func TestListIsOlderByDateOrNumber(t *testing.T) {
	list := func(day, number int64) *x509.RevocationList {
		return &x509.RevocationList{ThisUpdate: time.Unix(day*86400, 0), Number: big.NewInt(number)}
	}
	for _, c := range []struct {
		day, number int64
		want        bool
	}{{5, 5, false}, {6, 6, false}, {4, 6, true}, {6, 4, true}} {
		if got := isOlderList(list(c.day, c.number), list(5, 5)); got != c.want {
			t.Errorf("day %d, number %d: isOlderList = %t, want %t", c.day, c.number, got, c.want)
		}
	}
}
