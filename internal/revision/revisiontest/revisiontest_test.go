package revisiontest

import (
	"reflect"
	"strings"
	"testing"
)

type embedded struct{}

// The fields Old, New and Newest are valid. Each of the others breaks one rule, which the checker must name.
func TestCheckerFindsEachBrokenRule(t *testing.T) {
	t.Parallel()
	type message struct {
		Old     string `json:"old"`
		New     string `json:"new,omitempty" since:"2"`
		Newest  uint64 `cbor:"7,keyasint,omitempty" since:"3,hint"`
		Untold  string `json:"untold,omitempty"`
		Changed string `json:"changed,omitempty" since:"2"`
		Future  string `json:"future,omitempty" since:"4"`
		First   string `json:"first,omitempty" since:"1"`
		Typo    string `json:"typo,omitempty" since:"two"`
		Option  string `json:"option,omitempty" since:"2,hnt"`
		Always  string `json:"always" since:"2"`
		Case    string `json:"Case,omitempty" since:"2"`
		Unnamed string `since:"2"`
		embedded
	}
	_ = message{embedded: embedded{}}
	want := map[string]string{
		"Old": "", "New": "", "Newest": "", "Untold": "give it the tag", "Changed": "belongs to revision 1", "Future": "want 2 to 3", "First": "want 2 to 3",
		"Typo": "want 2 to 3", "Option": "want hint or signed", "Always": "left out while it is zero", "Case": "names are of", "Unnamed": "name of its own", "embedded": "name of its own",
	}
	for f := range reflect.TypeFor[message]().Fields() {
		name, options := encoded(f)
		got := judge(f, name, options, name == "old" || name == "changed", 3)
		sentence := want[f.Name]
		if sentence == "" && got != "" {
			t.Errorf("field %s: complaint %q, want none", f.Name, got)
		}
		if !strings.Contains(got, sentence) {
			t.Errorf("field %s: complaint %q, want one with %q", f.Name, got, sentence)
		}
	}
}

func TestStructs(t *testing.T) {
	t.Parallel()
	type leaf struct{ Next *int }
	type message struct {
		Lists  []map[string]*leaf
		hidden embedded
	}
	got := structs([]any{&message{hidden: embedded{}}})
	if want := []reflect.Type{reflect.TypeFor[message](), reflect.TypeFor[leaf]()}; !reflect.DeepEqual(got, want) {
		t.Errorf("found %v, want %v", got, want)
	}
}
