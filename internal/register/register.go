// Package register has what stores and the cluster's client share about registers. Package persist exports it under its own name. A program that
// only asks for keys so links no stores.
package register

import "errors"

// The errors of a register. Package persist documents them.
var (
	ErrConflict    = errors.New("persist: another writer changed the store")
	ErrUnconfirmed = errors.New("persist: the register was recovered from an earlier state and is not confirmed")
	ErrRemoved     = errors.New("persist: the register was removed; its name cannot be used again")
)

// MaxReceipt bounds a receipt in bytes.
const MaxReceipt = 1 << 10
