// Package verdict decides whether somebody outside the cluster may rely on verified evidence. Commands and clients that verify evidence
// themselves call [Check], and so does the cluster for a token without a constraint. The rules are those of a key release.
package verdict

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// stageBinding is the stage at which the cluster refuses report data.
const stageBinding attest.Stage = "binding"

var errReportData = errors.New("the evidence carries other report data, so it answers another request, or is a copy")

// Want is what a relying party requires of evidence. Whoever leaves a field nil must say that it was not checked.
type Want struct {
	Constraint *policy.Constraint
	ReportData *api.ReportData
	// Firmware has the operators' exceptions for overdue firmware. Only the cluster knows them.
	Firmware api.AcceptedFirmware
}

// Check returns nil if a relying party may rely on the evidence. Otherwise it returns an *attest.Error or a *policy.Denied.
// Revocation has been checked already, because an attest.Verifier accepts nothing without the vendor's lists.
func Check(v *attest.Verified, want Want, now time.Time) error {
	claims := v.Claims()

	// 1. Anybody can copy evidence. Only the report data says which enclave the caller is asking about.
	if want.ReportData != nil {
		hasReportData := claims.Nitro == nil || len(claims.Nitro.UserData) == len(want.ReportData)
		if !hasReportData || claims.ReportData != *want.ReportData {
			return &attest.Error{Stage: stageBinding, Err: errReportData, Hint: "ask the enclave for new evidence"}
		}
	}

	// 2. Without a constraint, judge only the TCB status, debug mode and the firmware, whatever the code is.
	if want.Constraint == nil {
		if status := claims.TCB.Status; !claims.TEE.OnAWS() && !slices.Contains(policy.Acceptable(), status) {
			err := fmt.Errorf("genuine, but no policy accepts this TCB status: %s", status)
			return &attest.Error{Stage: attest.StageTCB, Err: err, Hint: "the platform is revoked, or too old to have a status"}
		}
		if err := CheckNotDebug(&claims); err != nil {
			return err
		}
		return CheckFirmware(&claims, want.Firmware)
	}

	// 3. The constraint decides about the code, debug mode and the TCB status, unless strangers can satisfy it.
	if err := CheckConstraint(*want.Constraint); err != nil {
		return err
	}
	if err := want.Constraint.Check(v, now); err != nil {
		return err
	}

	// 4. Refuse overdue firmware, unless the constraint has accepted debug mode, or every missing fix by its name.
	if claims.Debug || strings.Contains(want.Constraint.String(), "ADVISORY:") {
		return nil
	}
	return CheckFirmware(&claims, want.Firmware)
}

// CheckConstraint returns a *policy.Denied if strangers can satisfy c with other code. A constraint for debug enclaves protects
// nothing anyway.
func CheckConstraint(c policy.Constraint) error {
	if len(c.Weaknesses()) == 0 || c.Insecure() {
		return nil
	}
	return &policy.Denied{Failures: []policy.Failure{{
		Clause: api.ClauseWeakConstraint,
		Want:   "a constraint that strangers' machines cannot satisfy",
		Got:    c.String(),
		Hint:   "the constraint is weak: " + c.CheckNew().Error(),
	}}}
}

// CheckNotDebug returns a *policy.Denied for an enclave whose memory the host can read.
func CheckNotDebug(claims *attest.Claims) error {
	if !claims.Debug {
		return nil
	}
	hint := "the host can read and change an enclave in debug mode; build and start it without debug"
	if claims.TEE == attest.Nitro {
		hint = "the parent can read a Nitro Enclave in debug mode; start it without --debug-mode and --attach-console"
	}
	return &policy.Denied{Failures: []policy.Failure{{
		Clause: "SEC:" + string(policy.Stale),
		Reason: policy.ReasonDebug,
		Want:   "a production enclave",
		Got:    "a debug enclave",
		Hint:   hint,
	}}}
}

// CheckFirmware returns a *policy.Denied if the firmware is overdue, and older than the accepted date.
func CheckFirmware(claims *attest.Claims, accepted api.AcceptedFirmware) error {
	firmware := nodepolicy.FirmwareOf(claims)
	if firmware.Check(accepted) == nil {
		return nil
	}
	return &policy.Denied{Failures: []policy.Failure{{
		Clause:     api.ClauseFirmware,
		Want:       "firmware without overdue security updates",
		Got:        fmt.Sprintf("%s firmware of %s (%s)", firmware.Processor, firmware.Date, claims.TCB.Status),
		Advisories: claims.TCB.Advisories,
		TCBDate:    claims.TCB.Date,
		Hint: "update the machine's BIOS and microcode, or have the provider do so; until then, the cluster's operators can " +
			"accept that date in cluster.yaml, and a verifier outside the cluster can accept each advisory in its constraint",
	}}}
}
