//go:build linux

package guest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// withFields returns the environment that a program gets from a secret named "env", given the values of --secret-env-unsafe.
func withFields(t *testing.T, fields map[string]string, flags ...string) ([]string, error) {
	t.Helper()
	raw, err := json.Marshal(fields)
	if err != nil {
		t.Fatal(err)
	}
	f := &runFlags{secretVariables: flags}
	f.sandbox = new(Sandbox)
	o, err := f.parse()
	if err != nil {
		return nil, err
	}
	d := &delivery{env: []string{"MODE=production"}}
	read := map[string]*client.Secret{"env": {SecretInfo: api.SecretInfo{Name: "env", Format: api.SecretFields}, Value: raw}}
	err = d.setSecrets(o.secretVariables, read, func(string) {})
	return d.env, err
}

// Only the listed fields become variables, so a writer of the secret cannot inject one such as LD_PRELOAD.
func TestWritersDoNotChooseCode(t *testing.T) {
	fields := map[string]string{"DB_USER": "a=b\nc", "spring.datasource.url": "", "LD_PRELOAD": "x", "UWSGI_EXEC_ASAP": "x", "MODE": "debug"}
	env, err := withFields(t, fields, "env,fields=DB_USER,spring.datasource.url")
	if want := []string{"MODE=production", "DB_USER=a=b\nc", "spring.datasource.url="}; err != nil || !slices.Equal(env, want) {
		t.Errorf("%q, want %q: %v", env, want, err)
	}
}

func TestBadVariables(t *testing.T) {
	for flag, text := range map[string]string{
		"env":              "name the variables",
		"env,field=A":      "name the variables",
		"env=B,fields=A":   "name the variables",
		"env,fields=":      "not a valid variable name",
		"env,fields=A,":    "not a valid variable name",
		"env,fields=A,B=1": "not a valid variable name",
		"env,fields=A,A":   "A is used twice",
		"env,fields=A,B":   "has no field B",
		"env,fields=NUL":   "has a NUL byte",
	} {
		_, err := withFields(t, map[string]string{"A": "MARKER", "NUL": "MARKER\x00"}, flag)
		if err == nil || !strings.Contains(err.Error(), text) || strings.Contains(err.Error(), "MARKER") {
			t.Errorf("%s: %v, want %q", flag, err, text)
		}
	}
}
