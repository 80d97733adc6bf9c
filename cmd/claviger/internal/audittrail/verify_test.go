package audittrail

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/tiles"
)

func checkTestLeaf(_, index uint64, leaf [32]byte) error {
	if index > 30 {
		return tiles.ErrUnpublished
	}
	if l := testRelease(index / 10); leaf != api.Commitment(l.Opening, l.Record) {
		return tiles.ErrOtherLog
	}
	return nil
}

func TestVerifyFindsEdits(t *testing.T) {
	var out strings.Builder
	if err := newTestReader(t, &fakeTrail{lines: 3}, &out, "").printNewLines(t.Context()); err != nil {
		t.Fatal(err)
	}
	saved := out.String()
	lines := strings.SplitAfter(saved, "\n")
	edit := func(old, replacement string) string {
		return lines[0] + strings.Replace(lines[1], old, replacement, 1) + lines[2]
	}
	eviction := fmt.Sprintf(`{"outcome":"gap","policy":"acme/shop","policy_id":"%s","reason":"evicted","first":2,"last":2}`, testPolicy.ID)
	fromPowerShell, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(strings.ReplaceAll(saved, "\n", "\r\n"))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		text, want string
		passes     bool
	}{
		"unchanged":            {saved, "3 key releases", true},
		"UTF-16":               {fromPowerShell, "3 key releases", true},
		"repeated, unsorted":   {lines[2] + "\n" + saved, "numbers 1 to 3", true},
		"evicted":              {lines[0] + lines[2] + eviction, "2 to 2 were evicted", true},
		"deleted":              {lines[0] + lines[2], "2 to 2 should come before", false},
		"name":                 {edit(`"db"`, `"other"`), "record in name", false},
		"time":                 {edit("1970", "1971"), "record in time", false},
		"machine":              {edit(`"machine":"09`, `"machine":"08`), "record in machine", false},
		"register":             {edit(`["07`, `["08`), "record in build", false},
		"outcome":              {edit(released, refused), "record in outcome", false},
		"policy":               {edit("acme/shop", "acme/bank"), "calls the policy", false},
		"number":               {edit(`"number":2`, `"number":1`), "contradicts", false},
		"opening":              {edit(`"opening":"03`, `"opening":"04`), "another record", false},
		"leaf beyond the log":  {strings.Replace(saved, `"leaf":30`, `"leaf":40`, 1), "unpublished", false},
		"a member twice":       {edit(`"name":`, `"name":"other","name":`), "WRONG", false},
		"a member in capitals": {edit(`"name":`, `"name":"other","NAME":`), "WRONG", false},
		"truncated":            {saved[:len(saved)-9], "not one JSON object", false},
		"empty":                {"", "0 key releases", false},
	} {
		v := &verifier{checkLeaf: checkTestLeaf}
		if err := v.checkLines(t.Context(), strings.NewReader(c.text)); err != nil {
			t.Fatal(err)
		}
		var text strings.Builder
		v.report.printText(&text)
		if err := v.report.verdict(false); (err == nil) != c.passes || !strings.Contains(text.String(), c.want) {
			t.Errorf("%s: %v, want %q in\n%s", name, err, c.want, &text)
		}
	}
}

func TestVerifyNamesACompressedFile(t *testing.T) {
	var file bytes.Buffer
	compressor := gzip.NewWriter(&file)
	if err := newTestReader(t, &fakeTrail{lines: 3}, compressor, "").printNewLines(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := compressor.Close(); err != nil {
		t.Fatal(err)
	}
	v := &verifier{checkLeaf: checkTestLeaf}
	if err := v.checkLines(t.Context(), &file); !strings.Contains(fmt.Sprint(err), "compressed with gzip") {
		t.Errorf("error = %v, want one that names gzip", err)
	}
	if err := v.checkLines(t.Context(), strings.NewReader(`{"outcome":"refused","name":"<html"}`)); err != nil {
		t.Errorf("a key's name has decided the kind of the file: %v", err)
	}
}
