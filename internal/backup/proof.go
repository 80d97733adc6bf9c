package backup

import (
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"net/http"

	"github.com/claviger/claviger/internal/framing"
)

// An earlier backup has a valid signature too. So the enclave also signs the nonce of the request, together with the manifest's
// signature. That proof matters only to the requester, so it is in an HTTP trailer, and not in the backup.

const proofTrailer = "Claviger-Backup-Proof"

// ErrSubstituted means that a backup was not made for the request that it answers.
var ErrSubstituted = errors.New("the enclave has not made this backup for this request: the host or the network has substituted another one")

func (m *Manifest) proofMessage(nonce []byte) []byte {
	return framing.Fields("claviger/backup/request/v1", m.Signature, nonce)
}

// addProof signs the request's nonce, if it has one. The manifest must be signed already.
func (r *lazyResponse) addProof(key ed25519.PrivateKey, m *Manifest) {
	if len(r.nonce) > 0 {
		r.w.Header().Set(http.TrailerPrefix+proofTrailer, hex.EncodeToString(ed25519.Sign(key, m.proofMessage(r.nonce))))
	}
}

// ProofOf returns the proof in a response that Receive has read, or "".
func ProofOf(res *http.Response) string { return res.Trailer.Get(proofTrailer) }

// VerifyProof returns ErrSubstituted unless the holder of key has made this backup for a request with that nonce. It does not
// replace Verify.
func (m *Manifest) VerifyProof(key ed25519.PublicKey, nonce []byte, proof string) error {
	signature, err := hex.DecodeString(proof)
	if err != nil || len(key) != ed25519.PublicKeySize || !ed25519.Verify(key, m.proofMessage(nonce), signature) {
		return ErrSubstituted
	}
	return nil
}
