package buildmatch

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/kds/govern"
)

// IsOptionalPin reports whether an entry without this field is as strict as one with it. Most such fields are ways to name code that
// replace each other. The last one permits live migration.
func IsOptionalPin(field string) bool {
	return slices.Contains([]string{"enclave", "signer", "product", "measurement", "id_key", "mrservicetd"}, field)
}

// pinsOfCode differ from build to build, so another entry's value would be wrong.
var pinsOfCode = []string{"mrtd", "rtmr1", "rtmr2", "mrconfigid", "host_data", "pcr4", "pcr9", "pcr11"}

// Inherited is an entry that has been given the pins of its peers. A pin is a value that the evidence must have, such as RTMR0 or
// an IAM role.
type Inherited struct {
	Entry     govern.Alternative
	Taken     []string // the pins that it has been given
	Undecided []string // those that it still lacks, because the peers have different values
}

// InheritPins gives an entry each pin that it lacks, and that all its peers have.
func InheritPins(entry govern.Alternative, peers []govern.Alternative) Inherited {
	result := Inherited{Entry: entry}
	if len(peers) == 0 {
		return result
	}
	own := sectionsOf(entry)
	model := sectionsOf(peers[0])
	for _, sectionName := range slices.Sorted(maps.Keys(model)) {
		fields, _ := model[sectionName].(map[string]any)
		section, hasSection := own[sectionName].(map[string]any)
		for _, field := range slices.Sorted(maps.Keys(fields)) {
			pin := FieldName(sectionName, field)
			lacksPin := func(peer govern.Alternative) bool { return measurementsOf(peer)[pin] == "" }
			differs := func(peer govern.Alternative) bool { return measurementsOf(peer)[pin] != fields[field] }
			switch {
			case !hasSection || section[field] != nil:
			case IsOptionalPin(pin) || slices.Contains(pinsOfCode, pin) || slices.ContainsFunc(peers, lacksPin):
			case slices.ContainsFunc(peers, differs):
				result.Undecided = append(result.Undecided, pin)
			default:
				section[field] = fields[field]
				result.Taken = append(result.Taken, pin)
			}
		}
	}
	if len(result.Taken) > 0 {
		raw, _ := json.Marshal(own) // all its values come from valid entries, so neither call can fail
		result.Entry = govern.Alternative{}
		_ = json.Unmarshal(raw, &result.Entry)
	}
	return result
}

// sectionsOf returns the JSON form of an entry. It keeps numbers as they are written.
func sectionsOf(entry govern.Alternative) (sections map[string]any) {
	raw, _ := json.Marshal(entry) // an entry is plain data, so neither call can fail
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	_ = decoder.Decode(&sections)
	return sections
}

// FieldName returns a name for a field in one section of an entry, which is unique within that entry.
func FieldName(section, field string) string {
	if section == "pcrs" {
		return "pcr" + field
	}
	return field
}

// Fields returns every field that an entry sets, apart from its name, as text.
func Fields(entry govern.Alternative) map[string]string {
	fields := map[string]string{}
	for name, value := range sectionsOf(entry.Unnamed()) {
		section, isSection := value.(map[string]any)
		if !isSection {
			fields[name] = fmt.Sprint(value)
		}
		for field, inner := range section {
			fields[FieldName(name, field)] = fmt.Sprint(inner)
		}
	}
	return fields
}
