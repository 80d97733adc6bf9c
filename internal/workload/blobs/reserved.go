package blobs

import (
	"bytes"
	"errors"
)

// StateMagic begins the header of a state, which is the additional data of the state's sealed part.
const StateMagic = "CLVSTAT1"

var errReserved = errors.New("additional data that begins with " + StateMagic + " is reserved for states")

// CheckAdditionalData keeps a program that lets its users choose the additional data from sealing or opening a state for them.
func CheckAdditionalData(additionalData []byte) error {
	if bytes.HasPrefix(additionalData, []byte(StateMagic)) {
		return errReserved
	}
	return nil
}
