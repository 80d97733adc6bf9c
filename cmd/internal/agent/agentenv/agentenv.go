// Package agentenv sets the environment variables with which a program finds its agent.
package agentenv

import (
	"cmp"
	"net/url"
	"strings"
)

// The agent's own variables, and those that Vault's clients read.
const (
	Address      = "CLAVIGER_AGENT"
	Token        = "CLAVIGER_AGENT_TOKEN"
	VaultAddress = "VAULT_ADDR"
	VaultToken   = "VAULT_TOKEN"
)

// Variables returns the variables to set for a program. The address is a URL, and getenv reads the program's other variables.
// If those name another Vault, the program keeps it, so that it does not send the agent's token there.
func Variables(address, token string, getenv func(string) string) map[string]string {
	variables := map[string]string{Address: address, Token: token}
	if !hasOwnVault(getenv, address) {
		variables[VaultAddress] = address
		variables[VaultToken] = token
	}

	// Python and curl send even requests for loopback to a configured proxy, which would then see the token and all plaintext.
	// A start script may configure one later.
	exempt := cmp.Or(getenv("no_proxy"), getenv("NO_PROXY"))
	agent, err := url.Parse(address)
	if exempt == "*" || err != nil || agent.Hostname() == "" {
		return variables
	}
	if exempt != "" {
		exempt += ","
	}
	exempt += agent.Hostname()
	variables["no_proxy"] = exempt
	variables["NO_PROXY"] = exempt
	return variables
}

// hasOwnVault reports whether a program's variables lead to a Vault other than the agent.
func hasOwnVault(getenv func(string) string, agent string) bool {
	namesAgent := false
	for _, name := range []string{VaultAddress, "VAULT_AGENT_ADDR", "BAO_ADDR", "BAO_AGENT_ADDR"} {
		switch strings.Replace(strings.TrimSuffix(getenv(name), "/"), "//localhost:", "//127.0.0.1:", 1) {
		case "":
		case agent:
			namesAgent = true
		default:
			return true
		}
	}
	hasToken := getenv(VaultToken) != "" || getenv("BAO_TOKEN") != ""
	return !namesAgent && hasToken // the address is then in a file of the program
}
