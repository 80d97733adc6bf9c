package simpki

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

// A recovery that is published and not in force is in the early answers only.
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
			t.Errorf("%s: %v", c.name, err)
		}
	}
	if err := p.Announce(inForce, now); !errors.Is(err, ErrConfig) {
		t.Errorf("in force before it is published: %v", err)
	}
}
