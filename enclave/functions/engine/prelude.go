package engine

import (
	"bytes"
	"embed"
	"encoding/json"
	"fmt"
)

// preludeFiles is the JavaScript side of the engine: the functions' API over one primitive, host, which exists only in the
// prelude's scope. A script that reached it would hold nothing new: every operation checks its own arguments on the Go
// side, is charged there, and is what the API offers anyway.
//
//go:embed prelude/*.js prelude/parts/*.js
var preludeFiles embed.FS

// preludeOrder names the files in the order in which they run. They share one scope: what a file declares, those behind it
// may use.
var preludeOrder = [...]string{"start", "repairs", "standard", "locale", "json", "console", "random", "crypto", "kv", "text", "caller", "env", "clone", "timers", "parts", "entry"}

// prelude is the files as the body of one function of host.
func prelude() []byte {
	b := bytes.NewBufferString("(function (host) {\n'use strict';\n")
	table, err := json.Marshal(partGlobals)
	if err != nil {
		panic(err) // a map of strings
	}
	fmt.Fprintf(b, "const partGlobals = %s;\n", table)
	for _, name := range preludeOrder {
		file, err := preludeFiles.ReadFile("prelude/" + name + ".js")
		if err != nil {
			panic(err) // built without it
		}
		b.Write(file)
	}
	b.WriteString("})")
	return b.Bytes()
}
