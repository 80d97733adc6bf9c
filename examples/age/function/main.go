//go:build wasip1

// The function of the proof of age, as a WebAssembly module. See examples/age/README.md.
package main

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/claviger/claviger/examples/age/internal/proof"
)

// publicKey returns the key that verifies the answers.
//
//go:wasmexport publicKey
func publicKey() int32 {
	return output(map[string][]byte{"public": proof.Prover{CodeKey: hostCodeKey().bytes()}.PublicKey()})
}

// prove takes a signed presentation, and returns a signed answer.
//
//go:wasmexport prove
func prove() int32 {
	var presentation proof.Signed
	if hostLength(hostInput()) > 8<<10 || json.Unmarshal(hostInput().bytes(), &presentation) != nil {
		return fail(errors.New("pass one presentation of up to 8 KiB"))
	}
	answer, err := proof.Prover{CodeKey: hostCodeKey().bytes()}.Prove(presentation, time.Now())
	if err != nil {
		return fail(err)
	}
	return output(answer)
}

func main() {}
