// Package startcheck refuses the ways of starting a program that expose its keys, but leave its measurement unchanged. A verifier
// cannot see them in the evidence, so the program itself must refuse before it obtains a quote or a key.
//
// The threat model lists everything that a host can set at the start of an SGX enclave.
package startcheck

import "os"

// Enclave makes the checks that every program needs before it uses a real TEE.
func Enclave() error {
	if err := MarbleRun(); err != nil {
		return err
	}
	return checkProcessor()
}

// Daemon makes the checks of Enclave, and also refuses unsafe settings in GODEBUG.
func Daemon() error {
	if err := Enclave(); err != nil {
		return err
	}
	return checkGoDebug(os.Getenv("GODEBUG"))
}
