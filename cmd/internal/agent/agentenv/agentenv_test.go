package agentenv

import "testing"

func TestAgentIsExemptFromProxies(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		env  map[string]string
		want string
	}{
		{map[string]string{"no_proxy": "a"}, ""},
		{map[string]string{"http_proxy": "p"}, "127.0.0.1"},
		{map[string]string{"ALL_PROXY": "p", "NO_PROXY": "a,b"}, "a,b,127.0.0.1"},
		{map[string]string{"http_proxy": "p", "no_proxy": "*"}, ""},
	} {
		got := Variables("http://127.0.0.1:8200", "token", func(name string) string { return c.env[name] })
		if got["no_proxy"] != c.want || got["NO_PROXY"] != c.want {
			t.Errorf("with %v, the variables are %v; want the exemptions %q", c.env, got, c.want)
		}
	}
}
