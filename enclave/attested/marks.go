package attested

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/policy"
)

// A mark is a fixed value that an enclave adds to the challenges of its documents, to say who else may know the key. The quote
// covers it, so the host cannot remove it. Clients that do not know a mark take it for another client's challenge.
type mark [ChallengeSize]byte

var (
	signerMark   mark = sha256.Sum256([]byte("claviger/attestation/key-of-signer/v1"))
	rotationMark mark = sha256.Sum256([]byte("claviger/attestation/key-rotates/v1"))
)

// ErrSigner means that the key belongs to the enclave's signer, and that the constraint does not name that signer.
var ErrSigner = errors.New("attested: the app's key belongs to whoever has signed it, and a host can sign the same code")

func (m mark) isIn(challenges ...[]byte) bool {
	return slices.ContainsFunc(challenges, func(c []byte) bool { return string(c) == string(m[:]) })
}

func (c *Config) marks() (marks [][]byte) {
	if c.KeyOfSigner {
		marks = append(marks, signerMark[:])
	}
	if c.KeyRotates {
		marks = append(marks, rotationMark[:])
	}
	return marks
}

// checkSigner refuses a signer's key unless the constraint trusts that signer, who can obtain the key with any other code.
func (d *document) checkSigner(verified *attest.Verified, constraint policy.Constraint) error {
	if !signerMark.isIn(d.Challenges...) {
		return nil
	}
	sgx := verified.Claims().SGX
	if sgx == nil || !slices.Contains(strings.Fields(constraint.String()), fmt.Sprintf("S:%x", sgx.MRSigner)) {
		return fmt.Errorf("%w: pin the signer and product that you trust, instead of the build", ErrSigner)
	}
	return nil
}
