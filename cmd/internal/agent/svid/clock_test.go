package svid

import (
	"crypto/x509"
	"testing"
	"time"
)

// A node may issue a certificate while its clock is an hour ahead of the majority's. It then backdates NotBefore.
func TestOneNodeAheadDoesNotDiscreditTheGuestsClock(t *testing.T) {
	majority := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	leaf := &x509.Certificate{NotBefore: majority.Add(-5 * time.Minute), NotAfter: majority.Add(25 * time.Hour)}
	s := &SVID{Chain: []*x509.Certificate{leaf}, Lifetime: 24 * time.Hour}
	if err := s.CheckClock(majority.Add(-time.Minute), 0); err != nil {
		t.Errorf("a guest that is a minute behind: %v", err)
	}
	if s.CheckClock(majority, 2*time.Hour) == nil {
		t.Error("a clock that has stood still for two hours is accepted")
	}
}
