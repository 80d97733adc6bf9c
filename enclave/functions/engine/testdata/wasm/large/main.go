// A module that links much of the standard library.
package main

import (
	"compress/gzip"
	"crypto/x509"
	"encoding/json"
	"encoding/xml"
	"io"
	"os"
	"regexp"
	"text/template"
)

//go:wasmexport f
func f() int32 {
	text, _ := json.Marshal(os.Args)
	_ = xml.Unmarshal(text, &text)
	_, _ = x509.ParseCertificate(text)
	packed := gzip.NewWriter(io.Discard)
	if template.Must(template.New("").Parse("{{.}}")).Execute(packed, regexp.MustCompile("a+").Match(text)) != nil || packed.Close() != nil {
		return 1
	}
	return 0
}

func main() {}
