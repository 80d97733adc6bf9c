package access

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/period"
	"github.com/claviger/claviger/kds/govern"
)

// build is an entry of a document as a set of conditions on evidence. An absent condition accepts everything.
type build struct {
	tee    attest.TEE
	image  string              // see buildmatch.ImageOf
	pins   map[string]string   // the evidence must have this value
	lists  map[string][]string // it may have only these values
	floors map[string]int      // it must reach this number
}

// OfEntry returns the rights of one entry. An entry for SEV-SNP that accepts a measurement or a signer has two.
func OfEntry(entry govern.Alternative) (rights Rights) {
	omitted := []string{""}
	if snp := entry.SNP; snp != nil && snp.Measurement != "" && snp.IDKey != "" {
		omitted = []string{"measurement", "id_key"}
	}
	for _, name := range omitted {
		b := parseBuild(entry)
		delete(b.pins, name)
		rights = append(rights, Right{Kind: Build, Entry: entry, build: b})
	}
	return rights
}

// parseBuild finds an entry's conditions through its JSON form, so a new field counts without a change here.
func parseBuild(entry govern.Alternative) *build {
	b := &build{
		tee:    buildmatch.KindOf(entry),
		image:  buildmatch.ImageOf(entry),
		pins:   map[string]string{"vmpl": ""}, // without this field, an entry accepts only level 0
		lists:  map[string][]string{},
		floors: map[string]int{},
	}
	var fields any
	_ = json.Unmarshal([]byte(jsonText(entry.Unnamed())), &fields) // it is valid JSON
	b.addCondition("", fields)
	return b
}

func (b *build) addCondition(name string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for field, inner := range value {
			b.addCondition(buildmatch.FieldName(name, field), inner)
		}
	case []any:
		for _, item := range value {
			if name == "min_tcb" {
				b.addFirmwareFloors(fmt.Sprint(item))
			} else {
				b.lists[name] = append(b.lists[name], fmt.Sprint(item))
			}
		}
	case bool:
		if name != "kernel_hashes" && name != "firmware_only_unsafe" { // these only say what a measurement covers
			b.floors[name] = 1
		}
	case float64:
		if strings.HasPrefix(name, "min_") {
			b.floors[name] = int(value)
		} else {
			b.pins[name] = fmt.Sprint(value)
		}
	case string:
		if age, err := period.Parse(value); name == "max_age" && err == nil {
			b.floors[name] = -(3044*age.Months + 100*age.Days) // an average month has 30.44 days
		} else if value != "" {
			b.pins[name] = value
		}
	}
}

// addFirmwareFloors reads one item of min_tcb, such as genoa-snp23-mit3-aliascheck.
func (b *build) addFirmwareFloors(item string) {
	product, parts, _ := strings.Cut(item, "-")
	for part := range strings.SplitSeq(parts, "-") {
		component := strings.TrimRight(part, "0123456789")
		version, err := strconv.Atoi(part[len(component):])
		if isFlag := err != nil || component == "mit"; isFlag {
			component, version = part, 1
		}
		b.floors["min_tcb "+product+" "+component] = version
	}
}

func (b *build) covers(other *build) bool {
	return b.coversCode(other) && len(other.looserThan(b)) == 0
}

// coversCode reports whether other has all pins of b.
func (b *build) coversCode(other *build) bool {
	for name, value := range b.pins {
		if other.pins[name] != value {
			return false
		}
	}
	return b.tee == other.tee
}

// isSameBuild also holds if only one of the two pins some register, such as RTMR0.
func (b *build) isSameBuild(other *build) bool { return b.coversCode(other) || other.coversCode(b) }

func (b *build) isSameImage(other *build) bool { return b.image != "" && b.image == other.image }

func (b *build) isSameTEE(other *build) bool { return b.tee == other.tee }

// looserThan names the conditions of other that b lacks or relaxes. For a list, it names each further value after a space.
func (b *build) looserThan(other *build) (names []string) {
	for name := range other.pins {
		if _, pinned := b.pins[name]; !pinned {
			names = append(names, name)
		}
	}
	for name, accepted := range other.lists {
		if b.lists[name] == nil {
			names = append(names, name)
		}
		for _, value := range b.lists[name] {
			if !slices.Contains(accepted, value) {
				names = append(names, name+" "+value)
			}
		}
	}
	for name, floor := range other.floors {
		own, has := b.floors[name]
		if (!has || own < floor) && !b.excludesProductOf(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// excludesProductOf reports whether a floor is for the firmware of a processor that b does not accept.
func (b *build) excludesProductOf(floor string) bool {
	words := strings.Fields(floor)
	processors := b.lists["processors"]
	return words[0] == "min_tcb" && processors != nil && !slices.Contains(processors, words[1])
}

// forOtherCode returns the conditions that an entry for other code should have too. Of its pins, only the presence matters.
func (b *build) forOtherCode() *build {
	pins := maps.Clone(b.pins)
	maps.DeleteFunc(pins, func(name, _ string) bool { return buildmatch.IsOptionalPin(name) })
	floors := maps.Clone(b.floors)
	delete(floors, "min_svn")
	delete(floors, "min_guest_svn")
	return &build{pins: pins, lists: b.lists, floors: floors}
}

// closestBuilds returns the rights that satisfy the first relation that any of them satisfies.
func (rights Rights) closestBuilds(relations ...func(*build) bool) (found Rights) {
	for _, isRelated := range relations {
		for _, r := range rights {
			if r.Kind == Build && isRelated(r.build) {
				found = append(found, r)
			}
		}
		if len(found) > 0 {
			break
		}
	}
	return found
}

// Lists reports whether a build has an entry, with whatever requirements on the machine.
func (rights Rights) Lists(entry govern.Alternative) bool {
	return len(rights.closestBuilds(parseBuild(entry).isSameBuild)) > 0
}

// Peers returns the entries that a new one should be as strict as: those for the same build, or else for the same image,
// or else for the same kind of TEE.
func (rights Rights) Peers(entry govern.Alternative) Rights {
	b := parseBuild(entry)
	return rights.closestBuilds(b.isSameTEE).closestBuilds(b.isSameBuild, b.isSameImage, b.isSameTEE)
}

// InheritPins gives an entry each pin that it lacks, and that all the rights have. They must be its peers.
func (rights Rights) InheritPins(entry govern.Alternative) buildmatch.Inherited {
	var peers []govern.Alternative
	for _, r := range rights {
		peers = append(peers, r.Entry)
	}
	return buildmatch.InheritPins(entry, peers)
}
