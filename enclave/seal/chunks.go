package seal

import (
	"errors"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/internal/workload/blobkey"
)

// errKeyDropped means that the cache has destroyed a key just after lending it. The caller asks the cache again.
var errKeyDropped = errors.New("seal: the key was dropped from the cache")

// newBox derives the key of one blob from the cluster's key, and returns the cipher for its chunks. The derivation includes the header
// and the additional data, so the blob does not open if either is changed.
func newBox(key *blobkey.Key, header, additionalData []byte) (*stream.Box, error) {
	var blobKey [blobkey.Size]byte
	defer clear(blobKey[:])
	if !key.Derive(&blobKey, header, additionalData) {
		return nil, errKeyDropped
	}
	return stream.NewBox(blobKey[:])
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
