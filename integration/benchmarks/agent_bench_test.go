package benchmarks

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
)

// BenchmarkAgentBesideVault compares the request rates of the agent and a real Vault, in alternating rounds. Both get the same requests
// over plain HTTP on loopback, with one connection for each client. Vault has its fastest configuration: one node in memory, a root token
// and no audit device.
//
//	go test ./integration/benchmarks -run - -bench AgentBesideVault -benchtime 3x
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
					agent, vault := ours.measureRate(b, clients, r.request, r.body), theirs.measureRate(b, clients, r.request, r.body)
					unit := r.name + "-of-vault"
					ratios[unit] = append(ratios[unit], agent/vault)
					b.Logf("%3d clients, %-7s agent %6.0f/s, Vault %6.0f/s", clients, r.name, agent, vault)
				}
			}
			reportMedians(b, ratios)
		})
	}
}

// BenchmarkSealBesideTransit compares sealing and unsealing 1 KiB through the agent with the transit engine of the same Vault.
//
//	go test ./integration/benchmarks -run - -bench SealBesideTransit -benchtime 3x -v
func BenchmarkSealBesideTransit(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	const seal, encrypt = "POST /v1/claviger/seal/orders", "PUT /v1/transit/encrypt/cards"
	ours, theirs := startAgentWith(b, "unused"), startDevVaultWith(b, "unused")
	plaintext := strings.Repeat("0123", 256)
	forTransit := `{"plaintext":"` + base64.StdEncoding.EncodeToString([]byte(plaintext)) + `"}`
	ciphertext := regexp.MustCompile(`"ciphertext":"[^"]+"`).FindString(theirs.call(b, encrypt, forTransit))
	compareWithVault(b, ours, theirs, []operation{
		{"seal", seal, plaintext, encrypt, forTransit},
		{"unseal", "POST /v1/claviger/unseal/orders", ours.call(b, seal, plaintext), "PUT /v1/transit/decrypt/cards", "{" + ciphertext + "}"},
	})
}

// BenchmarkPairsBesideTransit compares signing and decrypting through the agent with Vault's transit keys of the types Ed25519 and
// RSA-2048. Vault has no X25519 encryption. The message has 128 bytes, because RSA-2048 encrypts at most 190.
//
//	go test ./integration/benchmarks -run - -bench PairsBesideTransit -benchtime 3x -v
func BenchmarkPairsBesideTransit(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	ours, theirs := startAgentWith(b, "unused"), startDevVaultWith(b, "unused")
	theirs.call(b, "PUT /v1/transit/keys/receipts", `{"type":"ed25519"}`)
	theirs.call(b, "PUT /v1/transit/keys/inbox", `{"type":"rsa-2048"}`)
	message := strings.Repeat("0123", 32)
	encoded := base64.StdEncoding.EncodeToString([]byte(message))
	file := ours.call(b, "POST /v1/claviger/encrypt/orders/inbox", message)
	encrypted := theirs.call(b, "PUT /v1/transit/encrypt/inbox", `{"plaintext":"`+encoded+`"}`)
	ciphertext := regexp.MustCompile(`"ciphertext":"[^"]+"`).FindString(encrypted)
	compareWithVault(b, ours, theirs, []operation{
		{"sign", "POST /v1/claviger/sign/orders/receipts", message, "PUT /v1/transit/sign/receipts", `{"input":"` + encoded + `"}`},
		{"decrypt", "POST /v1/claviger/decrypt/orders/inbox", file, "PUT /v1/transit/decrypt/inbox", "{" + ciphertext + "}"},
	})
}

// operation has a request to the agent, and its counterpart in Vault.
type operation struct{ name, request, body, vaultRequest, vaultBody string }

func compareWithVault(b *testing.B, ours, theirs vaultAPI, operations []operation) {
	for _, clients := range []int{1, 16} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			rounds := map[string][]float64{}
			for b.Loop() {
				for _, o := range operations {
					agent := ours.measureRate(b, clients, o.request, o.body)
					vault := theirs.measureRate(b, clients, o.vaultRequest, o.vaultBody)
					for unit, value := range map[string]float64{o.name + "/s": agent, "vault-" + o.name + "/s": vault, o.name + "-of-vault": agent / vault} {
						rounds[unit] = append(rounds[unit], value)
					}
				}
			}
			reportMedians(b, rounds)
		})
	}
}

func reportMedians(b *testing.B, roundsByUnit map[string][]float64) {
	for unit, all := range roundsByUnit {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], unit)
	}
	b.ReportMetric(0, "ns/op")
}

// vaultAPI has the address and token of a server that offers Vault's API, which is either Vault or the agent.
type vaultAPI struct{ address, token string }

// formatRequest includes the header that the routes for sealing demand. The others ignore it.
func (v vaultAPI) formatRequest(request, body string) []byte {
	const format = "%s HTTP/1.1\r\nHost: %s\r\nX-Vault-Token: %s\r\nAdditional-Data: -\r\nContent-Length: %d\r\n\r\n%s"
	return fmt.Appendf(nil, format, request, v.address, v.token, len(body), body)
}

// call returns the body of one response.
func (v vaultAPI) call(b *testing.B, request, body string) string {
	conn, err := net.Dial("tcp", v.address)
	if err != nil {
		b.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(v.formatRequest(request, body)); err != nil {
		b.Fatal(err)
	}
	reply, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		b.Fatal(err)
	}
	result, err := io.ReadAll(reply.Body)
	if err != nil || reply.StatusCode != http.StatusOK {
		b.Fatalf("%s: %s, %s, %v", request, reply.Status, result, err)
	}
	return string(result)
}

// measureRate returns the requests per second. The clients share the cores with the server, so they write a prepared request directly to
// their connections.
func (v vaultAPI) measureRate(b *testing.B, clients int, request, body string) float64 {
	raw := v.formatRequest(request, body)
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
	return benchtest.CallsPerSecond(b, calls)
}

// newShell returns a function that runs shell commands in an empty folder, with claviger in the PATH. A background command runs until the
// benchmark ends. Any other is retried until it succeeds, and its output is returned.
func newShell(b *testing.B) func(background bool, line string) string {
	dir := b.TempDir()
	env := append(os.Environ(), "HOME="+dir, "PATH="+harness.CommandDir(b, "claviger")+":"+os.Getenv("PATH"))
	return func(background bool, line string) string {
		cmd := exec.Command("bash", "-ec", line)
		cmd.Dir, cmd.Env = dir, env
		if background {
			harness.Start(b, line, cmd)
			return ""
		}
		var out []byte
		harness.Eventually(b, func() (err error) {
			again := exec.Command("bash", "-ec", line)
			again.Dir, again.Env = dir, env
			out, err = again.Output()
			return err
		})
		return string(out)
	}
}

// startAgentWith starts 'claviger dev' and an agent that serves value as the secret "db".
func startAgentWith(b *testing.B, value string) vaultAPI {
	run := newShell(b)
	port := testcluster.ReservePorts(b)
	run(true, fmt.Sprintf("exec claviger dev --public 127.0.0.1:0 --functions 127.0.0.1:%d >dev.log", port+1))
	run(false, "grep 'Interrupt to stop' dev.log")
	run(false, `ssh-keygen -q -t ed25519 -N '' -f alice
claviger cluster team acme --member alice.pub --key claviger-dev/dev-operator.key
claviger sim quote --kind tdx --machine m1 --image shop --out shop.bin
claviger policy new acme/shop --approver alice.pub --from-quote shop.bin >policy.yaml
claviger policy propose policy.yaml --key alice
printf `+value+` | claviger secret put acme/shop/db --key alice`)
	address := fmt.Sprint("127.0.0.1:", port+2)
	run(true, `exec claviger agent --machine m1 --image shop --policy "$(claviger policy show acme/shop --constraint)" --token-file token --listen `+address)
	return vaultAPI{address, run(false, "cat token")}
}

// startDevVaultWith starts Vault in dev mode, with value as the secret "db", and with the transit key "cards".
func startDevVaultWith(b *testing.B, value string) vaultAPI {
	run := newShell(b)
	address := fmt.Sprint("127.0.0.1:", testcluster.ReservePorts(b)+1)
	run(true, "exec vault server -dev -dev-root-token-id root -dev-listen-address "+address)
	for _, command := range []string{"kv put secret/db value=" + value, "secrets enable transit", "write -f transit/keys/cards"} {
		run(false, "VAULT_TOKEN=root VAULT_ADDR=http://"+address+" vault "+command)
	}
	return vaultAPI{address, "root"}
}
