package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"golang.org/x/mod/module"
)

// embedded is code that a Go module contains in compiled or translated form, so that Go's tools do not see it.
type embedded struct {
	module       string // without a major version
	name, remark string
	// The version is the first group of the pattern, in this file of the module.
	file, pattern string
	id, source    string // formats for the version
}

const quickJSModule = "github.com/aperturerobotics/go-quickjs-wasi-reactor"

// embeddedCode is checked by TestEmbeddedCodeIsListed, which looks for such modules among the dependencies.
var embeddedCode = []embedded{{
	module:  quickJSModule,
	name:    "quickjs-ng",
	remark:  "The JavaScript engine, with Claviger's corrections. Its licence is that of " + quickJSModule + ".",
	file:    "version.go",
	pattern: `Version = "v([0-9.]+)"`,
	id:      "pkg:github/quickjs-ng/quickjs@v%s",
	source:  "https://github.com/quickjs-ng/quickjs/tree/v%s",
}, {
	module: quickJSModule,
	name:   "wasi-sdk-runtime",
	remark: "wasi-libc and compiler-rt, which are linked into QuickJS. The version is that of the SDK's compiler.\n" +
		"Their licences are in the folder licenses of claviger-python.tar.gz.",
	file:    "qjs-wasi.wasm",
	pattern: `([0-9]+\.[0-9]+\.[0-9]+)-wasi-sdk`,
	id:      "pkg:generic/wasi-sdk-runtime@%s",
	source:  "https://github.com/WebAssembly/wasi-sdk/releases?q=%s",
}, {
	module:  "github.com/ncruces/go-sqlite3-wasm",
	name:    "sqlite",
	remark:  "SQLite, translated to Go. It is in the public domain.",
	file:    "sqlite3.dat",
	pattern: `SQLite (3\.[0-9]+\.[0-9]+) `,
	id:      "cpe:2.3:a:sqlite:sqlite:%s:*:*:*:*:*:*:*",
	source:  "https://sqlite.org/src/info/version-%s",
}}

func (e embedded) isIn(modulePath string) bool {
	prefix, _, _ := module.SplitPathVersion(modulePath)
	return prefix == e.module
}

// embeddedIn describes the embedded code of the module that is unpacked in dir.
func embeddedIn(m module.Version, dir string) (found []component, err error) {
	for _, e := range embeddedCode {
		if !e.isIn(m.Path) {
			continue
		}
		content, err := os.ReadFile(filepath.Join(dir, e.file))
		if err != nil {
			return nil, err
		}
		match := regexp.MustCompile(e.pattern).FindSubmatch(content)
		if match == nil {
			return nil, fmt.Errorf("%s of %s does not name the version of %s", e.file, m, e.name)
		}
		version := string(match[1])
		found = append(found, component{
			name:    e.name,
			version: version,
			id:      fmt.Sprintf(e.id, version),
			source:  fmt.Sprintf(e.source, version),
			remark:  e.remark,
		})
	}
	return found, nil
}
