package endorsement

import (
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
)

// extendEntries adds an entry for each allowed build on each selected VM size of the newly endorsed firmware.
func TestExtend(t *testing.T) {
	t.Parallel()
	e := &Endorsement{Launches: []launch{
		{TEE: attest.TDX, Memory: 16, Measurement: "t16"}, {TEE: attest.TDX, Memory: 32, Measurement: "t32"},
		{TEE: attest.SNP, VCPUs: 2, Measurement: "s2"}, {TEE: attest.SNP, VCPUs: 4, Measurement: "s4"},
	}}
	td := func(firmware, build string) Entry { return Entry{TEE: attest.TDX, Firmware: firmware, Build: build} }
	amd := []Entry{{TEE: attest.SNP, Firmware: "old", Build: "any"}}
	small := Flags{memory: []uint{16}}
	for name, c := range map[string]struct {
		flags   Flags
		entries []Entry
		want    string // the added entries as FIRMWARE/BUILD, or a part of the error
	}{
		"each build, each size":     {Flags{}, []Entry{td("old", "a"), td("old", "b")}, "t16/a t16/b t32/a t32/b "},
		"two firmwares, one build":  {small, []Entry{td("older", "a"), td("old", "a")}, "t16/a "},
		"Google and other machines": {small, []Entry{td("old", "a"), td("ovmf", "b")}, "--from is missing"},
		"those of Google":           {Flags{from: "OLD", memory: []uint{16}}, []Entry{td("old", "a"), td("ovmf", "b")}, "t16/a "},
		"a build that came later":   {small, []Entry{td("old", "a"), td("t16", "a"), td("old", "b")}, "t16/b "},
		"twice":                     {small, []Entry{td("old", "a"), td("t16", "a")}, ErrNothingNew.Error()},
		"an unknown --from":         {Flags{from: "other"}, []Entry{td("old", "a")}, errNoBuild.Error()},
		"no VM":                     {Flags{}, nil, errNoBuild.Error()},
		"AMD":                       {Flags{vcpus: []uint{4}}, amd, "s4/any "},
		"AMD without a size":        {Flags{}, amd, "--vcpus is missing"},
		"an unknown size":           {Flags{vcpus: []uint{4, 6}}, amd, "--vcpus 6"},
	} {
		added, _, err := c.flags.extendEntries(e, c.entries)
		got := ""
		for _, b := range added {
			got += fmt.Sprintf("%s/%s ", b.Firmware, b.Build)
		}
		if (err == nil && got != c.want) || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %q, %v; want %q", name, got, err, c.want)
		}
	}
}
