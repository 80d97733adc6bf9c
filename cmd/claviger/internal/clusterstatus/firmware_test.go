package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// The status counts the keys that a firmware update would destroy. If a node is too old to count them, or its count is incomplete, the
// status must report that, instead of implying that no key is at risk.
func TestFirmwareRiskReportsIncompleteCounts(t *testing.T) {
	t.Parallel()
	since := time.Date(2027, 2, 13, 0, 0, 0, 0, time.UTC)
	older := MemberHealth{Slot: "a", Answers: true}
	for want, health := range map[string][]MemberHealth{
		"unknown":                       {older},
		"releases by a are not counted": {older, {Slot: "b", firmware: api.FirmwareReport{Since: since}}},
		"ARE NOT COUNTED":               {{firmware: api.FirmwareReport{Since: since, Incomplete: true}}, {firmware: api.FirmwareReport{Since: since}}},
		"released since 2027-02-14":     {{firmware: api.FirmwareReport{Since: since.AddDate(0, 0, 1)}}, {firmware: api.FirmwareReport{Since: since}}},
		"DESTROY KEYS: at least 3 ":     {{firmware: api.FirmwareReport{Since: since, Keys: 3}}, {firmware: api.FirmwareReport{Since: since, Keys: 2}}},
	} {
		var text strings.Builder
		r := firmwareRiskOf(health)
		r.write(cli.Rows{W: &text})
		if !strings.Contains(text.String(), want) {
			t.Errorf("no %q in:\n%s", want, &text)
		}
	}
}
