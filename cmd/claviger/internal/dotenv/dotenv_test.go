package dotenv

import (
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"
)

func TestValues(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"A=b": "b", "A=": "", "A= # none": "", `A=""`: "", " export\tA = b c  \n": "b c", "A=b # c": "b", "A=b#c": "b#c", "A=#b": "#b",
		"A=b==": "b==", "A=$HOME ${B}": "$HOME ${B}", `A=C:\new`: `C:\new`, `A=it's "so"`: `it's "so"`, "A\u00a0=\u00a0b": "b",
		`A=' b #\n$C\' # d`: ` b #\n$C\`, "A=`'\"`": `'"`, `A="\n\r\t\\n\"\$\d$B"`: "\n\r\t\\n\"$\\d$B",
		"A=\"b\r\n# c\r\n\"\r\n": "b\n# c\n", "```\nA=b\n```": "b", "# c\rA=b\r": "b",
		`A='it\'s'`: "it's", `A='\'a\\b\'' # c`: `'a\b'`, "A='it\\'s\nso'": "it's\nso",
		`A='C:\data\' # Ada's disk`: `C:\data\`, `A='C:\data\' # not 'D:'`: `C:\data\`,
		"A=b\u00a0# c": "b", "A=b\u202f# c": "b", "A=\u3000b\u2009": "b", "A='b'\u2003# c": "b", "A=b\u00a0c": "b\u00a0c",
	} {
		if got, err := Parse([]byte(text)); err != nil || len(got) != 1 || got[0].Name != "A" || got[0].Value != want {
			t.Errorf("Parse(%q) = %+v, %v; want only A with the value %q", text, got, err, want)
		}
	}
}

func TestNotesNameWhatOtherToolsReadOtherwise(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"A=x${B}": "expand", "A='${B}'": "expand", `A="x/$B"`: "expand", "A=$(date)": "expand", "A='$B'": "", `A="\$B"`: "", "A=5$": "",
		"A=b#c": "#", "A='b#c'": "", "A=b # $c": "", `A='\\host'`: "backslash", `A="it\'s"`: "backslash", `A="C:\\app\n"`: "", `A='it\'s'`: "",
		"A=b\u200b": "invisible",
	} {
		got, err := Parse([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if notes := strings.Join(got[0].Notes, "\n"); !strings.Contains(notes, want) || (want == "" && notes != "") {
			t.Errorf("notes for %s = %q, want %q", text, notes, want)
		}
	}
}

func TestAFileIsTheSameHoweverItWasSaved(t *testing.T) {
	t.Parallel()
	const text = "# keys\nexport=1\n\nPEM='a\nb'\nexported.x-y=東京😀\n"
	want := []Entry{{"export", "1", 2, nil}, {"PEM", "a\nb", 4, nil}, {"exported.x-y", "東京😀", 6, nil}}
	windows := "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n")
	wide, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(windows)))
	for _, raw := range []string{text, windows, string(wide), strings.Replace(text, "PEM", "\ufeffPEM", 1)} {
		if got, err := Parse([]byte(raw)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("Parse(%q) = %+v, %v; want %+v", raw, got, err, want)
		}
	}
}

func TestErrorsNameTheLineAndQuoteNothing(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"A=1\nhunter2":                       "line 2: expected NAME=value",
		"A: hunter2":                         "line 1: expected NAME=value",
		"hunter2+/==":                        "line 1: a name begins",
		"=hunter2":                           "line 1: a name begins",
		"A='1\n2'\nB=\"hunter2\\\"":          "line 3: the value has no closing quote",
		"A=\"hunter2\nB=\"hunter2\"":         "line 1: text follows",
		`A='hunter2\' #s'`:                   "line 1: \\' may be an apostrophe",
		"A=“hunter2”":                        "line 1: the value begins with a typographic quote",
		"hunter2=\n\nexport hunter2=hunter2": "line 3: line 1 sets the same name",
		"A=hunter2\xfc":                      "save it as UTF-8",
		"A=hunter2\x00":                      "not text",
		strings.Repeat("#", MaxSize+1):       "larger than 4 MiB",
	} {
		got, err := Parse([]byte(text))
		if got != nil || err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Parse(%.40q) = %+v, %v; want an error with %q that quotes no value", text, got, err, want)
		}
	}
}

// FuzzParse writes the variables of an accepted file again, and expects the same ones.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"A=b # c\nexport B='1\n2'", "A=\"\\\"\\n\"\r\n", "\xff\xfeA\x00=\x00", "A=`b", "A=\"\\"} {
		f.Add([]byte(seed))
	}
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\r", `\r`)
	f.Fuzz(func(t *testing.T, raw []byte) {
		entries, err := Parse(raw)
		if err != nil {
			return
		}
		var text []byte
		for _, e := range entries {
			text = fmt.Appendf(text, "%s=\"%s\"\n", e.Name, quote.Replace(e.Value))
		}
		again, err := Parse(text)
		if err != nil || !slices.EqualFunc(entries, again, func(a, b Entry) bool { return a.Name == b.Name && a.Value == b.Value }) {
			t.Errorf("%+v became %+v, %v", entries, again, err)
		}
	})
}
