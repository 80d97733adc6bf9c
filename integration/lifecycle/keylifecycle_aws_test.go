//go:build linux

package lifecycle

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var awsFirmwareEvent = yearEvent{"new firmware at AWS", (*yearWorld).installAWSFirmware}

// installAWSFirmware comes without an announcement. It must change the registers of an instance, and no constraint.
func (y *yearWorld) installAWSFirmware(interrupt bool) {
	registers, constraint := y.probeInstance()
	nodePolicy := y.NodePolicy()
	y.installFirmware(interrupt)
	if newRegisters, newConstraint := y.probeInstance(); maps.EqualFunc(registers, newRegisters, bytes.Equal) || constraint != newConstraint {
		y.T.Errorf("want other registers and the same constraint:\n%s\n%s", constraint, newConstraint)
	}
	if now := y.NodePolicy(); !slices.Equal(now, nodePolicy) {
		y.T.Errorf("the node policy has changed to %q", now)
	}
}

// probeInstance starts a guest, and returns its registers and the constraint that a new policy would get.
func (y *yearWorld) probeInstance() (registers map[int][]byte, constraint string) {
	constraint = y.field("recommended", "sim", "quote", "--kind", string(y.vm), "--machine", "probe", "--image", guestImage, "--out", "probe.bin")
	q, err := attest.ParseEvidence([]byte(texttest.ReadFile(y.T, y.path("probe.bin"))))
	y.check(err)
	return q.Nitro().PCRs, constraint
}

// wantTablesOfAWS compares the row of AWS's firmware with its own table. Each other row must be on the page as it is for TDX.
func (y *yearWorld) wantTablesOfAWS(t *testing.T, rows []yearRow) {
	t.Helper()
	for _, row := range rows {
		if line := row.format(y.users()); row.event == awsFirmwareEvent.name {
			y.wantTable(t, []yearRow{row})
		} else if !strings.Contains(repo.ReadFile(t, yearPage), "\n"+line+"\n") {
			t.Errorf("%s does not have the row that was measured on AWS:\n%s", yearPage, line)
		}
	}
}

// TestKeyLifecycleEventsOnAWS measures the first table of integration/lifecycle/keylifecycle.md on instances.
func TestKeyLifecycleEventsOnAWS(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	y, events := newYearWorldOn(t, "", enclave.NitroTPM), slices.Clone(yearEvents)
	events[slices.IndexFunc(events, func(e yearEvent) bool { return e.name == firmwareEvent.name })] = awsFirmwareEvent
	y.openUsers(y.addTenant("shop", true), slices.Concat(userKinds, policyKinds))
	y.wantTablesOfAWS(t, y.playAll(events, false))
}

// TestKeyLifecycleWithoutPolicyOnAWS measures the second table on instances. So it runs apps, function hosts and a guest's disk there.
func TestKeyLifecycleWithoutPolicyOnAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	y := newYearWorldOn(t, "", enclave.NitroTPM)
	y.wantTablesOfAWS(t, y.playWithoutPolicy(t, awsFirmwareEvent, kernelEvent, releaseEvent))
}
