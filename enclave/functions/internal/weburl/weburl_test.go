package weburl

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/attest/vectortest"
)

// vector is a case of the web-platform-tests.
type vector struct {
	Input                                                                                    string
	Base                                                                                     *string
	Failure                                                                                  bool
	Href, Origin, Protocol, Username, Password, Host, Hostname, Port, Pathname, Search, Hash string
}

func parseWithBase(input string, base *string) (*URL, error) {
	if base == nil {
		return Parse(input, nil)
	}
	b, err := Parse(*base, nil)
	if err != nil {
		return nil, err
	}
	return Parse(input, b)
}

func listParts(u *URL) [11]string {
	return [11]string{u.String(), u.Origin(), u.Protocol(), u.Username(), u.Password(), u.Host(), u.Hostname(), u.Port(), u.Pathname(), u.Search(), u.Hash()}
}

func TestVectors(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile(filepath.Join(vectortest.Dir(t), "url.json"))
	if err != nil {
		t.Fatal(err)
	}
	var cases []vector
	if err := json.Unmarshal(raw, &cases); err != nil {
		t.Fatal(err)
	}
	passed := 0
	for _, c := range cases {
		u, err := parseWithBase(c.Input, c.Base)
		if err == nil && c.Origin == "" { // the origin is optional in a vector
			c.Origin = listParts(u)[1]
		}
		want := [11]string{c.Href, c.Origin, c.Protocol, c.Username, c.Password, c.Host, c.Hostname, c.Port, c.Pathname, c.Search, c.Hash}
		switch {
		case (err != nil) != c.Failure:
			t.Errorf("%q in %v: %v, %v; want a failure: %t", c.Input, c.Base, u, err, c.Failure)
		case err == nil && listParts(u) != want:
			t.Errorf("%q:\n got %q\nwant %q", c.Input, listParts(u), want)
		default:
			passed++
		}
	}
	t.Logf("%d of %d cases passed", passed, len(cases))
	if passed == 0 || passed != len(cases) {
		t.Errorf("%d of %d cases passed", passed, len(cases))
	}
}

// A user name and a password survive parsing and serialization, together or alone.
func TestCredentials(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"https://u@h.example/", "https://:p@h.example/", "https://u:p@h.example/", "https://h.example/"} {
		if u, err := Parse(text, nil); err != nil || u.String() != text {
			t.Errorf("%s is written as %v, %v; want it unchanged", text, u, err)
		}
	}
}

// A scheme must begin with an ASCII letter. The cases lie at the edges of that range.
func TestSchemes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{"a:b": "a:", "z:b": "z:", "A:b": "a:", "Z:b": "z:", "z9+-.:b": "z9+-.:", "9a:b": "", "[:b": "", "`:b": "", "{:b": ""} {
		u, err := Parse(text, nil)
		if (err == nil) != (want != "") || (err == nil && u.Protocol() != want) {
			t.Errorf("Parse(%s) = %v, %v; want the protocol %q", text, u, err, want)
		}
	}
}

// TestSet changes one part of a URL, as scripts do.
func TestSet(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		part        Part
		value, want string
	}{
		{Host, "b.example:81", "https://u:p@b.example:81/d?q#h"}, {Host, "b.example", "https://u:p@b.example:80/d?q#h"},
		{Hostname, "b.example", "https://u:p@b.example:80/d?q#h"}, {Hostname, "b.example:81", "https://u:p@a.example:80/d?q#h"},
		{Port, "443", "https://u:p@a.example/d?q#h"}, {Port, "x", "https://u:p@a.example:80/d?q#h"}, {Port, "", "https://u:p@a.example/d?q#h"},
		{Username, "", "https://:p@a.example:80/d?q#h"}, {Password, "", "https://u@a.example:80/d?q#h"},
		{Protocol, "http", "http://u:p@a.example/d?q#h"}, {Protocol, "data", "https://u:p@a.example:80/d?q#h"},
		{Pathname, "x y", "https://u:p@a.example:80/x%20y?q#h"}, {Search, "?r", "https://u:p@a.example:80/d?r#h"}, {Search, "", "https://u:p@a.example:80/d#h"},
		{Hash, "#i", "https://u:p@a.example:80/d?q#i"}, {Hash, "", "https://u:p@a.example:80/d?q"},
	} {
		u, err := Parse("https://u:p@a.example:80/d?q#h", nil)
		if err != nil {
			t.Fatal(err)
		}
		u.Set(tc.part, tc.value)
		if u.String() != tc.want {
			t.Errorf("%v becomes %q: %s, want %s", tc.part, tc.value, u, tc.want)
		}
	}
}

// The scheme can be changed to file only if the URL has neither credentials nor a port.
func TestFileHasNoUser(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"https://a.example/d": "file://a.example/d", "https://u@a.example/d": "https://u@a.example/d", "https://:p@a.example/d": "https://:p@a.example/d",
		"https://a.example:80/d": "https://a.example:80/d", "file://a.example/d": "file://a.example/d",
	} {
		u, err := Parse(text, nil)
		if err != nil {
			t.Fatal(err)
		}
		u.Set(Protocol, "file")
		if u.String() != want {
			t.Errorf("%s becomes %s, want %s", text, u, want)
		}
	}
}

// The host can be emptied only if the URL has no special scheme, no credentials and no port.
func TestSettingAnEmptyHost(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"a://h/d": "a:///d", "a://u@h/d": "a://u@h/d", "a://:p@h/d": "a://:p@h/d", "a://h:1/d": "a://h:1/d", "https://h/d": "https://h/d",
	} {
		u, err := Parse(text, nil)
		if err != nil {
			t.Fatal(err)
		}
		u.Set(Hostname, "")
		if u.String() != want {
			t.Errorf("%s becomes %s, want %s", text, u, want)
		}
	}
}
