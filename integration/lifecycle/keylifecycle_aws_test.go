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

// This file repeats the key lifecycle tests on simulated AWS instances with NitroTPM. doc.go defines the terms.

var awsFirmwareEvent = yearEvent{"new firmware at AWS", (*yearWorld).installAWSFirmware}

// installAWSFirmware updates the firmware without an announcement, as AWS does. The update must change an instance's PCRs, but neither its
// constraint nor the node policy.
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

// wantTablesOfAWS compares the rows with keylifecycle.md. The firmware event has its own table for AWS. Every other row must equal that for
// TDX.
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

// TestKeyLifecycleEventsOnAWS checks the table "With a policy" of keylifecycle.md on AWS instances.
func TestKeyLifecycleEventsOnAWS(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	y := newYearWorldOn(t, "", enclave.NitroTPM)
	events := slices.Clone(yearEvents)
	events[slices.IndexFunc(events, func(e yearEvent) bool { return e.name == firmwareEvent.name })] = awsFirmwareEvent
	y.openUsers(y.addTenant("shop", true), slices.Concat(userKinds, policyKinds))
	y.wantTablesOfAWS(t, y.playAll(events, false))
}

// TestKeyLifecycleWithoutPolicyOnAWS checks the table "Without a policy" of keylifecycle.md on AWS instances. This also proves that apps,
// function hosts and encrypted disks work there.
func TestKeyLifecycleWithoutPolicyOnAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	y := newYearWorldOn(t, "", enclave.NitroTPM)
	y.wantTablesOfAWS(t, y.playWithoutPolicy(t, awsFirmwareEvent, kernelEvent, releaseEvent))
}
