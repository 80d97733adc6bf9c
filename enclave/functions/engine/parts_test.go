package engine

import (
	"slices"
	"testing"
)

// A bundle gets those parts of the prelude whose names occur in its code as whole words.
func TestPartsIn(t *testing.T) {
	t.Parallel()
	for code, want := range map[string][]string{
		"":                                   nil,
		"new URL(x)":                         {partOf["URL"]},
		"crypto.subtle.digest(a)":            {"subtle"},
		"subtle":                             {"subtle"},
		"zsubtle subtlea subtleZ Asubtle":    nil,
		"subtle0 9subtle _subtle subtle$":    nil,
		"new URL(x);new URL(y) +subtle.sign": slices.Sorted(slices.Values([]string{partOf["URL"], "subtle"})),
	} {
		if got := partsIn([]byte(code)); !slices.Equal(got, want) {
			t.Errorf("%q needs %q, want %q", code, got, want)
		}
	}
}
