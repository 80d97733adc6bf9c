package dotenv

import "testing"

func TestFieldsNoteWhatComposeReadsDifferently(t *testing.T) {
	for _, c := range []struct {
		line, value string
		notes       int
	}{
		{"A=Tr0ub$$4dor", "Tr0ub$$4dor", 1},
		{"A=`b`", "b", 1},
		{"A=${B}", "${B}", 1},
		{"A='Tr0ub$4dor'", "Tr0ub$4dor", 0},
		{"2FA_ISSUER=a: b", "a: b", 0},
		{"web.hosts[0]: a=b", "a=b", 0},
	} {
		entries, err := ParseFields([]byte(c.line))
		if err != nil {
			t.Fatalf("parse %q: %v", c.line, err)
		}
		if entries[0].Value != c.value {
			t.Errorf("value of %q = %q, want %q", c.line, entries[0].Value, c.value)
		}
		if len(entries[0].Notes) != c.notes {
			t.Errorf("notes of %q = %q, want %d", c.line, entries[0].Notes, c.notes)
		}
	}
}
