package redact

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestNoSpellingShowsThePassword(t *testing.T) {
	t.Parallel()
	for _, form := range []string{
		"postgres://shop:%s@db:5432/shop", "https://shop:%s@db", "shop:%s@db:5432", "https:/shop:%s@db", " https://shop:%s@[::1]:1/a?b=c",
		"postgres://db/shop?password=%s&sslmode=require", "postgres://shop@db:1/shop?sslpassword=%s", "host=db password=%s user=shop", "host=db PASSWORD = '%s'",
	} {
		for _, inner := range []string{"", "@", "#", "/", "%", " ", "?", ":", `"`, `\`, "@x/", "/@", "?a=", "://", "\n", "&", "%40"} {
			for _, start := range []string{"Hidden", "4711"} {
				text := fmt.Sprintf(form, start+inner+"Secret")
				shown := []string{URL(text), Text(fmt.Sprintf("get %s: no %q", text, text), text)}
				if u, err := Parse(text); err != nil {
					shown = append(shown, err.Error())
				} else if u.Host != "" {
					shown = append(shown, u.Host+u.Path)
				}
				for _, s := range shown {
					if strings.Contains(s, start) || strings.Contains(s, "Secret") {
						t.Errorf("%q is shown as %q", text, s)
					}
				}
			}
		}
	}
}

func TestURL(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"https://kds.example:7100/v1":         "https://kds.example:7100/v1",
		"postgres://a:1,[::1]:2/shop":         "postgres://a:1,[::1]:2/shop",
		"https://cdn.example/@scope/name":     "https://cdn.example/@scope/name",
		"10.0.0.7:7401":                       "10.0.0.7:7401",
		"postgres://shop:a@b@db/shop?ssl=yes": "postgres://xxxxx@db/shop?xxxxx",
		"https://token@host":                  "https://xxxxx@host",
		"https://user:forgot-the-host":        "https://xxxxx",
	} {
		if got := URL(text); got != want {
			t.Errorf("URL(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestErrorKeepsItsCause(t *testing.T) {
	t.Parallel()
	err := Error(fmt.Errorf(`Get "https://u:Hidden@host/a": see https://role@host:1/b?n=1, or ask ann@example.com: %w`, io.EOF))
	if want := `Get "https://xxxxx@host/a": see https://role@host:1/b?n=1, or ask ann@example.com: EOF`; err.Error() != want || !errors.Is(err, io.EOF) {
		t.Errorf("got %q, want %q and the cause", err, want)
	}
}

func TestSignedQueriesAreHidden(t *testing.T) {
	for _, name := range []string{"sig", "X-Amz-Signature", "X-Goog-Credential", "api_key", "subscription-key"} {
		if got := Text("get https://h/f?v=1&" + name + "=s3cr3t failed"); got != "get https://h/f?xxxxx failed" {
			t.Errorf("a URL with the parameter %s is shown as %s, want its query hidden", name, got)
		}
	}
}
