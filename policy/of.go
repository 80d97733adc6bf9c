package policy

import (
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/attest"
)

// ErrUnknownKernel says that evidence does not tell what a machine has booted.
var ErrUnknownKernel = errors.New("policy: the evidence does not say which kernel runs")

// Of returns the constraint that exactly the code satisfies which made the evidence. Nothing is verified: the evidence has to be this process's own,
// or one that somebody trusts for the moment.
//
// Keys of stored data hang on this text, so it never changes. It has [Constraint.Weaknesses] on TDX, on AMD's machines and on Azure.
// For a policy or a node policy, use [Recommended].
//
// An SEV-SNP guest cannot tell whether its measurement covers its kernel: kernelHashes says so. Without that, and where a TD's registers or a VM's
// PCRs measure nothing, the error is ErrUnknownKernel. A Nitro Enclave in debug mode has no constraint.
func Of(q *attest.Quote, kernelHashes bool) (Constraint, error) {
	return of(q, kernelHashes, attest.AzurePCRs(), "")
}

// Recommended is [Of] for a new policy or node policy. On AMD's machines it also names the processor. On Azure it names PCR2, and leaves out
// PCR7, which changes with the lists of Secure Boot. It demands STATELESS_TPM and BOUND_REPORT if the evidence satisfies them.
// It names a TD's MRCONFIGID unless that is zero, because nothing else distinguishes pods that share a guest image.
// It omits a TD's RTMR0, which the host chooses, and so has the weakness [ErrAnyACPI]. Add a value that you have computed or trust.
// Later releases may name more, so never bind a key to this text.
func Recommended(q *attest.Quote, kernelHashes bool) (Constraint, error) {
	var more string
	if q.SNP() != nil || q.Paravisor() != nil {
		platform, err := attest.PlatformOf(q)
		if err != nil {
			return Constraint{}, err
		}
		more = " " + cpuToken + ":" + strings.ToLower(string(platform.Product))
	}
	if td := q.TDX(); td != nil && td.Body.MRConfigID != [48]byte{} {
		more = fmt.Sprintf(" MRCONFIGID:%x", td.Body.MRConfigID)
	}
	stateless, bound := q.AzureAssurances()
	if stateless {
		more += " " + statelessTPMToken
	}
	if bound {
		more += " " + boundReportToken
	}
	return of(q, kernelHashes, []int{2, 4, 8, 9, 11, 12}, more)
}

// of names the code of the evidence, on Azure by these registers, and adds more tokens.
func of(q *attest.Quote, kernelHashes bool, registers []int, more string) (Constraint, error) {
	var text string
	paravisor, pcrs := q.Azure()
	switch {
	case q.TEE() == attest.Nitro && q.Debug():
		return Constraint{}, errors.New("policy: " + hintDebugEnclave)
	case q.TEE().OnAWS():
		text = awsKindOf(q.TEE()).constraintText(q.Nitro().PCRs)
	case q.SGX() != nil:
		text = fmt.Sprintf("C:%x", q.SGX().Report.MREnclave)
	case q.TDX() != nil:
		b := &q.TDX().Body
		text = fmt.Sprintf("TD:%x RTMR1:%x RTMR2:%x", b.MRTD, b.RTMR[1], b.RTMR[2])
	case q.SNP() != nil:
		r := q.SNP()
		text = fmt.Sprintf("SNP:%x", r.Measurement)
		if kernelHashes {
			text += " " + kernelHashesToken
		}
		if r.HostData != [32]byte{} {
			text += fmt.Sprintf(" %s:%x", hostDataToken, r.HostData)
		}
		if r.VMPL > 0 {
			text += fmt.Sprintf(" %s:%d", vmplToken, r.VMPL)
		}
	default:
		text = fmt.Sprintf("SNP:%x", paravisor)
		if q.TEE() == attest.AzureTDX {
			text = fmt.Sprintf("TD:%x", paravisor)
		}
		for _, n := range registers {
			text += fmt.Sprintf(" PCR%d:%x", n, pcrs[n])
		}
	}
	if q.Debug() {
		text += " SEC:" + string(Insecure)
	}
	c, err := ParseConstraint(text + more)
	if errors.Is(err, ErrMissing) {
		return Constraint{}, fmt.Errorf("%w: %w", ErrUnknownKernel, err)
	}
	if err != nil {
		return Constraint{}, err
	}
	if parsed, perr := parse(c.canonical); perr == nil && parsed.unmeasured() != "" {
		return Constraint{}, fmt.Errorf("%w: %s of this TD are all zeros, so any kernel could run there. %s", ErrUnknownKernel, parsed.unmeasured(), hintUnmeasured)
	}
	return c, nil
}
