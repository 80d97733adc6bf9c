package guestimage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

const devMachine = "vm" // as in deploy/image/dev/usr/lib/claviger/simulate

// checkBuild fails if the policy would refuse the guest. It never changes the policy, so it cannot undo a revocation. It applies the
// rules itself, because a request to the cluster would appear in the audit trail.
func (u *upFlags) checkBuild(ctx context.Context, v *connect.View, approver string) error {
	name := devpolicy.Name(u.name)
	_, events, err := admin.Inspect(ctx, v, name)
	if err != nil {
		return connect.Unreached(err)
	}
	evidence, build, err := u.simulateEvidence(ctx, v.Target)
	if err != nil {
		return fmt.Errorf("cannot simulate the guest's evidence: %w", err)
	}
	admits := func(d *govern.Document) bool { return d != nil && d.Enforce().Admit(evidence, v.Target.Now()) == nil }
	if admits(govern.InForce(events)) {
		u.s.Notice(fmt.Sprintf("Image version %s is the simulated build %s", u.imageVersion, build))
		return nil
	}
	if slices.ContainsFunc(events, func(e govern.Event) bool { return admits(e.Document) }) {
		return fmt.Errorf("the policy %s has revoked image version %s, so the guest would get no keys\n"+
			"Simulated measurements do not depend on your files. To boot as another build, pass another --image-version", name, u.imageVersion)
	}
	return fmt.Errorf("the policy %s does not allow image version %s, so the guest would get no keys\n"+
		"If this is a new build, allow it, and repeat this command:\n  claviger policy allow %s %s --sim %s --key %s",
		name, u.imageVersion, name, build, remedy.Path(u.world), remedy.Path(approver))
}

// simulateEvidence returns the evidence that the guest will present, and its measurements as 'claviger policy allow' takes them.
func (u *upFlags) simulateEvidence(ctx context.Context, t *connect.Target) (evidence *attest.Verified, build string, err error) {
	guest := connect.ImageFlags{Machine: devMachine, Kind: string(enclave.TDX), Image: sim.Image{Name: u.name, Version: u.imageVersion}}
	tee, err := guest.Launch(t)
	if err != nil {
		return nil, "", err
	}
	raw, err := tee.Quote(ctx, [64]byte{})
	if err != nil {
		return nil, "", err
	}
	quote, err := attest.Parse(raw)
	if err != nil {
		return nil, "", err
	}
	const kernelHashes = false // concerns only SEV-SNP
	constraint, err := policy.Recommended(quote, kernelHashes)
	if err != nil {
		return nil, "", err
	}
	collateral, err := t.World.Collateral(ctx, raw)
	if err != nil {
		return nil, "", err
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: t.Root})
	if err != nil {
		return nil, "", err
	}
	evidence, err = verifier.Verify(quote, collateral, t.Now())
	return evidence, strings.TrimSuffix(constraint.String(), " SEC:STALE"), err
}
