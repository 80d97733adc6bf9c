// Package nodepolicy judges whether verified evidence is that of a node.
package nodepolicy

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

var (
	// ErrRefused says that genuine evidence is not of a node of this cluster.
	ErrRefused = errors.New("node: the evidence does not satisfy the cluster's node policy")
	// ErrOutdated is beside ErrRefused where the code is right and the platform
	// genuine, and only its TCB status or the age of the TCB info fails.
	ErrOutdated = errors.New("the platform's TCB is older than the policy requires")
	// ErrCode is beside ErrRefused where no constraint accepts the code itself,
	// whatever becomes of the platform. Only operators can bring that about: a
	// quote says what runs, and the constraints are theirs.
	ErrCode = errors.New("the code is not allowed by the policy")
	// ErrFirmware is beside ErrCode where a constraint fails only by what measures a VM's firmware. A provider can replace that at any time.
	ErrFirmware = errors.New("the VM's firmware is not allowed by the policy")
	// ErrEnclave refuses a Nitro Enclave as a node, and a line of a node policy that names one.
	ErrEnclave = errors.New("a Nitro Enclave cannot be a node, because it has no disk and no network; use an instance with NitroTPM")
)

// MaxDocumentAge is how long operators accept the document of AWS in a statement. AWS revokes no key, so only this limit ends the
// power of a key that has leaked.
const MaxDocumentAge = 30 * 24 * time.Hour

// TimeToJudge returns the time at which operators verify the quote of a statement. A document of AWS ends within three hours, and
// operators may need days. So its own time counts, up to MaxDocumentAge. A replay gains nothing, because the statement names keys
// that end with the boot.
func TimeToJudge(quote []byte, now time.Time) time.Time {
	if q, err := attest.ParseEvidence(quote); err == nil {
		if made, onAWS := q.Timestamp(); onAWS && made.Before(now) && now.Sub(made) <= MaxDocumentAge {
			return made
		}
	}
	return now
}

// Check reports nil if one of the constraints accepts the evidence. Debug
// enclaves never pass, whatever a constraint says.
func Check(constraints []string, v *attest.Verified, now time.Time) error {
	if v.Claims().Debug {
		return fmt.Errorf("%w: %w: it is a debug enclave, so the host can read its memory", ErrRefused, ErrCode)
	}
	if v.Claims().TEE == attest.Nitro {
		return fmt.Errorf("%w: %w: %w", ErrRefused, ErrCode, ErrEnclave)
	}
	var denials []error
	code, firmware := false, false // whether one constraint accepts the code, or all but the firmware
	for _, text := range constraints {
		c, err := policy.ParseConstraint(text)
		if err != nil || c.Insecure() || c.String() != text {
			denials = append(denials, fmt.Errorf("constraint %.80q cannot be used in a node policy", text))
			continue
		}
		err = c.CheckNode(v, now)
		if err == nil {
			return nil
		}
		denials = append(denials, err)
		if onlyOutdated(v, err) {
			denials = append(denials, ErrOutdated)
		}
		code, firmware = code || acceptsCode(err), firmware || onlyFirmware(v, err)
	}
	if !code {
		denials = append(denials, ErrCode)
	}
	if !code && firmware {
		denials = append(denials, ErrFirmware)
	}
	return fmt.Errorf("%w: %w", ErrRefused, errors.Join(denials...))
}

// onlyOutdated tells what time and Intel did from what the code or the host did.
func onlyOutdated(v *attest.Verified, err error) bool {
	status := v.Claims().TCB.Status
	return acceptsCode(err) && status != attest.StatusRevoked && status != attest.StatusNotSupported
}

// onlyFirmware reports whether a denial is about the launch measurement of a VM, and at most about RTMR0 beside it, which the firmware extends.
func onlyFirmware(v *attest.Verified, err error) bool {
	d, ok := errors.AsType[*policy.Denied](err)
	launch := func(f policy.Failure) bool {
		return (f.Clause == "TD" && v.Claims().TDX != nil) || (f.Clause == "SNP" && v.Claims().SNP != nil)
	}
	other := func(f policy.Failure) bool { return f.Alternative == "" && f.Clause != "RTMR0" }
	return ok && slices.ContainsFunc(d.Failures, launch) && !slices.ContainsFunc(d.Failures, other)
}

// platformClauses are those of package policy, beside SEC, that do not look at code.
var platformClauses = []string{"EXPIRE", "EVALUATION", "ADVISORY", "AMDTCB"}

// acceptsCode reports whether a denial is about the platform alone.
func acceptsCode(err error) bool {
	d, ok := errors.AsType[*policy.Denied](err)
	return ok && !slices.ContainsFunc(d.Failures, func(f policy.Failure) bool {
		return !strings.HasPrefix(f.Clause, "SEC:") && !slices.Contains(platformClauses, f.Clause)
	})
}
