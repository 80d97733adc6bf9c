package pattern

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"unicode/utf8"
)

// TestTranslate checks the translated patterns. TestNewRegularExpressions in package engine checks what they match.
func TestTranslate(t *testing.T) {
	t.Parallel()
	i, s, u, v := Flags{IgnoreCase: true}, Flags{DotAll: true, Multiline: true}, Flags{Unicode: true}, Flags{Sets: true}
	for _, tc := range []struct {
		text  string
		flags Flags
		want  string // empty: refused
	}{
		{`a(?:b)(?<x>c)\k<x>`, Flags{}, `a(?:b)(?<x>c)\k<x>`},
		{`(?i:ab1)b`, Flags{}, `(?:[aA][bB]1)b`},
		{`(?i:k)`, Flags{}, `(?:[kK])`},
		{`(?i:k)`, u, `(?:[kK\u{212a}])`},
		{`(?i:[^a-c\d])`, Flags{}, `(?:[^a-c\dA-C])`},
		{`(?i:\x61\u0062)`, Flags{}, `(?:[aA][bB])`},
		{`(?i:a)`, i, `(?:a)`},
		{`(?s:.).(?-s:.)`, Flags{}, `(?:[^]).(?:.)`},
		{`(?-sm:^.$)`, s, `(?:(?<![^])[^\n\r\u2028\u2029](?![^]))`},
		{`(?<y>a)|(?<y>b)\k<y>`, Flags{}, `(?<y>a)|(?<y>b)(?:(?:\1)(?:\2))`},
		{`[a-z--[aeiou]]`, v, `(?:(?![aeiou])[a-z])`},
		{`[\w&&\q{a|bc}]`, v, `(?:(?=[a])[\w])`},
		{`[^[a][b]]`, v, `[^ab]`},
		{`[x\q{ab|cde|}]`, v, `(?:[c][d][e]|[a][b]|[x]|)`},
		{`(?-i:a)`, i, ""},              // cannot be expressed
		{`(?i:(a)\1)`, Flags{}, ""},     // cannot be expressed
		{`(?ii:a)`, Flags{}, ""},        // repeated flag
		{`(?-:a)`, Flags{}, ""},         // no flag
		{`(?i:a`, Flags{}, ""},          // unclosed group
		{`(?<y>a)(?<y>b)`, Flags{}, ""}, // both groups can match at once
		{`(?<y>a(?<y>b))`, Flags{}, ""},
		{`[(]`, v, ""},
		{`[a&&&b]`, v, ""},
		{`[^\q{ab}]`, v, ""},
		{`[a-z--b&&c]`, v, ""},
		{strings.Repeat(`(?i:`, 1000) + strings.Repeat(`)`, 1000), Flags{}, ""},
		{`(?i:` + strings.Repeat(`[\0-\uffff]`, 1000) + `)`, Flags{}, ""},
	} {
		got, err := Translate([]byte(tc.text), tc.flags)
		if string(got) != tc.want || (err != nil) != (tc.want == "") || (err != nil && !errors.Is(err, ErrPattern)) {
			t.Errorf("%.60s %+v: %.60q, %v, want %q", tc.text, tc.flags, got, err, tc.want)
		}
	}
}

// A translation cannot yield the processor, and its memory does not count against the script. Patterns that would take seconds are
// therefore refused, and long character lists take linear work.
func TestWork(t *testing.T) {
	sets := Flags{Sets: true}
	var groups, texts strings.Builder
	for i := range 20_000 {
		fmt.Fprintf(&groups, "(?<a%d>)", i)
		fmt.Fprintf(&texts, "%05d|", i)
	}
	for name, tc := range map[string]struct {
		text   string
		flags  Flags
		refuse bool
	}{
		"a long text":        {"(?i:" + strings.Repeat("a", maxText) + ")", Flags{}, true},
		"many groups":        {groups.String(), Flags{}, true},
		"many ranges":        {"(?i:[" + strings.Repeat(`\0-\uffff`, 20_000) + "])", Flags{}, true},
		"many short ranges":  {"(?i:[" + strings.Repeat(`a-~`, 300_000) + "])", Flags{}, true},
		"ranges in a set":    {"(?i:[" + strings.Repeat(`\0-\uffff`, 20_000) + "])", sets, true},
		"many differences":   {"[a" + strings.Repeat("--b", 100_000) + "]", sets, true},
		"nested complements": {strings.Repeat("[^", maxDepth-10) + strings.Repeat("a", 200_000) + "--b" + strings.Repeat("]", maxDepth-10), sets, true},
		"many characters":    {"[" + strings.Repeat("a", 200_000) + "]", sets, false},
		"many texts":         {`[\q{` + texts.String() + `}]`, sets, false},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Translate([]byte(tc.text), tc.flags)
		runtime.ReadMemStats(&after)
		if n := after.TotalAlloc - before.TotalAlloc; errors.Is(err, ErrPattern) != tc.refuse || n > 200<<20 {
			t.Errorf("%s: %v, with %d MiB of memory; want a refusal: %t, and at most 200 MiB", name, err, n>>20, tc.refuse)
		}
	}
}

// Translate terminates on any input, bounds its output, and returns only ASCII if it changes the pattern.
func FuzzTranslate(f *testing.F) {
	for _, text := range []string{`(?i:é\k<a>[a-\u{10FFFF}\q{`, `(?<\ud835\udcd1>a)|(?<\u{1d4d1}>b)`, `[[\p{L}--[a]]&&\q{x|yz}]`, "(?i:\xed\xa0\x80\\", `(?i:[\c]\c)`,
		`[[\p{éL}--[a]]&&\q{x|yz}]`} {
		f.Add([]byte(text), byte(0))
		f.Add([]byte(text), byte(255))
	}
	f.Fuzz(func(t *testing.T, text []byte, b byte) {
		out, err := Translate(text, Flags{b&1 != 0, b&2 != 0, b&4 != 0, b&8 != 0, b&16 != 0})
		if len(out) > max(maxText, len(text)) {
			t.Errorf("the output has %d bytes for %d of input, which exceeds maxText", len(out), len(text))
		}
		if err == nil && len(out) > 0 && &out[0] != &text[0] {
			for _, c := range out {
				if c >= utf8.RuneSelf {
					t.Fatalf("Translate(%q) = %q, want only ASCII", text, out)
				}
			}
		}
	})
}
