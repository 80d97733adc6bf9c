package policy

import (
	"fmt"
	"math"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

// SignerTrust says whom one trusts by the constraint of BySigner.
const SignerTrust = `This trusts the signer (Microsoft, on Azure) with your keys: any paravisor that it signs with this version or later is
allowed without your approval. A policy can never lower the version, so use the lowest that your VMs have. Use it only in
policies and the node policy. A key that is bound directly to this constraint is lost when Microsoft changes its signer.`

// BySigner returns policy.Recommended for a VM on Azure's AMD machines, with the paravisor's signer and its least version in place of its measurement.
// It is false for other evidence, and for a paravisor that nobody has signed.
func BySigner(q *attest.Quote) (policy.Constraint, bool) {
	r := q.Paravisor()
	if r == nil || r.IDKeyDigest == [48]byte{} || r.GuestSVN > math.MaxUint16 {
		return policy.Constraint{}, false
	}
	exact, err := policy.Recommended(q, false)
	if err != nil {
		return policy.Constraint{}, false
	}
	signer := fmt.Sprintf("SNPKEY:%x", r.IDKeyDigest)
	if r.GuestSVN > 0 {
		signer += fmt.Sprintf(" GUESTSVN:%d", r.GuestSVN)
	}
	c, err := policy.ParseConstraint(strings.Replace(exact.String(), fmt.Sprintf("SNP:%x", r.Measurement), signer, 1))
	return c, err == nil
}
