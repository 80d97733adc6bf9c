// Command kit uses the rest of Extism's kit for Go. Extism's host for Node lacks http_headers, so this is a module of its own.
package main

import "github.com/extism/go-pdk"

//go:wasmexport kit
func kit() int32 {
	token, _ := pdk.GetConfig("TOKEN")
	pdk.SetVar("token", []byte(token))
	pdk.Log(pdk.LogWarn, "asking")
	r := pdk.NewHTTPRequest(pdk.MethodPut, "https://example.org/").SetHeader("A", "b").SetBody(pdk.GetVar("token")).Send()
	pdk.SetErrorString(string(r.Body()) + " " + r.Headers()["a"])
	return int32(r.Status())
}

func main() {}
