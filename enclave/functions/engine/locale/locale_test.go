package locale

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// TestRefused: what is not there is an error, and never another result. What Node answers to the rest is in testdata/node/locale.txt of
// package engine.
func TestRefused(t *testing.T) {
	t.Parallel()
	for _, tc := range [][3]string{
		{"ja-JP", "{}", "1"}, {"en-US", `{"style":"unit"}`, "1"}, {"en-US", `{"style":"currency","currency":"XAU"}`, "1"}, {"en-US", `{"notation":"compact"}`, "1"},
		{"en-US", `{"minimumFractionDigits":5,"maximumFractionDigits":2}`, "1"}, {"en-US", `{"maximumFractionDigits":1000000000}`, "1"}, {"en-US", "{}", "one"},
		{"en-US", "{}", "1e999"}, {"en-US", "[]", "1"}, {"en-US", "", "1"},
	} {
		if text, err := Number(tc[0], []byte(tc[1]), tc[2]); !errors.Is(err, ErrUnsupported) || text != "" {
			t.Errorf("%q: %q, %v", tc, text, err)
		}
	}
	for _, tc := range [][2]string{{"sv-SE", "{}"}, {"en-US", `{"timeZone":"Europe/Berlin"}`}, {"en-US", `{"dateStyle":"long"}`}} {
		if text, err := Date(tc[0], []byte(tc[1]), "date", time.Unix(0, 0)); !errors.Is(err, ErrUnsupported) || text != "" {
			t.Errorf("%q: %q, %v", tc, text, err)
		}
	}
	if text, err := Date("en-US", []byte("{}"), "date", time.Date(0, 1, 1, 0, 0, 0, 0, time.UTC)); err == nil {
		t.Errorf("the year 0 is %q", text)
	}
	var c Collators
	for _, tc := range [][2]string{{"x-nothing!", "{}"}, {"de-u-co-phonebk", "{}"}, {"en", `{"sensitivity":"case"}`}, {"en", `{"caseFirst":"upper"}`}, {"en", `{"usage":"search"}`}} {
		if order, err := c.Compare(tc[0], []byte(tc[1]), "a", "b"); !errors.Is(err, ErrUnsupported) {
			t.Errorf("%q: %d, %v", tc, order, err)
		}
	}
}

// TestLongTexts: nobody else has the processor while texts are compared, and a collator keeps many times what it has compared.
func TestLongTexts(t *testing.T) {
	t.Parallel()
	var c Collators
	text := strings.Repeat("ä", maxCompared/4-1)
	if order, err := c.Compare("de", []byte("{}"), text, text+"b"); order != -1 || err != nil || len(c.cache) != 0 {
		t.Errorf("%d, %v, and %d collators are kept", order, err, len(c.cache))
	}
	if order, err := c.Compare("de", []byte("{}"), text, text+text); !errors.Is(err, ErrUnsupported) {
		t.Errorf("too long: %d, %v", order, err)
	}
	if order, err := c.Compare("de", []byte("{}"), "a", "b"); order != -1 || err != nil || len(c.cache) != 1 {
		t.Errorf("%d, %v, and %d collators are kept", order, err, len(c.cache))
	}
}
