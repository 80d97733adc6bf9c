// Command kit uses every call of Extism's kit for Go. It is built as a library, and as a command.
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/extism/go-pdk"
)

func output(values ...any) { pdk.OutputString(fmt.Sprintf("%q", fmt.Sprintln(values...))) }

//go:wasmexport echo
func echo() { pdk.Output(pdk.Input()) }

//go:wasmexport json
func roundTrip() {
	var first, second any
	if err := pdk.InputJSON(&first); err != nil {
		pdk.SetError(errors.New("no JSON"))
		return
	}
	block, _ := pdk.AllocateJSON(first)
	_ = pdk.JSONFrom(block.Offset(), &second)
	_ = pdk.OutputJSON([]any{second})
}

//go:wasmexport memory_calls
func memoryCalls() {
	input := pdk.Input()
	block, copied := pdk.Allocate(len(input)), make([]byte, len(input))
	block.Store(input)
	found := pdk.FindMemory(block.Offset())
	found.Load(copied)
	again := pdk.NewMemory(block.Offset(), block.Length())
	text := fmt.Sprint(copied, again.ReadBytes(), pdk.ParamBytes(pdk.ResultBytes(input)), pdk.ParamString(pdk.ResultString(string(input))),
		pdk.ParamU32(pdk.ResultU32(1<<31)), pdk.ParamU64(pdk.ResultU64(1<<63)))
	block.Free()
	freed := pdk.FindMemory(block.Offset())
	pdk.OutputMemory(pdk.AllocateBytes(fmt.Append(nil, text, freed.Length())))
}

//go:wasmexport config
func config() { output(pdk.GetConfig(pdk.InputString())) }

//go:wasmexport vars
func vars() {
	missing := pdk.GetVar("a")
	pdk.SetVar("a", []byte("old"))
	pdk.SetVar("a", pdk.Input())
	pdk.SetVarInt("n", -7)
	first, second := pdk.GetVar("a"), pdk.GetVar("a")
	pdk.RemoveVar("a")
	output(missing, first, second, pdk.GetVar("a"), pdk.GetVarInt("n"), pdk.GetVarInt("missing"))
}

//go:wasmexport many_vars
func manyVars() {
	value := make([]byte, 4096)
	for range 5000 {
		pdk.SetVar("a", value)
	}
	output(len(pdk.GetVar("a")))
}

//go:wasmexport logs
func logs() {
	for _, level := range []pdk.LogLevel{pdk.LogDebug, pdk.LogInfo, pdk.LogWarn} {
		pdk.Log(level, pdk.InputString())
	}
	pdk.LogMemory(pdk.LogError, pdk.AllocateString("last"))
}

//go:wasmexport http
func http() {
	name, body, _ := strings.Cut(pdk.InputString(), " ")
	method := pdk.MethodGet
	for method.String() != name {
		method++
	}
	r := pdk.NewHTTPRequest(method, "https://127.0.0.1/").SetHeader("A", "b").SetBody([]byte(body)).Send()
	block := r.Memory()
	output(r.Status(), string(r.Body()), block.Length(), r.Headers()["a"])
}

//go:wasmexport fail
func fail() int32 {
	pdk.OutputString("lost")
	pdk.SetErrorString(pdk.InputString())
	return 1
}

//go:wasmexport crash
func crash() { panic("gave up") }

//go:wasmexport with-hyphen
func withHyphen() { output("found") }

func main() {
	if pdk.InputString() == "exit" {
		os.Exit(3)
	}
	echo()
}
