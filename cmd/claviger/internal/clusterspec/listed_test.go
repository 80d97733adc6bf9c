package clusterspec

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/machines"
)

func parseWithMachines(section string) (*Spec, error) {
	return Parse(fmt.Appendf(nil, "nodes: {a: kds-a.example}\naccess: {setup: {key: %s, role: admin}}\n%s\n", strings.Repeat("ab", 32), section))
}

func TestMachinesAsPeopleWriteThem(t *testing.T) {
	digits := strings.Repeat("12", 32)
	exponent := "1e" + digits[2:]
	for _, test := range []struct{ nodes, want string }{
		{"[" + digits + "]", digits},
		{"[" + exponent + "]", exponent},
		{"[0x" + strings.ToUpper(exponent) + "]", exponent},
		{digits, digits},
		{"ANY", machines.Any},
		{"[any]", machines.Any},
	} {
		spec, err := parseWithMachines("machines:\n  nodes: " + test.nodes)
		if err == nil {
			spec, err = Parse(spec.Marshal())
		}
		if err != nil {
			t.Errorf("%s: %v", test.nodes, err)
		} else if got := machines.Words(spec.Listed.Lists().Nodes); !slices.Equal(got, []string{test.want}) {
			t.Errorf("%s: got %s", test.nodes, got)
		}
	}
}

func TestBadMachinesNameTheirCause(t *testing.T) {
	listOf := func(count int) string {
		var ids []string
		for i := range count {
			ids = append(ids, fmt.Sprintf("%064x", i+1))
		}
		return "[" + strings.Join(ids, ", ") + "]"
	}
	id := strings.Repeat("ab", 32)
	for section, cause := range map[string]string{
		"machines:":                                     "the value is empty",
		"machines: {nodes: []}":                         "the value is empty",
		"machines: {nodes: }":                           "the value is empty",
		"machines: {node: any}":                         "the keys here are nodes, workloads",
		"machines: " + listOf(1):                        "want keys",
		"machines: {nodes: [" + id + ", 0x" + id + "]}": "name the same machine",
		"machines: {nodes: [" + id + ", any]}":          "in hex",
		"machines: {nodes: [1234]}":                     "Write the whole id",
		"machines:\n  nodes:\n    -\n    - " + id:       "one id for each entry",
		"machines: {nodes: " + listOf(1025) + "}":       "the limit for both lists together is 1024",
		"machines: {nodes: " + listOf(1000) + ", workloads: " + listOf(25) + "}": "1025 machines together",
	} {
		if _, err := parseWithMachines(section); !strings.Contains(fmt.Sprint(err), cause) {
			t.Errorf("%.80s: got %.200v, want %q", section, err, cause)
		}
	}
}
