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

var awsFirmwareEvent = lifecycleEvent{"new firmware at AWS", (*lifecycleEnv).installAWSFirmware}

// installAWSFirmware updates the firmware without an announcement, as AWS does. The update must change an instance's PCRs, but neither its
// constraint nor the node policy.
func (env *lifecycleEnv) installAWSFirmware(interrupt bool) {
	registers, constraint := env.probeInstance()
	nodePolicy := env.NodePolicy()
	env.installFirmware(interrupt)
	if newRegisters, newConstraint := env.probeInstance(); maps.EqualFunc(registers, newRegisters, bytes.Equal) || constraint != newConstraint {
		env.T.Errorf("after the firmware update, want different PCRs and the same constraint. The constraint before and after:\n%s\n%s", constraint, newConstraint)
	}
	if now := env.NodePolicy(); !slices.Equal(now, nodePolicy) {
		env.T.Errorf("the node policy has changed to %q", now)
	}
}

// probeInstance starts a guest, and returns its registers and the constraint that a new policy would get.
func (env *lifecycleEnv) probeInstance() (registers map[int][]byte, constraint string) {
	constraint = env.queryJSONField("recommended", "sim", "quote", "--kind", string(env.vm), "--machine", "probe", "--image", guestImage, "--out", "probe.bin")
	q, err := attest.ParseEvidence([]byte(texttest.ReadFile(env.T, env.filePath("probe.bin"))))
	env.requireNoError(err)
	return q.Nitro().PCRs, constraint
}

// wantTablesOfAWS compares the rows with keylifecycle.md. The firmware event has its own table for AWS. Every other row must equal that for
// TDX.
func (env *lifecycleEnv) wantTablesOfAWS(t *testing.T, rows []eventResult) {
	t.Helper()
	for _, row := range rows {
		if line := row.formatRow(env.allWorkloads()); row.event == awsFirmwareEvent.name {
			env.wantTable(t, []eventResult{row})
		} else if !strings.Contains(repo.ReadFile(t, resultsPage), "\n"+line+"\n") {
			t.Errorf("%s does not have the row that was measured on AWS:\n%s", resultsPage, line)
		}
	}
}

// TestKeyLifecycleEventsOnAWS checks the table "With a policy" of keylifecycle.md on AWS instances.
func TestKeyLifecycleEventsOnAWS(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	env := newLifecycleEnvOn(t, "", enclave.NitroTPM)
	events := slices.Clone(allEvents)
	events[slices.IndexFunc(events, func(e lifecycleEvent) bool { return e.name == firmwareEvent.name })] = awsFirmwareEvent
	env.createWorkloads(env.addTenant("shop", true), slices.Concat(workloadKinds, policyKinds))
	env.wantTablesOfAWS(t, env.playAll(events, false))
}

// TestKeyLifecycleWithoutPolicyOnAWS checks the table "Without a policy" of keylifecycle.md on AWS instances. This also proves that apps,
// function hosts and encrypted disks work there.
func TestKeyLifecycleWithoutPolicyOnAWS(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	env := newLifecycleEnvOn(t, "", enclave.NitroTPM)
	env.wantTablesOfAWS(t, env.playWithoutPolicy(t, awsFirmwareEvent, kernelEvent, releaseEvent))
}
