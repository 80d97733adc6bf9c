//go:build linux

package guest

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/svid"
)

// The host boots the guest with an earlier date, so that its program accepts the expired certificate of a revoked build.
func TestRunGivesNoBundleToAClockFarBehind(t *testing.T) {
	got := &svid.SVID{Chain: []*x509.Certificate{{NotBefore: time.Now().Add(48 * time.Hour)}}}
	if err := new(delivery).addCertificate(got, time.Now()); err == nil || !strings.Contains(err.Error(), "set the clock") {
		t.Errorf("got %v, want a refusal that names the clock", err)
	}
}
