package engine

import (
	"bytes"
	"embed"
	"encoding/json"
	"fmt"
)

// preludeFiles holds the prelude, which is the JavaScript side of the engine. It implements the API for functions on top
// of the host primitive, a single function named "host" that is visible only in the prelude's scope. A script that obtained
// the primitive would gain nothing. Every operation checks its arguments and is charged on the Go side, and does only what
// the API offers anyway.
//
//go:embed prelude/*.js prelude/parts/*.js
var preludeFiles embed.FS

// preludeOrder lists the prelude's files in the order in which they run. They share one scope, so each file may use the
// declarations of earlier ones.
var preludeOrder = [...]string{
	"start", "repairs", "standard", "locale", "json", "console", "random", "crypto",
	"kv", "text", "caller", "env", "clone", "timers", "parts", "entry",
}

// preludeSource concatenates the prelude's files into one JavaScript function, whose parameter is the host primitive.
func preludeSource() []byte {
	b := bytes.NewBufferString("(function (host) {\n'use strict';\n")
	table, err := json.Marshal(partGlobals)
	if err != nil {
		panic(err) // a map of strings always encodes
	}
	fmt.Fprintf(b, "const partGlobals = %s;\n", table)
	for _, name := range preludeOrder {
		file, err := preludeFiles.ReadFile("prelude/" + name + ".js")
		if err != nil {
			panic(err) // the file was not embedded in this build
		}
		b.Write(file)
	}
	b.WriteString("})")
	return b.Bytes()
}
