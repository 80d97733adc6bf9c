package access

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/govern"
)

// optionalPins do not make an entry stricter than one without them. Most are ways to name code that replace each other. The last
// one permits live migration.
var optionalPins = []string{"enclave", "signer", "product", "measurement", "id_key", "mrservicetd"}

// pinsOfCode differ from build to build, so another entry's value would be wrong.
var pinsOfCode = []string{"mrtd", "rtmr1", "rtmr2", "mrconfigid", "host_data", "pcr4", "pcr9", "pcr11"}

// Inherited is an entry that has been given the pins of its peers. A pin is a value that the evidence must have, such as RTMR0 or
// an IAM role.
type Inherited struct {
	Entry     govern.Alternative
	Taken     []string // the pins that it has been given
	Undecided []string // those that it still lacks, because the peers have different values
}

// InheritPins gives an entry each pin that it lacks, and that all the rights have. They must be its peers.
func (rights Rights) InheritPins(entry govern.Alternative) Inherited {
	result := Inherited{Entry: entry}
	if len(rights) == 0 {
		return result
	}
	own := fieldsOf(entry)
	for sectionName, value := range fieldsOf(rights[0].Entry) {
		model, _ := value.(map[string]any)
		section, hasSection := own[sectionName].(map[string]any)
		for _, field := range slices.Sorted(maps.Keys(model)) {
			pin := conditionName(sectionName, field)
			lacksPin := func(peer Right) bool { return peer.build.pins[pin] == "" }
			differs := func(peer Right) bool { return peer.build.pins[pin] != model[field] }
			_, isText := model[field].(string)
			switch {
			case !isText || !hasSection || section[field] != nil:
			case slices.Contains(optionalPins, pin) || slices.Contains(pinsOfCode, pin) || slices.ContainsFunc(rights, lacksPin):
			case slices.ContainsFunc(rights, differs):
				result.Undecided = append(result.Undecided, pin)
			default:
				section[field] = model[field]
				result.Taken = append(result.Taken, pin)
			}
		}
	}
	if len(result.Taken) > 0 {
		result.Entry = govern.Alternative{}
		_ = json.Unmarshal([]byte(jsonText(own)), &result.Entry) // all its values come from valid entries
	}
	return result
}

// fieldsOf returns the JSON form of an entry. It keeps numbers as they are written.
func fieldsOf(entry govern.Alternative) (fields map[string]any) {
	decoder := json.NewDecoder(strings.NewReader(jsonText(entry)))
	decoder.UseNumber()
	_ = decoder.Decode(&fields) // it is valid JSON
	return fields
}

// conditionName returns the name of a field in one section of an entry, which is unique within that entry.
func conditionName(section, field string) string {
	if section == "pcrs" {
		return "pcr" + field
	}
	return field
}
