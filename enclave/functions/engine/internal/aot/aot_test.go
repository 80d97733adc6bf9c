package aot

import (
	"errors"
	"testing"

	"github.com/tetratelabs/wazero"
)

func TestOtherModuleIsStale(t *testing.T) {
	t.Parallel()
	r := wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter())
	defer r.Close(t.Context())
	if _, err := Link(r, MemoryModule(1)); !errors.Is(err, ErrStale) {
		t.Errorf("link another module: %v, want ErrStale", err)
	}
}

func TestMemoryModule(t *testing.T) {
	t.Parallel()
	r := wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter())
	defer r.Close(t.Context())
	module, err := r.Instantiate(t.Context(), MemoryModule(130)) // two bytes of LEB128
	if err != nil {
		t.Fatal(err)
	}
	if size := module.Memory().Size(); size != 130<<16 {
		t.Errorf("the memory has %d bytes, want 130 pages", size)
	}
}
