// Command probe is a module that uses every import of the engine.
package main

import (
	crand "crypto/rand"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"time"
	"unsafe"
)

//go:wasmimport extism:host/env input_offset
func inputOffset() uint64

//go:wasmimport extism:host/env length
func length(block uint64) uint64

//go:wasmimport extism:host/env output_set
func outputSet(block, n uint64)

//go:wasmimport extism:host/env config_get
func configGet(name uint64) uint64

//go:wasmimport extism:host/env var_get
func varGet(name uint64) uint64

//go:wasmimport extism:host/env var_set
func varSet(name, value uint64)

//go:wasmimport extism:host/env http_request
func httpRequest(request, body uint64) uint64

//go:wasmimport extism:host/env http_status_code
func httpStatus() uint32

//go:wasmimport extism:host/env http_headers
func httpHeaders() uint64

//go:wasmimport extism:host/user block_from
func blockFrom(at, n uint64) uint64

//go:wasmimport extism:host/user block_to
func blockTo(block, at uint64) uint64

//go:wasmimport extism:host/user kv_get
func kvGet(key uint64) uint64

//go:wasmimport extism:host/user kv_put
func kvPut(key, value uint64) uint64

//go:wasmimport extism:host/user kv_put_until
func kvPutUntil(key, value, unixMilli uint64) uint64

//go:wasmimport extism:host/user kv_delete
func kvDelete(key uint64) uint64

//go:wasmimport extism:host/user kv_list
func kvList(prefix, after, limit uint64) uint64

//go:wasmimport extism:host/user project_key
func projectKey() uint64

//go:wasmimport extism:host/user caller
func caller() uint64

func block(s string) uint64 {
	defer runtime.KeepAlive(s)
	return blockFrom(uint64(uintptr(unsafe.Pointer(unsafe.StringData(s)))), uint64(len(s)))
}

var buffer [1 << 16]byte

func text(block uint64) string {
	return string(buffer[:blockTo(block, uint64(uintptr(unsafe.Pointer(&buffer))))])
}

func output(v ...any) {
	raw, _ := json.Marshal(v)
	outputSet(block(string(raw)), uint64(len(raw)))
}

var calls int

//go:wasmexport state
func state() {
	calls++
	before := text(varGet(block("v")))
	varSet(block("v"), block("set"))
	output(calls, before, text(varGet(block("v"))))
}

//go:wasmexport echo
func echo() { outputSet(inputOffset(), length(inputOffset())) }

//go:wasmexport random
func random() { output(fmt.Sprint(rand.Uint64()), crand.Text()) }

//go:wasmexport store
func store() {
	kvPut(block("a"), block("1"))
	kvPut(block("empty"), 0)
	kvPutUntil(block("b"), block("2"), 1_900_000_000_000)
	kvPut(block("gone"), block("3"))
	kvDelete(block("gone"))
	output(text(kvGet(block("a"))), kvGet(block("empty")) != 0, kvGet(block("gone")) != 0, json.RawMessage(text(kvList(0, block("a"), 10))))
}

//go:wasmexport flood
func flood() {
	for key := block("k"); ; {
		kvGet(key)
	}
}

//go:wasmexport who
func who() { output(text(caller()), length(projectKey()), text(configGet(block("TOKEN")))) }

//go:wasmexport post
func post() {
	body := httpRequest(block(`{"url":"https://example.org/","method":"post","headers":{"A":"b"}}`), inputOffset())
	output(httpStatus(), text(body), json.RawMessage(text(httpHeaders())))
}

//go:wasmexport sleep
func sleep() {
	start, done := time.Now(), make(chan bool)
	go func() {
		time.Sleep(time.Hour)
		fmt.Print("one ", "line\nrest")
		close(done)
	}()
	<-done
	_, err := os.ReadFile("/etc/passwd")
	output(time.Since(start).Round(time.Minute).String(), err != nil)
}

//go:wasmexport crash
func crash() { panic("gave up") }

var kept [][]byte

//go:wasmexport hog
func hog() {
	for {
		kept = append(kept, make([]byte, 1<<20))
	}
}

func main() {}
