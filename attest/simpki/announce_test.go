package simpki

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

// A TCB recovery that is announced but not yet in force appears only in early collateral.
func TestAnnounce(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	p, err := New(Config{Seed: [32]byte{1}, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	inForce := now.AddDate(1, 0, 0)
	if err := p.Announce(now, inForce); err != nil {
		t.Fatal(err)
	}
	next := []byte(`"tcbEvaluationDataNumber":18`)
	for _, c := range []struct {
		name  string
		at    time.Time
		serve func(attest.TEE, [6]byte, CA, time.Time) (*attest.Collateral, error)
		want  bool
	}{
		{"before it is published", now.Add(-time.Hour), p.EarlyCollateralFor, false},
		{"published", now, p.CollateralFor, false},
		{"published, early", now, p.EarlyCollateralFor, true},
		{"in force", inForce, p.CollateralFor, true},
	} {
		set, err := c.serve(attest.TDX, [6]byte{1}, PlatformCA, c.at)
		if err != nil || bytes.Contains(set.TCBInfo, next) != c.want || bytes.Contains(set.QEIdentity, next) != c.want {
			t.Errorf("%s: error = %v, want none, and evaluation number 18 in both documents: %t", c.name, err, c.want)
		}
	}
	if err := p.Announce(inForce, now); !errors.Is(err, ErrConfig) {
		t.Errorf("in force before it is published: %v", err)
	}
}
