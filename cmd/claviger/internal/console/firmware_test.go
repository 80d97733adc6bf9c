package console

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

func TestOnlyLostKeysAreAFault(t *testing.T) {
	t.Parallel()
	waits := func(r api.FirmwareReport) []finding {
		return firmwareFindings(&clusterstatus.FirmwareRisk{FirmwareReport: r})
	}
	if got := waits(api.FirmwareReport{Policies: 2, NodePolicy: true}); got != nil {
		t.Errorf("policies that would wait: %+v", got)
	}
	if got := waits(api.FirmwareReport{Keys: 2}); len(got) != 1 || got[0].Grade != gradeHarms || !strings.Contains(got[0].What, "2 keys") {
		t.Errorf("keys that would be lost: %+v", got)
	}
}
