package main

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// otherVerifiers has everything that looks like a verifier and is not in the table of TestVerifiersRefuseTheBadCases. It names the test
// that gives it the bad cases, or says why it has none. The name of a Go package stands for all its functions.
var otherVerifiers = map[string]string{
	"claviger log watch":   "TestLogWatchRefusesAShrunkLog",
	"claviger attest jwks": "attest.txtar: it refuses a weak constraint, and judges no evidence",

	"kds/httpapi /v1/attest":                    "the row kds/client.Client.Attest",
	"kds.Service.Attest":                        "the row kds/client.Client.Attest",
	"cmd/claviger/internal/adminapi /v1/attest": "its checkAttestation: it requires a constraint and report data, and calls Client.Attest",
	"cmd/internal/agent/sealapi /token":         "it obtains the agent's own token through Client.Attest",
	"enclave/webhost /attestation":              "it serves evidence",
	"typescript verifyAttestation":              "TestTypeScriptClientPolicies",
	"typescript verifyQuote":                    "TestTypeScriptClientPolicies",

	"attest/ear":             "Verify checks only a token's signature, times and nonce; the verdict is Result.Affirms, see kds.TestTokens",
	"attest.Verifier.Verify": "it returns claims, which package policy or verdict judges",
	"kds.Service.Verify":     "it returns claims, which a key release judges",

	"claviger bench verify": "it measures speed",
	"claviger audit verify": "it checks signatures of the cluster, and no evidence",
	"claviger log verify":   "it checks signatures of the cluster, and no evidence",
	"kds/api":               "it checks signatures of the cluster and its operators, and no evidence",
	"kds/govern":            "it checks signatures of approvers",
	"claviger backup check": "it checks stored data",
	"claviger store check":  "it checks stored data",
	"claviger guest check":  "it checks a configuration",
	"kds/node":              "it admits nodes by the node policy, see TestOverdueFirmwareGetsNoRoots",

	"attest.Verifier.VerifyChain":      "a step of attest.Verifier.Verify",
	"attest.Verifier.VerifyCollateral": "a step of attest.Verifier.Verify",
	"attest.Verifier.VerifyPlatform":   "a step of attest.Verifier.Verify",
	"attest/nitro":                     "a step of attest.Verifier.Verify",
	"attest/pck":                       "a step of attest.Verifier.Verify",
	"attest/snp":                       "a step of attest.Verifier.Verify",
	"attest/tcb":                       "a step of attest.Verifier.Verify",
}

var (
	verifierCommand    = regexp.MustCompile(`\b(verify|check|watch|attest)\b`)
	verifierFunction   = regexp.MustCompile(`(?m)^func (?:\(\w+ \*?([A-Z]\w*)\) )?(Verify\w*|Appraise\w*|Attest)\(`)
	verifierRoute      = regexp.MustCompile(`"(/[^"]*(?:attest|verif|token)[^"]*)": *\{`)
	verifierTypeScript = regexp.MustCompile(`\bverify[A-Z]\w*`)
)

// A new command, route, or exported function of Go or TypeScript that is named like a verifier needs a row in one of the two tables.
func TestEveryVerifierIsListed(t *testing.T) {
	t.Parallel()
	unused := map[string]bool{}
	for name := range otherVerifiers {
		unused[name] = true
	}
	for _, v := range verifiers {
		unused[v.name] = true
	}
	found := append(verifierCommands(newRootCommand(&cli.Streams{})), verifiersInSource(t)...)
	for _, name := range found {
		pkg, _, _ := strings.Cut(name, ".")
		if _, listed := unused[name]; listed {
			unused[name] = false
		} else if _, listed := unused[pkg]; listed {
			unused[pkg] = false
		} else {
			t.Errorf("%s is named like a verifier: add it to verifiers, or with a reason to otherVerifiers", name)
		}
	}
	for name, isUnused := range unused {
		if isUnused {
			t.Errorf("%s is listed, but does not exist", name)
		}
	}
}

func verifierCommands(cmd *cobra.Command) (names []string) {
	if verifierCommand.MatchString(cmd.CommandPath()) {
		names = append(names, cmd.CommandPath())
	}
	for _, sub := range cmd.Commands() {
		names = append(names, verifierCommands(sub)...)
	}
	return names
}

func verifiersInSource(t *testing.T) (names []string) {
	root := os.DirFS("../..")
	private := regexp.MustCompile(`(^|/)(internal|cmd|examples)/|_test\.go$`)
	err := fs.WalkDir(root, ".", func(file string, entry fs.DirEntry, err error) error {
		matches := func(pattern *regexp.Regexp) [][]string {
			return pattern.FindAllStringSubmatch(string(succeeds(fs.ReadFile(root, file))(t)), -1)
		}
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "node_modules", "testdata", "integration"}, entry.Name()):
			return fs.SkipDir
		case entry.Name() == "openapi.json":
			for _, m := range matches(verifierRoute) {
				names = append(names, path.Dir(file)+" "+m[1])
			}
		case file == "clients/typescript/src/index.ts":
			for _, m := range matches(verifierTypeScript) {
				names = append(names, "typescript "+m[0])
			}
		case path.Ext(file) == ".go" && !private.MatchString(file):
			for _, m := range matches(verifierFunction) {
				names = append(names, path.Dir(file)+"."+strings.TrimPrefix(m[1]+"."+m[2], "."))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}
