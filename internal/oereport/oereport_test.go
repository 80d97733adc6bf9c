package oereport_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"testing"

	"github.com/claviger/claviger/internal/oereport"
)

// fakeQuote returns placeholder bytes that begin like a version 3 quote. This package does not parse quotes.
func fakeQuote() []byte { return append([]byte{3, 0, 2, 0}, make([]byte, 300)...) }

// TestReport states the format: version 1, type 2 and the size of the quote, little endian, then the quote.
func TestReport(t *testing.T) {
	t.Parallel()
	report := oereport.Append([]byte("before"), fakeQuote())[len("before"):]
	if header := hex.EncodeToString(report[:oereport.HeaderSize]); header != "01000000"+"02000000"+"3001000000000000" {
		t.Errorf("header = %s, want version 1, type 2 and size 304", header)
	}
	for name, read := range map[string]func([]byte) ([]byte, error){"Parse": oereport.Parse, "Unwrap": oereport.Unwrap} {
		if got, err := read(report); err != nil || !bytes.Equal(got, fakeQuote()) {
			t.Errorf("%s = %x, %v; want the wrapped quote", name, got, err)
		}
	}
}

func TestMalformedReports(t *testing.T) {
	t.Parallel()
	change := func(at int, v byte) []byte {
		report := oereport.Append(nil, fakeQuote())
		report[at] = v
		return report
	}
	good := oereport.Append(nil, fakeQuote())
	for name, tc := range map[string]struct {
		raw    []byte
		report bool // whether the first four bytes are those of a report
	}{
		"nil":             {nil, false},
		"header alone":    {oereport.Append(nil, nil), true},
		"short header":    {good[:15], true},
		"a version alone": {good[:4], true},
		"half a version":  {good[:3], false},
		"version 0":       {change(0, 0), false},
		"version 2":       {change(0, 2), false},
		"version, byte 3": {change(3, 1), false},
		"local report":    {change(4, 1), true},
		"type 3":          {change(4, 3), true},
		"type, byte 7":    {change(7, 1), true},
		"size one less":   {change(8, good[8]-1), true},
		"size one more":   {change(8, good[8]+1), true},
		"size, byte 15":   {change(15, 0x80), true},
		"trailing byte":   {append(bytes.Clone(good), 0), true},
		"one byte short":  {good[:len(good)-1], true},
		"a bare quote":    {fakeQuote(), false},
	} {
		if got, err := oereport.Parse(tc.raw); !errors.Is(err, oereport.ErrMalformed) || got != nil {
			t.Errorf("Parse, %s: got %d bytes, %v; want only ErrMalformed", name, len(got), err)
		}
		// Unwrap passes on unchanged whatever does not begin like a report, for the quote parser to check.
		got, err := oereport.Unwrap(tc.raw)
		if tc.report && (!errors.Is(err, oereport.ErrMalformed) || got != nil) {
			t.Errorf("Unwrap, %s: got %d bytes, %v; want only ErrMalformed", name, len(got), err)
		}
		if !tc.report && (err != nil || !bytes.Equal(got, tc.raw)) {
			t.Errorf("Unwrap, %s: got %d bytes, %v; want the input unchanged", name, len(got), err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(oereport.Append(nil, fakeQuote()))
	f.Add(oereport.Append(nil, nil))
	f.Fuzz(func(t *testing.T, raw []byte) {
		got, err := oereport.Parse(raw)
		if err != nil {
			if got != nil {
				t.Fatal("got a quote together with an error")
			}
			return
		}
		if again := oereport.Append(nil, got); !bytes.Equal(again, raw) {
			t.Fatalf("%x parses, and encodes as %x", raw, again)
		}
	})
}
