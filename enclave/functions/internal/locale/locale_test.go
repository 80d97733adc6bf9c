package locale

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// Unsupported locales and options give an error, never a different result. Node's results for the supported ones are in
// testdata/node/locale.txt of package engine.
func TestRefused(t *testing.T) {
	t.Parallel()
	for _, tc := range [][3]string{
		{"ja-JP", "{}", "1"}, {"en-US", `{"style":"unit"}`, "1"}, {"en-US", `{"style":"currency","currency":"XAU"}`, "1"}, {"en-US", `{"notation":"compact"}`, "1"},
		{"en-US", `{"minimumFractionDigits":5,"maximumFractionDigits":2}`, "1"}, {"en-US", `{"maximumFractionDigits":1000000000}`, "1"}, {"en-US", "{}", "one"},
		{"en-US", "{}", "1e999"}, {"en-US", "[]", "1"}, {"en-US", "", "1"},
	} {
		if text, err := Number(tc[0], []byte(tc[1]), tc[2]); !errors.Is(err, ErrUnsupported) || text != "" {
			t.Errorf("Number(%q) = %q, %v; want ErrUnsupported", tc, text, err)
		}
	}
	for _, tc := range [][2]string{{"sv-SE", "{}"}, {"en-US", `{"timeZone":"Europe/Berlin"}`}, {"en-US", `{"dateStyle":"long"}`}} {
		if text, err := Date(tc[0], []byte(tc[1]), "date", time.Unix(0, 0)); !errors.Is(err, ErrUnsupported) || text != "" {
			t.Errorf("Date(%q) = %q, %v; want ErrUnsupported", tc, text, err)
		}
	}
	if text, err := Date("en-US", []byte("{}"), "date", time.Date(0, 1, 1, 0, 0, 0, 0, time.UTC)); err == nil {
		t.Errorf("the year 0 is %q; want an error", text)
	}
	var c Collators
	for _, tc := range [][2]string{{"x-nothing!", "{}"}, {"de-u-co-phonebk", "{}"}, {"en", `{"sensitivity":"case"}`}, {"en", `{"caseFirst":"upper"}`}, {"en", `{"usage":"search"}`}} {
		if order, err := c.Compare(tc[0], []byte(tc[1]), "a", "b"); !errors.Is(err, ErrUnsupported) {
			t.Errorf("Compare(%q) = %d, %v; want ErrUnsupported", tc, order, err)
		}
	}
}

// A comparison cannot yield the processor, so its input is bounded. A collator retains a multiple of its input, so it is not cached
// after a long one.
func TestLongTexts(t *testing.T) {
	t.Parallel()
	var c Collators
	text := strings.Repeat("ä", maxCompared/4-1)
	if order, err := c.Compare("de", []byte("{}"), text, text+"b"); order != -1 || err != nil || len(c.cache) != 0 {
		t.Errorf("compare long texts: %d, %v, with %d cached collators; want -1 and none", order, err, len(c.cache))
	}
	if order, err := c.Compare("de", []byte("{}"), text, text+text); !errors.Is(err, ErrUnsupported) {
		t.Errorf("compare oversized texts: %d, %v; want ErrUnsupported", order, err)
	}
	if order, err := c.Compare("de", []byte("{}"), "a", "b"); order != -1 || err != nil || len(c.cache) != 1 {
		t.Errorf("compare short texts: %d, %v, with %d cached collators; want -1 and one", order, err, len(c.cache))
	}
}
