package engine

import (
	"encoding/json"
	"math"
	"strconv"
	"strings"
	"testing"
)

// TestShortestDigits compares every power of two and its neighbours with Go's digits (ECMA-262, Number::toString).
func TestShortestDigits(t *testing.T) {
	t.Parallel()
	var numbers []float64
	for e := -1074; e <= 1023; e++ {
		x := math.Ldexp(1, e)
		numbers = append(numbers, x, math.Nextafter(x, 0), math.Nextafter(x, math.Inf(1)))
	}
	args, err := json.Marshal([]any{numbers})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	out := call(t, load(t, `export const f = (all) => all.map(String)`), "f", string(args), newHost())
	if err := json.Unmarshal([]byte(out), &got); err != nil || len(got) != len(numbers) {
		t.Fatalf("%d texts: %v", len(got), err)
	}
	digits := func(text string) string {
		text, _, _ = strings.Cut(text, "e")
		return strings.Trim(strings.ReplaceAll(text, ".", ""), "0")
	}
	for i, x := range numbers {
		want := strconv.FormatFloat(x, 'e', -1, 64)
		if back, _ := strconv.ParseFloat(got[i], 64); back != x || digits(got[i]) != digits(want) {
			t.Errorf("%s, want the digits of %s", got[i], want)
		}
	}
}
