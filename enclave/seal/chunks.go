package seal

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
)

const (
	label   = "claviger/seal/v1"
	keySize = 32 // bytes, for AES-256
)

// newBox derives the key of one blob from the cluster's key, and returns the cipher for its chunks. The derivation includes the header
// and the additional data, so the blob does not open if either is changed.
func newBox(key secret.Key, header, additionalData []byte) (*stream.Box, error) {
	digest := sha256.Sum256(framing.Fields(label, header, additionalData))
	blobKey, err := key.Derive(label+"/"+hex.EncodeToString(digest[:]), keySize)
	if err != nil {
		return nil, err
	}
	defer blobKey.Destroy()
	raw := blobKey.Reveal()
	defer clear(raw)
	return stream.NewBox(raw)
}

// wrapStreamError turns a decryption error into a *BlobError that names the blob's key. It returns I/O errors unchanged.
func (h Header) wrapStreamError(err error) error {
	switch {
	case errors.Is(err, stream.ErrCut):
		return &BlobError{h, ErrCut}
	case errors.Is(err, stream.ErrDamaged):
		return &BlobError{h, ErrDamaged}
	}
	return err
}
