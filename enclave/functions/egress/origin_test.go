package egress

import (
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
)

func TestParseList(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"https://api.example.org":             "https://api.example.org",
		"\ufeff https://api.example.org/\r\n": "https://api.example.org",
		"HTTPS://API.Example.ORG:443":         "https://api.example.org",
		"https://api.example.org:8443":        "https://api.example.org:8443",
		"http://127.0.0.1:8080":               "http://127.0.0.1:8080",
		"http://backend_1:80/":                "http://backend_1",
		"https://[2001:DB8:0::1]:443":         "https://[2001:db8::1]",
		"https://bücher.example":              "https://xn--bcher-kva.example",
		"https://BÜCHER.example":              "https://xn--bcher-kva.example",
		"https://r3---a.example":              "https://r3---a.example",
		"https://*.Example.org":               "https://*.example.org",
		"https://*.example.org:444":           "https://*.example.org:444",
	} {
		l, err := ParseList([]string{text})
		if err != nil || !slices.Equal(l.Strings(), []string{want}) {
			t.Errorf("%q: %q, %v; want %s", text, l.Strings(), err, want)
			continue
		}
		if again, err := ParseList(l.Strings()); err != nil || !reflect.DeepEqual(again, l) {
			t.Errorf("%q does not round-trip: %v, %v", text, again, err)
		}
	}
	for text, want := range map[string]string{
		"": "is empty", " \t": "is empty", "api.example.org": "write https://", "ftp://a.example": "scheme", "://a.example": "scheme",
		"https://a.example/v1": "more than an origin", "https://a.example?x": "more than an origin", "https://a.example#x": "more than an origin",
		"https://ada:pw@a.example": "user name", "https://a.example:0": "port", "https://a.example:65536": "port", "https://a.example:": "port",
		"https://a.example:x": "port", "https://": "invalid host name", "https:///a.example": "more than an origin", "https://a..example": "invalid host name", "https://a.example.": "invalid host name",
		"https://a b.example": "invalid host name", "https://a.example,https://b.example": "more than an origin", "https://%61.example": "invalid host name",
		"https://*": "wildcard", "https://*.org": "two labels", "https://*.127.0.0.1": "two labels", "https://a*.example.org": "wildcard", "https://*.*.example.org": "wildcard",
		"http://*.example.org": "list each name", "https://127.1": "invalid host name", "https://0x7f.0x1": "invalid host name", "https://2130706433": "invalid host name",
		"https://010.0.0.1": "invalid host name", "https://[127.0.0.1]": "brackets", "https://[::1": "brackets", "https://[fe80::1%eth0]": "brackets",
		"https://" + strings.Repeat("a", 64) + ".example": "invalid host name", "https://" + strings.Repeat("a.", 130) + "example": "invalid host name",
	} {
		if l, err := ParseList([]string{"https://good.example", text}); !errors.Is(err, allowlist.ErrList) || !strings.Contains(err.Error(), want) || l.Strings() != nil {
			t.Errorf("%q: %v, %v; want ErrList with %q", text, l, err, want)
		}
	}
	if _, err := ParseList(slices.Repeat([]string{"https://a.example"}, allowlist.MaxOrigins+1)); !errors.Is(err, allowlist.ErrList) {
		t.Errorf("too many entries: %v, want ErrList", err)
	}
}

func TestListFinds(t *testing.T) {
	t.Parallel()
	l, err := ParseList([]string{"https://a.example", "https://*.wild.example", "https://x.wild.example", "http://b.example:8080"})
	if err != nil {
		t.Fatal(err)
	}
	type found struct{ listed, named bool } // named: an entry without a wildcard matches
	for text, want := range map[string]found{
		"https://a.example": {true, true}, "https://b.wild.example": {true, false}, "https://c.b.wild.example": {true, false},
		"https://x.wild.example": {true, true}, "http://b.example:8080": {true, true},
		"http://a.example": {}, "https://a.example:444": {}, "https://wild.example": {}, "https://notwild.example": {}, "https://b.wild.example:444": {},
		"https://a.example.evil.example": {}, "http://b.example": {}, "http://b.wild.example": {}, "https://xa.example": {},
	} {
		_, to, err := parseURL(nil, text)
		if err != nil {
			t.Fatal(err)
		}
		if listed, named := allowlist.Find(l, to); (found{listed, named}) != want {
			t.Errorf("%s: listed %v, by name %v; want %v", text, listed, named, want)
		}
		if listed, _ := allowlist.Find(List{}, to); listed {
			t.Errorf("the zero List has %s", text)
		}
	}
}

// FuzzURL checks that for any URL or redirect target, the origin that is checked is the one that is requested.
func FuzzURL(f *testing.F) {
	for _, seed := range []string{"https://a.example/x?y#z", "//b.example", `\\b.example\x`, "/a%2Fb|c", "?q", "https://a.example@b.example/", "https:b", "http://[::1]:80/%", "ü"} {
		f.Add(seed)
	}
	base, from, err := parseURL(nil, "https://base.example/dir/file?q")
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, text string) {
		u, to, err := parseURL(base, text)
		if err != nil {
			return
		}
		again, same, err := parseURL(nil, u.String())
		if len(u.String()) <= MaxURL && (err != nil || same != to || again.String() != u.String()) {
			t.Errorf("%q resolves to %s, which parses again as %v, %v, want the same URL and origin", text, u, again, err)
		}
		if u.Host != to.Authority() || u.Scheme != to.Scheme {
			t.Errorf("%q requests %s, but the checked origin is %s", text, u, to)
		}
		if u.User != nil {
			t.Errorf("%q requests %s, want no user name", text, u)
		}
		if uri := u.RequestURI(); strings.ContainsAny(uri, " \r\n") || uri[0] != '/' {
			t.Errorf("%q has the request URI %q, want an absolute path without spaces or line breaks", text, uri)
		}
		if !strings.ContainsAny(text, `/\:`) && to != from {
			t.Errorf("the relative URL %q has the origin %s, want that of the base", text, to)
		}
	})
}
