// Package keypair has the formats of a program's key pairs, and fetches their public halves. A pair is the cluster's key
// NAME/key/KEY with the purpose age or ed25519. Package blobs keeps the private halves.
//
// A program that only seals imports this package, so it must have no initializers that the linker cannot drop.
package keypair

import (
	"fmt"
	"strings"

	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/kds/api"
)

// The purposes of a pair's two keys.
const (
	Encryption = "age"
	Signing    = "ed25519"
)

// Address identifies a key pair in a cluster.
type Address struct {
	Policy string // POLICY:<id>
	Name   string // the key's full name
}

// CheckName checks the KEY of an address. It has no slash or colon, so that a mistyped address is never taken for one.
func CheckName(key string) error {
	if !holder.ValidName(key) {
		return fmt.Errorf("the name of a key pair, %.80q: use 1 to 64 characters from a-z, 0-9, - and _", key)
	}
	return nil
}

// ParseAddress parses POLICY:<id>/NAME/KEY.
func ParseAddress(text string) (Address, error) {
	parts := strings.Split(text, "/")
	id, hasPrefix := strings.CutPrefix(parts[0], "POLICY:")
	_, idErr := api.ParseID(id)
	if len(parts) != 3 || !hasPrefix || idErr != nil || !holder.ValidName(parts[1]) || !holder.ValidName(parts[2]) {
		return Address{}, fmt.Errorf("the address %.220q: write POLICY:<id>/NAME/KEY, with the 64 lower-case digits of the policy's id, "+
			"and two names of 1 to 64 characters from a-z, 0-9, - and _", text)
	}
	return Address{Policy: parts[0], Name: parts[1] + "/key/" + parts[2]}, nil
}
