package kds

import (
	"crypto/ed25519"

	"github.com/claviger/claviger/kds/internal/rootsecrets"
)

// This file exports the root secrets and the recovery shares. Package kds/internal/rootsecrets implements them.

var (
	// ErrSecrets means that secrets do not decode or that one is missing.
	ErrSecrets = rootsecrets.ErrSecrets
	// ErrRoots means that the roots do not match the root ids in the cluster's state.
	ErrRoots = rootsecrets.ErrRoots
	// ErrShares means that the shares cannot rebuild the recovery key.
	ErrShares = rootsecrets.ErrShares
	// ErrWrapped means that wrapped secrets cannot be decrypted.
	ErrWrapped = rootsecrets.ErrWrapped
)

// Secrets are the root of each generation and the identity key. Every admitted node keeps them in memory. The first enclave makes
// them at genesis. They leave an enclave only over an attested channel to an admitted node, or wrapped by WrapSecrets. The zero
// value holds nothing and signs nothing. Secrets never change, and no method prints them.
//
// The methods are documented in full at [rootsecrets.Secrets]:
//
//   - Identity returns the signer of the cluster's identity key.
//   - Generation returns the newest generation, and GenerationIDs returns the public id of each root.
//   - Check returns an error that matches ErrRoots, unless the secrets have all roots whose ids the cluster has committed to.
//   - Reveal encodes all secrets in the clear. Send the result only to an admitted node, over a channel that is bound to that
//     node's evidence, and clear the bytes afterwards.
//   - NextGeneration returns the secrets with one more root. NextEpoch also records the epoch and the operators of the recovery,
//     which RootEpochs and OpenedBy then report.
//   - ArchiveKey returns the key that encrypts the archive of one server. ArchiveKeyOf does so for an earlier generation.
type Secrets = rootsecrets.Secrets

// GenerateSecrets creates the secrets of a new cluster: the root of generation 1 and an identity key. Call it at genesis,
// inside the enclave.
func GenerateSecrets() (*Secrets, error) { return rootsecrets.GenerateSecrets() }

// ParseSecrets parses the output of Secrets.Reveal. identityKey is the public key of the cluster that the caller wants to serve.
// Secrets of another cluster are refused.
func ParseSecrets(raw []byte, identityKey ed25519.PublicKey) (*Secrets, error) {
	return rootsecrets.ParseSecrets(raw, identityKey)
}

// WrapSecrets encrypts all secrets to the recovery key. The result may be stored anywhere. It has no protection against rollback. A
// host can supply an older result, which has fewer generations.
func WrapSecrets(s *Secrets, recoveryPublic []byte) ([]byte, error) {
	return rootsecrets.WrapSecrets(s, recoveryPublic)
}

// UnwrapSecrets decrypts wrapped secrets of at most 18816 bytes. It needs enough shares of the recovery key. The argument identity
// is the cluster's public key. Secrets of another cluster are refused.
func UnwrapSecrets(wrapped []byte, shares []Share, identity ed25519.PublicKey) (*Secrets, error) {
	return rootsecrets.UnwrapSecrets(wrapped, shares, identity)
}

// Share is one operator's part of the recovery key. It cannot be printed or marshalled.
//
// Its field Index is 1 to the number of shares. Threshold is how many shares are needed to rebuild the key, and Key is the SHA-256 of
// the recovery public key. The methods are documented in full at [rootsecrets.Share]:
//
//   - Reveal encodes the share in the clear. Give the result only to the operator who owns the share, and clear the bytes afterwards.
//   - Encrypt encrypts the share to an age recipient, and returns a file in ASCII armour.
//   - Seal encrypts the share to the public key of a ShareRecipient. The caller must have verified that the recovering enclave's
//     evidence covers this key.
//   - MarshalJSON always fails.
type Share = rootsecrets.Share

// NewRecoveryKey makes a recovery key. Call it only inside an enclave. It returns the public half and n shares. The argument
// threshold is the number of shares that can rebuild the private half. n is 1 to api.MaxOperators.
func NewRecoveryKey(threshold, n uint64) (public []byte, shares []Share, err error) {
	return rootsecrets.NewRecoveryKey(threshold, n)
}

// ParseShare parses the output of Share.Reveal. A wrong value is detected only when enough shares are combined.
func ParseShare(raw []byte) (Share, error) { return rootsecrets.ParseShare(raw) }

// WrongShares returns the indexes of the shares that do not fit the recovery key. It is empty if the shares cannot rebuild that key.
func WrongShares(shares []Share) []uint64 { return rootsecrets.WrongShares(shares) }

// CheckRecipient refuses a recipient that Share.Encrypt cannot use, and any spelling that is not canonical.
func CheckRecipient(text string) error { return rootsecrets.CheckRecipient(text) }

// ShareRecipient receives shares in a recovering enclave. Its private key exists only in the memory of this value.
//
// The methods are documented in full at [rootsecrets.ShareRecipient]:
//
//   - Public returns the public key for Share.Seal, 1216 bytes. The enclave's quote covers this key.
//   - Open decrypts a share that was sealed to this recipient with the same info.
type ShareRecipient = rootsecrets.ShareRecipient

// NewShareRecipient makes a fresh key pair.
func NewShareRecipient() (*ShareRecipient, error) { return rootsecrets.NewShareRecipient() }
