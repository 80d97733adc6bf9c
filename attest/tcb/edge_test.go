package tcb

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// Input of exactly a limit is accepted, and anything beyond it is refused.
func TestBounds(t *testing.T) {
	t.Parallel()
	nested := func(depth int) string { return strings.Repeat("[", depth) + strings.Repeat("]", depth) }
	values := func(n int) string { return "[" + strings.Repeat("0,", n-2) + "0]" } // the array is one of them
	for name, tc := range map[string]struct {
		text string
		ok   bool
	}{
		"depth":             {nested(maxDepth + 1), true}, // the outermost has depth 0
		"depth, one more":   {nested(maxDepth + 2), false},
		"values":            {values(maxValues), true},
		"values, one more":  {values(maxValues + 1), false},
		"keys":              {"{" + manyKeys(maxKeys) + "}", true},
		"keys, one more":    {"{" + manyKeys(maxKeys+1) + "}", false},
		"numbers with sign": {`[1e+5,1E-5,-0.5,0,-0]`, true},
		"a sign alone":      {`[+]`, false},
		"a sign in front":   {`[+1]`, false},
	} {
		_, err := new(decoder).decode([]byte(tc.text))
		if (err == nil) != tc.ok {
			t.Errorf("decode, %s: error = %v, want success: %t", name, err, tc.ok)
		}
		if err != nil && !errors.Is(err, ErrFormat) {
			t.Errorf("decode, %s: got %v, want ErrFormat", name, err)
		}
	}
	good := signEnvelope(t, "tcbInfo", sgxBody)
	for size, ok := range map[int]bool{maxDocument: true, maxDocument + 1: false} {
		raw := append(good[:len(good):len(good)], strings.Repeat(" ", size-len(good))...)
		if info, err := VerifyInfo(raw, &signer.PublicKey); (err == nil) != ok || (info != nil) != ok {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
	for n, ok := range map[int]bool{maxAdvisories: true, maxAdvisories + 1: false} {
		list := strings.TrimSuffix(strings.Repeat(`"INTEL-SA-00001",`, n), ",")
		body := strings.Replace(sgxBody, `"INTEL-SA-00001"`, list, 1)
		if info, err := VerifyInfo(signEnvelope(t, "tcbInfo", body), &signer.PublicKey); (err == nil) != ok || (info != nil) != ok {
			t.Errorf("%d advisories: %v", n, err)
		}
	}
}

// asUint accepts only plain integers from zero to its limit.
func TestIntegers(t *testing.T) {
	t.Parallel()
	for text, ok := range map[string]bool{"0": true, "255": true, "256": false, "-1": false, "1.0": false, "18446744073709551616": false} {
		n, got := (jsonValue{kind: '0', text: []byte(text)}).asUint(255)
		if got != ok {
			t.Errorf("asUint of %s: ok = %t, want %t", text, got, ok)
		}
		if ok && fmt.Sprint(n) != text {
			t.Errorf("asUint = %d, want %s", n, text)
		}
	}
}

// An error gives the JSON path of the invalid value.
func TestErrorsIncludeTheJSONPath(t *testing.T) {
	t.Parallel()
	for old, tc := range map[string]struct{ with, says string }{
		`"version":3`:                      {`"version":"3"`, "tcbInfo.version has"},
		`"tcbDate":"2024-01-01T00:00:00Z"`: {`"tcbDate":"2024"`, "tcbInfo.tcbLevels[1].tcbDate is"},
		`{"svn":4}`:                        {`{"svn":-1}`, "tcbInfo.tcbLevels[1].tcb.sgxtcbcomponents[0].svn is"},
		`"pcesvn":11`:                      {`"pcesvn":11.0`, "tcbInfo.tcbLevels[0].tcb.pcesvn is"},
	} {
		_, err := VerifyInfo(signEnvelope(t, "tcbInfo", strings.Replace(sgxBody, old, tc.with, 1)), &signer.PublicKey)
		if !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), tc.says) {
			t.Errorf("document with %s: got %v, want ErrFormat with %q", tc.with, err, tc.says)
		}
	}
}

// TestOldestDate: the date of the whole is the oldest that a part has. A part without one, such as a TDX module that the
// platform's level covers, does not count.
func TestOldestDate(t *testing.T) {
	t.Parallel()
	day := func(n int) time.Time { return time.Date(2026, 1, n, 0, 0, 0, 0, time.UTC) }
	for _, tc := range []struct{ platform, qe, want time.Time }{
		{day(1), day(2), day(1)}, {day(2), day(1), day(1)}, {time.Time{}, day(3), day(3)}, {day(3), time.Time{}, day(3)}, {},
	} {
		info := &Info{Levels: []Level{{Status: UpToDate, Date: tc.platform}}, Module: new(Module)}
		qe := &Identity{Levels: []ISVLevel{{Status: UpToDate, Date: tc.qe}}}
		for _, td := range []*TD{nil, {}} {
			r, err := Evaluate(info, qe, Platform{TD: td})
			if err != nil || !r.Date.Equal(tc.want) {
				t.Errorf("%s: %v %v, want %v", fmt.Sprint(tc.platform, tc.qe), r.Date, err, tc.want)
			}
		}
	}
}
