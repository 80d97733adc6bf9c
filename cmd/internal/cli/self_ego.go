//go:build ego

package cli

import (
	"errors"
	"io"
)

// openSelf always fails under EGo, where a hash of the file would mean nothing: 'ego sign' modifies the file, and the host
// controls what the enclave reads from it.
func openSelf() (io.ReadCloser, error) {
	return nil, errors.New("an SGX enclave is known by its MRENCLAVE, which 'ego uniqueid' prints")
}
