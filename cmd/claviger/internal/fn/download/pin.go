package download

import (
	_ "embed"

	"github.com/claviger/claviger/internal/python"
)

// pin holds the checksums of the interpreter, and of the files that it was built from. deploy/pin-python writes it.
//
//go:embed pin.txt
var pin string

// Pinned returns the hash of the interpreter that this version of the source is meant to use.
func Pinned() python.Hash {
	hash, _ := python.ParseHash(pin[:64]) // a test checks that this succeeds
	return hash
}
