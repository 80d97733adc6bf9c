package console

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

// The risk of a firmware update is a finding only if the update would destroy keys, and not if policies would merely need a change.
func TestOnlyLostKeysAreAFault(t *testing.T) {
	t.Parallel()
	findingsOf := func(r api.FirmwareReport) []finding {
		return firmwareFindings(&clusterstatus.FirmwareRisk{FirmwareReport: r})
	}
	if got := findingsOf(api.FirmwareReport{Policies: 2, NodePolicy: true}); got != nil {
		t.Errorf("only policies are affected: findings = %+v, want none", got)
	}
	if got := findingsOf(api.FirmwareReport{Keys: 2}); len(got) != 1 || got[0].Grade != gradeHarms || !strings.Contains(got[0].What, "2 keys") {
		t.Errorf("2 keys would be lost: findings = %+v, want one that counts them", got)
	}
}
