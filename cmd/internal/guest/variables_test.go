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

// withFields gives a program the secret "env" by the values of --secret-env-unsafe.
func withFields(t *testing.T, fields map[string]string, flags ...string) ([]string, error) {
	t.Helper()
	raw, err := json.Marshal(fields)
	if err != nil {
		t.Fatal(err)
	}
	variables, err := parseSecrets("--secret-env-unsafe", flags, true)
	if err != nil {
		t.Fatal(err)
	}
	d := &delivery{env: []string{"MODE=production"}}
	read := map[string]*client.Secret{"env": {SecretInfo: api.SecretInfo{Name: "env", Format: api.SecretFields}, Value: raw}}
	err = d.setSecrets(variables, read, func(string) {})
	return d.env, err
}

func TestWritersDoNotChooseCode(t *testing.T) {
	for _, name := range []string{"LD_PRELOAD", "PATH", "BASH_ENV", "PYTHONPATH", "NODE_OPTIONS", "JAVA_TOOL_OPTIONS", "https_proxy", "CLAVIGER_KEYS", "MODE"} {
		_, err := withFields(t, map[string]string{name: "MARKER"}, "env")
		if err == nil || !strings.Contains(err.Error(), "field "+name+" of the secret env") || strings.Contains(err.Error(), "MARKER") {
			t.Errorf("%s: %v", name, err)
		}
		env, err := withFields(t, map[string]string{name: "x"}, "env", "env="+name+",field="+name)
		if err != nil || !slices.Contains(env, name+"=x") {
			t.Errorf("%s, named by the command: %q, %v", name, env, err)
		}
	}
}

func TestFieldsAsVariables(t *testing.T) {
	for _, name := range []string{"DATABASE_URL", "NODE_ENV", "PYTHONUNBUFFERED", "UPLOAD_PATH", "GITHUB_TOKEN", "GOOGLE_API_KEY", "CORS_ORIGIN", "spring.datasource.url"} {
		if env, err := withFields(t, map[string]string{name: "a=b\nc"}, "env"); err != nil || !slices.Contains(env, name+"=a=b\nc") {
			t.Errorf("%s: %q, %v", name, env, err)
		}
	}
	for _, fields := range []map[string]string{{"LD_PRELOAD=MARKER": ""}, {"": "MARKER"}, {"BASH_FUNC_x%%": "MARKER"}, {"KEY": "MARKER\x00"}} {
		if _, err := withFields(t, fields, "env"); err == nil || strings.Contains(err.Error(), "MARKER") {
			t.Errorf("%q: %v", fields, err)
		}
	}
}
