// Package jsmodule provides the WebAssembly module of the JavaScript engine: the pinned build of QuickJS-NG, corrected
// and metered.
package jsmodule

import (
	"slices"

	quickjs "github.com/aperturerobotics/go-quickjs-wasi-reactor"

	"github.com/claviger/claviger/enclave/functions/engine/meter"
)

// Metered returns the module that the engine runs.
func Metered() (*meter.Result, error) {
	return meter.RewriteCorrected(quickjs.QuickJSWASM, slices.Concat(corrections, collectionCorrections))
}
