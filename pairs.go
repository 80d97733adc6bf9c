package claviger

import (
	"context"

	"github.com/claviger/claviger/internal/sealing"
)

// Sign signs payload with the newest version of one of the program's key pairs, and returns a compact JWS with the algorithm EdDSA.
// That is a JWT if the payload is a JSON object. Any JWT library verifies it with the result of [Keys.JWKS].
//
// The name has 1 to 64 characters from a-z, 0-9, - and _. Write it into the source code, because the cluster records each name for good.
// Sign needs an answer from the cluster that is at most one second old, even if the pin has seal_offline.
func (k *Keys) Sign(ctx context.Context, name string, payload []byte) (string, error) {
	jws, _, err := (*sealing.Keys)(k).Sign(ctx, name, payload)
	return jws, err
}

// Decrypt opens a binary age file that anybody has encrypted to one of the program's key pairs. It tries the 16 newest enabled
// versions, so decrypt a file when it arrives, and seal what you keep. The name and the cluster are needed as for [Keys.Sign].
//
// A bad file gives [ErrFormat], [ErrForeign] or [ErrDamaged]. More than 16 recipients give ErrFormat.
// age does not authenticate the sender or prevent a replay, so treat a file as input that the host may have written.
func (k *Keys) Decrypt(ctx context.Context, name string, file []byte) ([]byte, error) {
	plaintext, _, err := (*sealing.Keys)(k).Decrypt(ctx, name, file)
	return plaintext, err
}

// Encrypt returns a binary age file for the newest version of a key pair, which its program opens with [Keys.Decrypt].
//
// The address is the name of one of this program's pairs, or POLICY:<id>/NAME/KEY for the pair KEY of the program NAME. Write it into the
// source code: whoever chooses it can read the file. A malformed address or an unknown policy gives [ErrConfig], but a mistyped name
// only names another pair.
//
// Encrypt needs an answer about that policy that is at most one second old, even if the pin has seal_offline.
func (k *Keys) Encrypt(ctx context.Context, address string, plaintext []byte) ([]byte, error) {
	file, _, err := (*sealing.Keys)(k).Encrypt(ctx, address, plaintext)
	return file, err
}

// Recipient returns the age recipient that [Keys.Encrypt] would use now. A rotation changes it, so senders should not keep it.
func (k *Keys) Recipient(ctx context.Context, address string) (string, error) {
	return (*sealing.Keys)(k).Recipient(ctx, address)
}

// JWKS returns the keys that verify the results of [Keys.Sign], as a JWK Set in JSON. It has the enabled versions, newest first, and at
// most 256. The address and the cluster are needed as for [Keys.Encrypt].
func (k *Keys) JWKS(ctx context.Context, address string) ([]byte, error) {
	return (*sealing.Keys)(k).JWKS(ctx, address)
}
