package engine

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// compareRepresentations checks one subject of representations.js, and returns the number of comparisons.
func compareRepresentations(t *testing.T, p *Program, subject string) int {
	t.Helper()
	var result struct {
		Comparisons int
		Different   []string
	}
	reply := mustCall(t, p, "compare", fmt.Sprintf("[%q]", subject), newHost())
	if err := json.Unmarshal([]byte(reply), &result); err != nil {
		t.Fatalf("read the result for %s: %v", subject, err)
	}
	for _, operation := range result.Different {
		t.Errorf("the representation of a value changes the result of %s", operation)
	}
	return result.Comparisons
}

func TestLooseEqualityOfLongStrings(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `
		export function compare(length) {
			const token = 'x'.repeat(length), header = ['Bearer', token].join(' ');
			return [header == 'Bearer ' + token, 'Bearer ' + token == header, header != 'Bearer ' + token,
				header == 'bearer ' + token, header != 'bearer ' + token];
		}`)
	const want = "[true,true,false,false,true]"
	for _, length := range []int{512, 513, 10_000} {
		if got := mustCall(t, p, "compare", fmt.Sprintf("[%d]", length), newHost()); got != want {
			t.Errorf("comparisons with a token of %d characters = %s, want %s", length, got, want)
		}
	}
}

func TestRepresentationsGiveEqualResults(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := loadSafetyCases(t, sharedEngine, "representations.js")
	mustCall(t, p, "checkThatConcatenationsShareText", "[]", newHost())
	var subjects []string
	if err := json.Unmarshal([]byte(mustCall(t, p, "listSubjects", "[]", newHost())), &subjects); err != nil {
		t.Fatalf("read the subjects: %v", err)
	}
	comparisons := 0
	for _, subject := range subjects { // a call for each, so that one built-in cannot leave state behind for another
		comparisons += compareRepresentations(t, p, subject)
	}
	t.Logf("%d comparisons for %d subjects", comparisons, len(subjects))
	if comparisons < 50_000 {
		t.Errorf("made %d comparisons, want at least 50,000", comparisons)
	}
}
