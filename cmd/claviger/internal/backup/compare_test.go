package backup

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/registers"
)

func TestCheckWarnsOfUnknownWritesAfterRecovery(t *testing.T) {
	for name, v := range map[string]*report{
		"before the confirmation":  {Recovered: true, Unconfirmed: true},
		"after the confirmation":   {Recovered: true},
		"ahead of their registers": {Recovered: true, Changed: []registers.Behind{{Version: 4, Newer: true}}},
	} {
		text := v.describeChanges() + "\n" + strings.Join(v.restoreAdvice(), "\n")
		if !strings.Contains(text, "cannot know of later writes") || strings.Contains(text, "0 stores") || strings.Contains(text, "loss of later changes") {
			t.Errorf("%s: want a warning about unknown later writes, and no claim about what was lost; got:\n%s", name, text)
		}
	}
}
