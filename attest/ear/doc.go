// Package ear makes and checks signed attestation results: EAT Attestation Results (draft-ietf-rats-ear-04) with the
// trustworthiness claims of AR4SI (draft-ietf-rats-ar4si-10), as JWTs signed with Ed25519.
//
//	appraisal, err := ear.Appraise(verified.Claims(), ear.Policy{ID: id, Accepted: true, Executables: ear.ApprovedAtBoot})
//	token, err := ear.Issue(signer, ear.Statement{Issuer: issuer, IssuedAt: now, Expires: now.Add(ear.DefaultLifetime), …})
//
//	keys, err := ear.NewKeys(pinned)
//	result, err := ear.Verify(token, keys, time.Now(), nonce)
//	if err == nil && result.Affirms(policyID) { … }
//
// A result that verifies proves that the holder of the key issued it for this nonce, and that it is within its validity
// period. It guarantees nothing else about the verifier, so the caller must pin the keys that it trusts. A status is never
// better than its vector allows. Only Result.Affirms is an approval: the zero Result, the status none and every error
// deny. The requester of a result chooses the policy, so the caller of Affirms must name the policy that it expects.
//
// DESIGN.md beside this file describes the mapping from claims to AR4SI's numbers, the meaning of each claim, the accepted
// profile of JWT, and the reasons. Callers pass times and keys; the package reads no clock, file or network.
package ear
