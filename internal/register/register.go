// Package register holds the definitions for rollback registers that both the stores and the cluster's client need. Package persist
// re-exports them. They are in a package of their own so that a program that only requests keys does not link the stores.
package register

import "errors"

// The errors of a rollback register. Package persist documents them.
var (
	ErrConflict    = errors.New("persist: another writer changed the store")
	ErrUnconfirmed = errors.New("persist: the register was recovered from an earlier state and is not confirmed")
	ErrRemoved     = errors.New("persist: the register was removed; its name cannot be used again")
)

// MaxReceipt is the maximum size of a receipt, in bytes.
const MaxReceipt = 1 << 10

// The names of the registers in which operators hand a build's data over to a policy. Packages app and functions document
// them as HeirRegister.
const (
	AppHeirPrefix = "enclave/app/readable-by-policy/"
	FunctionsHeir = "enclave/functions/readable-by-policy"
)
