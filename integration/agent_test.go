package integration

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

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

// blockOf returns the first block of a language in a page.
func blockOf(t *testing.T, page, language string) string {
	t.Helper()
	found := regexp.MustCompile("(?s)```" + language + "\n(.*?)```").FindStringSubmatch(page)
	if found == nil {
		t.Fatalf("the page has no block of %s", language)
	}
	return found[1]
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

// afterAgentGuide runs agentSetup in a folder with the example, and then a script.
func afterAgentGuide(t *testing.T, more string) string {
	t.Helper()
	page, dir, free := readPage(t, "docs/how-to/from-vault.md"), t.TempDir(), address(t)
	for name, text := range map[string]string{"shop.py": readPage(t, agentExample), "seal.hcl": blockOf(t, page, "hcl")} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(strings.ReplaceAll(text, agentAddress, free)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	start := `trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
python3() { ` + debianPython + ` "$@"; }
SERVER=` + address(t) + `
start_dev() {
  : >dev.log
  claviger dev --public 127.0.0.1:0 --functions ` + address(t) + ` "$@" >dev.log 2>&1 &
  DEV=$!
  until grep -q 'Interrupt to stop' dev.log; do kill -0 $DEV; sleep 0.1; done
}
start_dev
`
	return runShell(t, dir, strings.ReplaceAll(start+agentSetup+more, agentAddress, free))
}

// TestExistingServiceBeforeItsMove takes the guide's changes out of the example, and runs it with a genuine Vault.
func TestExistingServiceBeforeItsMove(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	needVaultClients(t, "vault")
	lines := map[string]string{}
	for line := range strings.Lines(blockOf(t, readPage(t, agentGuide), "diff")) {
		lines[line[:1]] += line[1:]
	}
	moved, dir, free := readPage(t, agentExample), t.TempDir(), address(t)
	if strings.Count(lines["+"], "\n") != 2 || !strings.Contains(moved, lines["+"]) {
		t.Fatalf("the example does not have these two lines:\n%s", lines["+"])
	}
	before := strings.Replace(moved, lines["+"], strings.Replace(lines["-"], "https://vault.acme.example:8200", "http://"+free, 1), 1)
	if err := os.WriteFile(filepath.Join(dir, "shop.py"), []byte(before), 0o600); err != nil {
		t.Fatal(err)
	}
	out := runShell(t, dir, `export HOME=$PWD VAULT_ADDR=http://`+free+` VAULT_TOKEN=root
vault server -dev -dev-root-token-id root -dev-listen-address `+free+` >vault.log 2>&1 &
trap 'kill $!; wait' EXIT
until vault kv put secret/db DB_USER=shop; do kill -0 $!; sleep 0.1; done
vault secrets enable transit
`+debianPython+" shop.py\n")
	if !strings.Contains(out, "card: 4111 1111 1111 1111\n") {
		t.Error(out)
	}
}

// TestAgent runs the scripts of testdata/agent, with Vault's genuine clients and server. With -v it lists what they have shown.
func TestAgent(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for name, programs := range map[string][]string{"clients": {"vault", "sops"}, "node": {"node"}, "seal": {"vault"}, "stranger": nil, "doors": {"openssl"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			needVaultClients(t, programs...)
			if name == "node" && exec.Command("node", "-e", "require('node-vault')").Run() != nil {
				t.Skip("SKIPPED: node-vault is not installed in NODE_PATH")
			}
			script := readPage(t, "integration/testdata/agent/"+name+".sh")
			out := afterAgentGuide(t, readPage(t, "integration/testdata/agent/lib.sh")+script+"echo 'PASSED: all'\n")
			if !strings.Contains(out, "PASSED: all") {
				t.Fatal(out)
			}
			t.Log("\n" + strings.Join(regexp.MustCompile(`(?m)^PASSED: .*`).FindAllString(out, -1), "\n"))
		})
	}
}

// BenchmarkAgentBesideVault measures the agent beside a genuine Vault, in turns. Both get the same requests over plain HTTP on loopback,
// with one connection for each client. Vault has its fastest form: one node in memory, a root token and no audit device.
//
//	go test ./integration -run - -bench AgentBesideVault -benchtime 3x
func BenchmarkAgentBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	value := strings.Repeat("0123", 50)
	ours, theirs := startAgentWith(b, value), startDevVaultWith(b, value)
	for _, clients := range []int{1, 16, 256} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			ratios := map[string][]float64{}
			for b.Loop() {
				for _, r := range []struct{ name, request, body string }{
					{"kv", "GET /v1/secret/data/db", ""},
					{"transit", "PUT /v1/transit/encrypt/cards", `{"plaintext":"` + value + `"}`},
				} {
					agent, vault := ours.rate(b, clients, r.request, r.body), theirs.rate(b, clients, r.request, r.body)
					ratios[r.name] = append(ratios[r.name], agent/vault)
					b.Logf("%3d clients, %-7s agent %6.0f/s, Vault %6.0f/s", clients, r.name, agent, vault)
				}
			}
			for name, all := range ratios {
				slices.Sort(all)
				b.ReportMetric(all[len(all)/2], name+"-of-vault")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

// vaultAPI is a server of Vault's API.
type vaultAPI struct{ address, token string }

// rate returns the requests of a second. The clients share the cores with the server, so they do as little as they can.
func (v vaultAPI) rate(b *testing.B, clients int, request, body string) float64 {
	raw := fmt.Appendf(nil, "%s HTTP/1.1\r\nHost: %s\r\nX-Vault-Token: %s\r\nContent-Length: %d\r\n\r\n%s", request, v.address, v.token, len(body), body)
	var calls []func() error
	for range clients {
		conn, err := net.Dial("tcp", v.address)
		if err != nil {
			b.Fatal(err)
		}
		defer conn.Close()
		replies := bufio.NewReader(conn)
		calls = append(calls, func() error {
			if _, err := conn.Write(raw); err != nil {
				return err
			}
			reply, err := http.ReadResponse(replies, nil)
			if err != nil {
				return err
			}
			defer reply.Body.Close()
			if reply.StatusCode != http.StatusOK {
				return fmt.Errorf("%s: %s", request, reply.Status)
			}
			_, err = io.Copy(io.Discard, reply.Body)
			return err
		})
	}
	return perSecond(b, calls)
}

// typist returns a user in an empty folder, who has this tree's programs.
func typist(b *testing.B) func(background bool, line string) string {
	dir := b.TempDir()
	env := append(os.Environ(), "HOME="+dir, "PATH="+binary(b, "")+":"+os.Getenv("PATH"))
	return func(background bool, line string) string {
		cmd := exec.Command("bash", "-ec", line)
		cmd.Dir, cmd.Env = dir, env
		if background {
			if err := cmd.Start(); err != nil {
				b.Fatal(err)
			}
			b.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
			return ""
		}
		var out []byte
		eventually(b, func() (err error) {
			again := exec.Command("bash", "-ec", line)
			again.Dir, again.Env = dir, env
			out, err = again.Output()
			return err
		})
		return string(out)
	}
}

func startAgentWith(b *testing.B, value string) vaultAPI {
	run, port := typist(b), freePorts(b)
	run(true, fmt.Sprintf("exec claviger dev --public 127.0.0.1:0 --functions 127.0.0.1:%d >dev.log", port+1))
	run(false, "grep 'Interrupt to stop' dev.log")
	run(false, `ssh-keygen -q -t ed25519 -N '' -f alice
claviger cluster team acme --member alice.pub --key claviger-dev/dev-operator.key
claviger sim quote --kind tdx --machine m1 --image shop --out shop.bin
claviger policy new acme/shop --approver alice.pub --from-quote shop.bin >policy.yaml
claviger policy propose policy.yaml --key alice
printf `+value+` | claviger secret put acme/shop/db --key alice`)
	address := fmt.Sprint("127.0.0.1:", port+2)
	run(true, `exec claviger agent --machine m1 --image shop --policy "$(claviger policy show acme/shop --constraint)" --vault-token-file token --vault `+address)
	return vaultAPI{address, run(false, "cat token")}
}

func startDevVaultWith(b *testing.B, value string) vaultAPI {
	run, address := typist(b), fmt.Sprint("127.0.0.1:", freePorts(b)+1)
	run(true, "exec vault server -dev -dev-root-token-id root -dev-listen-address "+address)
	for _, command := range []string{"kv put secret/db value=" + value, "secrets enable transit", "write -f transit/keys/cards"} {
		run(false, "VAULT_TOKEN=root VAULT_ADDR=http://"+address+" vault "+command)
	}
	return vaultAPI{address, "root"}
}
