package admin

import (
	"fmt"
	"math"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

// SignerTrust explains whom the user trusts by using a constraint from BySigner.
const SignerTrust = `This trusts the signer (Microsoft, on Azure) with your keys: any paravisor that it signs with this version or later is
allowed without your approval. A policy can never lower the version, so use the lowest that your VMs have. Use it only in
policies and the node policy. A key that is bound directly to this constraint is lost when Microsoft changes its signer.`

// BySigner returns the recommended constraint for a VM on Azure's AMD machines, with the paravisor's signer and minimum version
// in place of its measurement. It returns false for other evidence, and for an unsigned paravisor.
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
