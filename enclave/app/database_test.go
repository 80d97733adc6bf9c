package app

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist/persisttest"
)

func TestStoreSetting(t *testing.T) {
	t.Parallel()
	for url, want := range map[string]string{
		"": "", "postgres://app@db.example/app?sslmode=verify-full": "", "'postgresql://app@db.example/app'\r": "",
		"app:s3cret@db.example": "use the form postgres://", "postgres://app:s3cret@db.example:port/app": "CLAVIGER_STORE: ",
		"postgres://app@db.example/app?password=s3cret&sslmode=all": "CLAVIGER_STORE: ",
	} {
		c := Config{Getenv: func(string) string { return url }}
		c.applyDefaults()
		err := c.checkDatabaseURL()
		switch {
		case want == "":
			if err != nil {
				t.Errorf("check %q: %v, want no error", url, err)
			}
		case !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want):
			t.Errorf("check %q: %v, want ErrConfig with %q", url, err, want)
		case strings.Contains(err.Error(), "s3cret"):
			t.Errorf("check %q: the error reveals the password: %v", url, err)
		}
	}
	c := Config{Table: new(persisttest.Table), Getenv: func(string) string { return "postgres://app@db.example/app" }}
	if err := c.checkDatabaseURL(); !errors.Is(err, ErrConfig) {
		t.Errorf("two databases: %v", err)
	}
}
