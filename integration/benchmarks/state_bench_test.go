package benchmarks

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/benchtest"
	"github.com/claviger/claviger/integration/internal/vaulttest"
	"github.com/claviger/claviger/internal/durable"
)

// BenchmarkStateBesideVault compares updates of a state through the agent with writes to Vault's KV with check-and-set. Both have three
// nodes on disks. Each client has its own 1 KiB, and remembers what it wrote last. Vault stores the value, whereas a program must store its
// blob, so the state is measured with and without a durable file.
//
//	go test ./integration/benchmarks -run - -bench StateBesideVault -benchtime 3x
func BenchmarkStateBesideVault(b *testing.B) {
	if _, err := exec.LookPath("vault"); err != nil {
		b.Skip("SKIPPED: there is no vault in the PATH")
	}
	value := strings.Repeat("0123", 256)
	agent := startAgentWith(b, "unused")
	vault := vaulttest.Start(b, func(address string) string { return address })
	for _, clients := range []int{1, 16} {
		b.Run(fmt.Sprint(clients), func(b *testing.B) {
			var inMemory, inFiles, inVault []func() error
			for range clients {
				file := filepath.Join(b.TempDir(), "state")
				inMemory = append(inMemory, agent.stateWriter(b, value, func([]byte) error { return nil }))
				inFiles = append(inFiles, agent.stateWriter(b, value, func(blob []byte) error { return durable.Replace(file, blob, 0o600) }))
				inVault = append(inVault, checkAndSetWriter(b, vault, value))
			}
			rounds := metricRounds{}
			for b.Loop() {
				theirs := benchtest.CallsPerSecond(b, inVault)
				rounds.addValue("vault-updates/s", theirs)
				rounds.addValue("update-of-vault", benchtest.CallsPerSecond(b, inMemory)/theirs)
				rounds.addValue("update-with-file-of-vault", benchtest.CallsPerSecond(b, inFiles)/theirs)
			}
			rounds.reportMedians(b)
		})
	}
}

// stateWriter returns a function that updates a new state once.
func (v vaultAPI) stateWriter(b *testing.B, value string, store func(blob []byte) error) func() error {
	client := &http.Client{Transport: &http.Transport{}}
	b.Cleanup(client.CloseIdleConnections)
	post := func(path string, body []byte) ([]byte, error) {
		request, err := http.NewRequest(http.MethodPost, "http://"+v.address+"/v1/claviger/"+path, bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		request.Header.Set("Authorization", "Bearer "+v.token)
		response, err := client.Do(request)
		if err != nil {
			return nil, err
		}
		defer response.Body.Close()
		result, err := io.ReadAll(response.Body)
		if response.StatusCode != http.StatusOK {
			return nil, fmt.Errorf("%s: %s: %s", path, response.Status, result)
		}
		return result, err
	}

	name := "orders/" + rand.Text()
	var blob []byte
	return func() (err error) {
		blob, err = post(fmt.Sprintf("prepare-state/%s?after=%x", name, sha256.Sum256(blob)), []byte(value))
		if err != nil {
			return err
		}
		if err := store(blob); err != nil {
			return err
		}
		_, err = post("commit-state/"+name, blob)
		return err
	}
}

// checkAndSetWriter returns a function that writes the next version of a new secret.
func checkAndSetWriter(b *testing.B, v *vaulttest.Vault, value string) func() error {
	type object = map[string]any
	client := v.NewClient()
	b.Cleanup(client.CloseIdleConnections)
	path := "kv/data/" + rand.Text()
	version := 0
	return func() error {
		body := object{"options": object{"cas": version}, "data": object{"value": value}}
		version++
		return v.Send(client, http.MethodPost, path, v.RootToken, body, nil)
	}
}
