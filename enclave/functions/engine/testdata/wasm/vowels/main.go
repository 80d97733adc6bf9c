// Command vowels counts vowels, with Extism's kit for Go.
package main

import (
	"strings"

	"github.com/extism/go-pdk"
)

//go:wasmexport vowels
func vowels() int32 {
	count := 0
	for _, r := range pdk.InputString() {
		if strings.ContainsRune("aeiou", r) {
			count++
		}
	}
	if err := pdk.OutputJSON(map[string]int{"count": count}); err != nil {
		pdk.SetError(err)
		return 1
	}
	return 0
}

func main() {}
