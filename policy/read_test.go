package policy

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf16"

	"pgregory.net/rapid"
)

// ReadConstraint turns pasted text into the intended constraint, in canonical form.
func TestReadConstraint(t *testing.T) {
	t.Parallel()
	const nbsp, ideographic, softHyphen, bom = "\u00a0", "\u3000", "\u00ad", "\ufeff"
	code, both := "C:"+codeA+" SEC:STALE", "C:"+codeA+" C:"+codeB+" SEC:SECURE"
	td := "TD:" + mrtd + " RTMR1:" + rtmr + " RTMR2:" + rtmr + " SEC:STALE"
	for name, tc := range map[string]struct{ text, want string }{
		"as it is":            {code, code},
		"a final line end":    {code + "\r\n", code},
		"byte-order mark":     {bom + code, code},
		"UTF-16":              {inUTF16(code), code},
		"commas":              {"C:" + codeA + ", C:" + codeB + ", SEC:SECURE", both},
		"commas alone":        {"C:" + codeA + ",C:" + codeB + ";SEC:SECURE", both},
		"non-breaking spaces": {strings.ReplaceAll(both, " ", nbsp), both},
		"ideographic spaces":  {strings.ReplaceAll(both, " ", ideographic), both},
		"joiners":             {strings.ReplaceAll(both, "C:", "C\u200d:\u200b"), both},
		"wide punctuation":    {"C：" + codeA + "，C：" + codeB + "、SEC：SECURE", both},
		"quotation marks":     {`"` + code + `"`, code},
		"a page's marks":      {"“" + code + "”", code},
		"Markdown":            {"`" + code + "`", code},
		"equals signs":        {"C=" + codeA + " SEC = SECURE", "C:" + codeA + " SEC:SECURE"},
		"French spaces":       {"C\u00a0: " + codeA + " SEC\u202f: SECURE", "C:" + codeA + " SEC:SECURE"},
		"a space after colon": {"C: " + codeA + " SEC: SECURE", "C:" + codeA + " SEC:SECURE"},
		"0x":                  {"C:0x" + codeA, code},
		"0X in capitals":      {"C:0X" + strings.ToUpper(codeA), code},
		"keys in lower case":  {"c:" + codeA + " sec:secure expire:p30d", "C:" + codeA + " SEC:SECURE EXPIRE:P30D"},
		"a flag, lower case":  {"td:" + mrtd + " firmware_only_unsafe", "TD:" + mrtd + " FIRMWARE_ONLY_UNSAFE SEC:STALE"},
		"wrapped once":        {"C:" + codeA[:40] + "\n" + codeA[40:], code},
		"wrapped by the key":  {"C:\n" + codeA, code},
		"wrapped at 20":       {"C:" + codeA[:20] + "\r\n  " + codeA[20:40] + "\r\n  " + codeA[40:60] + "\r\n  " + codeA[60:] + "\r\nSEC:STALE", code},
		"wrapped, with 0x":    {"C:0x" + codeA[:30] + " " + codeA[30:], code},
		"soft hyphens":        {"C:" + codeA[:40] + softHyphen + codeA[40:], code},
		"all of a TD wrapped": {strings.ReplaceAll(td, rtmr, rtmr[:48]+"\n"+rtmr[48:]), td},
	} {
		got, err := ReadConstraint(tc.text)
		if err != nil || got.String() != tc.want {
			t.Errorf("%s: %v\n got %q\nwant %q", name, err, got, tc.want)
		}
	}
}

func inUTF16(text string) string {
	raw := []byte{0xff, 0xfe}
	for _, u := range utf16.Encode([]rune(text)) {
		raw = append(raw, byte(u), byte(u>>8))
	}
	return string(raw)
}

// ReadConstraint is lenient only about formatting. It still refuses incomplete or different content.
func TestReadConstraintRefuses(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		text  string
		want  error
		token string
	}{
		"nothing":               {"", ErrMissing, ""},
		"quotation marks":       {`""`, ErrMissing, ""},
		"abbreviated":           {"C:" + codeA[:8] + "…", ErrValue, ""},
		"abbreviated with dots": {"C:" + codeA[:8] + "...", ErrValue, ""},
		"a digit is missing":    {"C:" + codeA[1:], ErrValue, "C"},
		"a digit too many":      {"C:" + codeA + "0", ErrValue, "C"},
		"digits behind a whole": {"C:" + codeA + " " + codeB, ErrUnknown, codeB[:32]},
		"digits of nothing":     {codeA, ErrUnknown, codeA[:32]},
		"a wrapped number":      {"S:" + signA + " PROD:1 2", ErrUnknown, "2"},
		"0x before a number":    {"S:" + signA + " PROD:0x1", ErrValue, "PROD"},
		"another word":          {"MRENCLAVE:" + codeA, ErrUnknown, "MRENCLAVE"},
		"a key without value":   {"C " + codeA, ErrEmpty, "C"},
		"a key alone":           {"SEC:SECURE C:", ErrEmpty, "C"},
		"twice":                 {"C:" + codeA + ",c:" + codeA, ErrDuplicate, "C"},
		"too long":              {strings.Repeat(",", MaxConstraint+1), ErrTooLong, ""},
		"binary":                {"C:" + codeA + "\x00x", ErrValue, ""},
	} {
		got, err := ReadConstraint(tc.text)
		perr, ok := errors.AsType[*ParseError](err)
		if !ok || !errors.Is(err, tc.want) || perr.Token != tc.token || !got.IsZero() {
			t.Errorf("%s: %v, want %v at token %q", name, err, tc.want, tc.token)
		}
	}
}

// ReadConstraint gives the same result as ParseConstraint for any valid text.
func TestPropertyReadAgreesWithParse(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		text := strings.Join(genTokens(rt), " ")
		want, err := ParseConstraint(text)
		if err != nil {
			rt.Fatal(err)
		}
		if got, err := ReadConstraint(text); err != nil || got != want {
			rt.Fatalf("%q is read as %q: got %v, want %q", text, got, err, want)
		}
	})
}

// FuzzReadConstraint: what the strict parser takes is read as the same, and the result of anything else is a canonical
// constraint or none.
func FuzzReadConstraint(f *testing.F) {
	for _, seed := range []string{"C:" + codeA, "S:" + signA + ", PROD = 1", "“td: 0x" + mrtd[:50] + "\n" + mrtd[50:] + "” firmware_only_unsafe", "C:a1…", "\xff\xfeC\x00", instance, strings.ToLower(enclaveText)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ReadConstraint(text)
		if _, ok := errors.AsType[*ParseError](err); ok != got.IsZero() {
			t.Fatalf("%q: got %v beside %q, want either a ParseError or a constraint", text, err, got)
		}
		if want, strict := ParseConstraint(text); strict == nil && want != got {
			t.Fatalf("%q is %q, and read as %q", text, want, got)
		}
	})
}
