package admin

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestInventoryMarksDisksWithoutIntegrity(t *testing.T) {
	const disk = "disk:disk/data@909c00e9-4aa8-4842-8fc6-21ac6bf22b8e"
	for name, want := range map[string]bool{
		disk:                         true, // from a guest of 0.12.0
		disk + "/d63d4fa5":           true,
		disk + "/d63d4fa5+integrity": false,
		"disk:disk/a+integrity@909c00e9-4aa8-4842-8fc6-21ac6bf22b8e/d63d4fa5": true,
		"program:db": false,
	} {
		kind, rest, _ := strings.Cut(name, ":")
		line := HolderText(&api.PolicyHolder{Kind: kind, Name: rest, Generation: 1, Counter: 1})
		if got := strings.Contains(line, "NO INTEGRITY PROTECTION"); got != want {
			t.Errorf("%q is marked: %v, want %v", line, got, want)
		}
	}
}
