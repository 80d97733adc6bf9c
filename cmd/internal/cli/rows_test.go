package cli

import (
	"bytes"
	"testing"
)

// A value cannot inject extra rows into the table that an approver reads before signing.
func TestValuesAreOneLine(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	Rows{&out}.Add("says", "%s", "no older than P90D\n\nC:ee \x1b[2J\u202eÅlesund")
	if want := "says            no older than P90D  C:ee \\u001b[2J\\u202eÅlesund\n"; out.String() != want {
		t.Errorf("%q, want %q", &out, want)
	}
}
