package agentenv

import "testing"

func TestAgentIsExemptFromProxies(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		env  map[string]string
		want string
	}{
		{map[string]string{"no_proxy": "a"}, "a,127.0.0.1"},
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

func TestProgramKeepsItsOwnVault(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		env       map[string]string
		wantToken string
	}{
		{nil, "token"},
		{map[string]string{VaultAddress: "http://127.0.0.1:8200", VaultToken: "old"}, "token"},
		{map[string]string{VaultAddress: "http://localhost:8200/"}, "token"},
		{map[string]string{VaultAddress: "http://localhost:8300"}, ""},
		{map[string]string{VaultAddress: "https://vault.example"}, ""},
		{map[string]string{"VAULT_AGENT_ADDR": "http://127.0.0.1:8100"}, ""},
		{map[string]string{"VAULT_AGENT_ADDR": "http://127.0.0.1:8200", VaultAddress: "https://vault.example"}, ""},
		{map[string]string{"BAO_ADDR": "https://vault.example"}, ""},
		{map[string]string{"BAO_AGENT_ADDR": "http://127.0.0.1:8100"}, ""},
		{map[string]string{VaultToken: "own"}, ""},
		{map[string]string{"BAO_TOKEN": "own"}, ""},
	} {
		got := Variables("http://127.0.0.1:8200", "token", func(name string) string { return c.env[name] })
		_, setsAddress := got[VaultAddress]
		if got[VaultToken] != c.wantToken || setsAddress != (c.wantToken != "") || got[Token] != "token" {
			t.Errorf("with %v, the variables are %v", c.env, got)
		}
	}
}
