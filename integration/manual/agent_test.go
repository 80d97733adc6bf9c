package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	agentGuide   = "docs/tutorials/existing-service.md"
	agentExample = "examples/existing-service/shop.py"
	agentAddress = "127.0.0.1:8200" // in the guide; tests take a free one
	debianPython = "/usr/bin/python3"
)

// needVaultClients skips a test without hvac, or without one of the programs.
func needVaultClients(t *testing.T, programs ...string) {
	t.Helper()
	if err := exec.Command(debianPython, "-c", "import hvac").Run(); err != nil {
		t.Skip("SKIPPED: python3-hvac is not installed")
	}
	for _, program := range append(programs, "ssh-keygen", "curl") {
		if _, err := exec.LookPath(program); err != nil && (program == "vault" || program == "sops") {
			t.Skipf("SKIPPED: %s comes from conda-forge, and micromamba has not installed it", program)
		} else if err != nil {
			t.Skipf("SKIPPED: %s is not installed", program)
		}
	}
}

// agentSetup reaches the state at the end of the tutorial, but with an approver whose policy the scripts can change.
const agentSetup = `ssh-keygen -q -t ed25519 -N '' -C alice -f alice
claviger cluster team acme --member alice.pub --key claviger-dev/dev-operator.key
claviger sim quote --kind tdx --machine m1 --image shop --out shop.bin
claviger policy new acme/shop --approver alice.pub --from-quote shop.bin >policy.yaml
claviger policy propose policy.yaml --key alice
POLICY=$(claviger policy show acme/shop --constraint)
printf 'DB_USER=shop\nDB_PASSWORD=hunter2\n' >.env
claviger secret put acme/shop/db --env-file .env --key alice
claviger agent --machine m1 --image shop --policy "$POLICY" --vault 127.0.0.1:8200 --vault-token-file vault-token &
until [ -e vault-token ]; do kill -0 $!; sleep 0.1; done
CREDENTIALS_DIRECTORY=. python3 shop.py
`

// runAfterAgentSetup starts 'claviger dev' in a folder with the example, runs agentSetup and then the given script, and returns the output.
func runAfterAgentSetup(t *testing.T, more string) string {
	t.Helper()
	page := repo.ReadFile(t, "docs/how-to/from-vault.md")
	dir := t.TempDir()
	free := harness.Address(t)
	for name, text := range map[string]string{"shop.py": repo.ReadFile(t, agentExample), "seal.hcl": markdowntest.First(t, page, "hcl")} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(text, agentAddress, free)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	start := `trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
python3() { ` + debianPython + ` "$@"; }
SERVER=` + harness.Address(t) + `
start_dev() {
  : >dev.log
  claviger dev --public 127.0.0.1:0 --functions ` + harness.Address(t) + ` "$@" >dev.log 2>&1 &
  DEV=$!
  until grep -q 'Interrupt to stop' dev.log; do kill -0 $DEV; sleep 0.1; done
}
start_dev
`
	return shelltest.Run(t, dir, strings.ReplaceAll(start+agentSetup+more, agentAddress, free))
}

// The tutorial claims that a service needs only two changed lines to migrate from Vault. This test reverts that diff in the example, and
// checks that the result works with a real Vault.
func TestExistingServiceWorksWithVaultBeforeMigration(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	needVaultClients(t, "vault")
	lines := map[string]string{}
	for line := range strings.Lines(markdowntest.First(t, repo.ReadFile(t, agentGuide), "diff")) {
		lines[line[:1]] += line[1:]
	}
	moved := repo.ReadFile(t, agentExample)
	dir := t.TempDir()
	free := harness.Address(t)
	if strings.Count(lines["+"], "\n") != 2 || !strings.Contains(moved, lines["+"]) {
		t.Fatalf("want the tutorial's diff to add two lines that the example has, got:\n%s", lines["+"])
	}
	before := strings.Replace(moved, lines["+"], strings.Replace(lines["-"], "https://vault.acme.example:8200", "http://"+free, 1), 1)
	if err := os.WriteFile(filepath.Join(dir, "shop.py"), []byte(before), 0o600); err != nil {
		t.Fatal(err)
	}
	out := shelltest.Run(t, dir, `export HOME=$PWD VAULT_ADDR=http://`+free+` VAULT_TOKEN=root
vault server -dev -dev-root-token-id root -dev-listen-address `+free+` >vault.log 2>&1 &
trap 'kill $!; wait' EXIT
until vault kv put secret/db DB_USER=shop; do kill -0 $!; sleep 0.1; done
vault secrets enable transit
`+debianPython+" shop.py\n")
	if !strings.Contains(out, "card: 4111 1111 1111 1111\n") {
		t.Errorf("want the example to print the decrypted card number, got:\n%s", out)
	}
}

// TestAgent runs the scripts in testdata/agent, which test the agent with real Vault clients and a real Vault server. The map lists the
// programs that each script needs. With -v the test prints the checks that have passed.
func TestAgent(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	scripts := map[string][]string{
		"clients": {"vault", "sops"}, "node": {"node"}, "seal": {"vault"}, "signing": {"vault", "openssl"}, "stranger": nil, "doors": {"openssl"},
	}
	for name, programs := range scripts {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			needVaultClients(t, programs...)
			if name == "node" && exec.Command("node", "-e", "require('node-vault')").Run() != nil {
				t.Skip("SKIPPED: node-vault is not installed in NODE_PATH")
			}
			script := repo.ReadFile(t, "integration/manual/testdata/agent/"+name+".sh")
			out := runAfterAgentSetup(t, repo.ReadFile(t, "integration/manual/testdata/agent/lib.sh")+script+"echo 'PASSED: all'\n")
			if !strings.Contains(out, "PASSED: all") {
				t.Fatalf("%s.sh ended before its last check:\n%s", name, out)
			}
			t.Log("\n" + strings.Join(regexp.MustCompile(`(?m)^PASSED: .*`).FindAllString(out, -1), "\n"))
		})
	}
}
