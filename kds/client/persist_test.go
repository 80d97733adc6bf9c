package client

import "github.com/claviger/claviger/enclave/persist"

// A Register is all that a store can use. The client itself imports no stores.
var (
	_ persist.Prover            = (*Register)(nil)
	_ persist.Acceptor          = (*Register)(nil)
	_ persist.RemovableRegister = (*Register)(nil)
)
