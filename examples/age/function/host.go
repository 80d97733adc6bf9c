//go:build wasip1

package main

import (
	"encoding/json"
	"unsafe"
)

// block is the address of bytes that the runtime keeps until the call ends. 'claviger fn init --go' writes a file with more imports.
type block uint64

//go:wasmimport extism:host/env input_offset
func hostInput() block

//go:wasmimport extism:host/env length
func hostLength(b block) uint64

//go:wasmimport extism:host/env output_set
func hostOutput(b block, length uint64)

//go:wasmimport extism:host/env error_set
func hostError(b block)

//go:wasmimport extism:host/user block_from
func hostBlockFrom(address, length uint64) block

//go:wasmimport extism:host/user block_to
func hostBlockTo(b block, address uint64) uint64

//go:wasmimport extism:host/user code_key
func hostCodeKey() block

// shared keeps the bytes that the runtime reads or writes. They are then on the heap, which never moves.
var shared []byte

func address(data []byte) uint64 {
	shared = data
	return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(data))))
}

func newBlock(data []byte) block { return hostBlockFrom(address(data), uint64(len(data))) }

func (b block) bytes() []byte {
	data := make([]byte, hostLength(b))
	hostBlockTo(b, address(data))
	return data
}

func output(result any) int32 {
	raw, err := json.Marshal(result)
	if err != nil {
		return fail(err)
	}
	hostOutput(newBlock(raw), uint64(len(raw)))
	return 0
}

func fail(err error) int32 {
	hostError(newBlock([]byte(err.Error())))
	return 1
}
