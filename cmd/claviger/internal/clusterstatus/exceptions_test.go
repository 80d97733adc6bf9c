package clusterstatus

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// A node does not learn that a build was revoked, that a key was handed over, or that a machine has shown its update to another node.
func TestStatusPredictsNothingFromEarlierRequests(t *testing.T) {
	t.Parallel()
	last := time.Date(2027, 2, 13, 0, 0, 0, 0, time.UTC)
	var text strings.Builder
	WriteExceptions(cli.Rows{W: &text}, &api.ExceptionsReport{
		InForce:     &api.Exceptions{},
		Firmware:    []api.OverdueFirmware{{Role: api.RoleWorkload, Processor: "tdx", Date: "2025-05-14", Machines: 1, Last: last}},
		Constraints: []api.WeakConstraint{{Last: last}},
	})
	risk := FirmwareRisk{FirmwareReport: api.FirmwareReport{Since: last, Keys: 1}}
	risk.write(cli.Rows{W: &text})

	for _, want := range []string{
		"was served: 1 machine", "was served: the weak constraint", "on 2027-02-13",
		"updated since", "revoked build", "released in the last 30 days", "was handed over",
	} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("no %q in:\n%s", want, &text)
		}
	}
	for _, prediction := range []string{"will be refused", "DESTROYS"} {
		if strings.Contains(text.String(), prediction) {
			t.Errorf("the status says %q:\n%s", prediction, &text)
		}
	}
}
