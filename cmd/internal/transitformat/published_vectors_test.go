// Package transitformat checks the agent's transit engine against the vectors of docs/reference/formats.md. It has only tests.
package transitformat

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/vault"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/formatvectors"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// publishedValues is docs/reference/vectors/transit.json.
type publishedValues struct {
	Description string `json:"description"`
	formatvectors.Cluster
	Policy  api.ID          `json:"policy"`
	Vectors []transitVector `json:"vectors"`
}

type transitVector struct {
	Comment        string            `json:"comment"`
	Expect         string            `json:"expect"`
	Name           string            `json:"name"`
	Context        formatvectors.Hex `json:"context"`
	AssociatedData formatvectors.Hex `json:"associated_data"`
	Value          string            `json:"value"`
	Key            formatvectors.Hex `json:"key"`
	MessageKey     formatvectors.Hex `json:"message_key"`
	Plaintext      formatvectors.Hex `json:"plaintext"`
}

// rootsCluster derives keys from the roots of the vector file.
type rootsCluster struct {
	*workloadkeystest.Keys
	methodsThatTransitDoesNotCall
	file *publishedValues
}

// methodsThatTransitDoesNotCall completes agent.Cluster. Its methods are nested deeper than those of Keys, which so take precedence.
type methodsThatTransitDoesNotCall struct{ agent.Cluster }

func (c rootsCluster) Poll(context.Context) (api.HoldReply, error) { return api.HoldReply{}, nil }

func (c rootsCluster) At(_ context.Context, name, _ string, counter uint64) (secret.Key, error) {
	generation := counter // as the file's description says
	return c.file.EncryptionKey(derive.Policy(c.file.Policy), name, generation, counter)
}

// runningAgent is the address of an agent's Vault endpoint, and its token.
type runningAgent struct{ address, token string }

func startAgent(t *testing.T, cluster agent.Cluster) runningAgent {
	t.Helper()
	address := harness.Address(t)
	tokenFile := filepath.Join(t.TempDir(), "token")
	var door vault.Door
	flags := pflag.NewFlagSet("agent", pflag.ContinueOnError)
	door.Register(flags)
	if err := flags.Parse([]string{"--vault", address, "--vault-token-file", tokenFile}); err != nil {
		t.Fatal(err)
	}
	if _, err := door.Wanted(); err != nil {
		t.Fatal(err)
	}
	config := agent.Config{Cluster: cluster, Policy: "POLICY:1", Offline: agent.DefaultOffline, Log: slog.New(slog.DiscardHandler)}
	a, err := agent.New(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	serve, err := door.Open(t.Context(), a)
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { serve(t.Context()) })
	t.Cleanup(serving.Wait)
	token, err := os.ReadFile(tokenFile)
	if err != nil {
		t.Fatal(err)
	}
	return runningAgent{address, string(token)}
}

// decrypt sends a vector to transit/decrypt. It returns the plaintext, or the text of the refusal.
func (a runningAgent) decrypt(t *testing.T, v *transitVector) (plaintext []byte, refusal string) {
	t.Helper()
	body, err := json.Marshal(map[string]string{
		"ciphertext":      v.Value,
		"context":         base64.StdEncoding.EncodeToString(v.Context),
		"associated_data": base64.StdEncoding.EncodeToString(v.AssociatedData),
	})
	if err != nil {
		t.Fatal(err)
	}
	url := "http://" + a.address + "/v1/transit/decrypt/" + v.Name
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("X-Vault-Token", a.token)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var reply struct {
		Data   struct{ Plaintext []byte }
		Errors []string
	}
	if err := json.NewDecoder(response.Body).Decode(&reply); err != nil {
		t.Fatal(err)
	}
	return reply.Data.Plaintext, strings.Join(reply.Errors, "; ")
}

func TestPublishedVectors(t *testing.T) {
	var file publishedValues
	formatvectors.Read(t, "transit.json", &file)
	if len(file.Vectors) < 16 {
		t.Fatalf("found %d vectors, want at least 16", len(file.Vectors))
	}
	policy := workloadkeystest.NewPolicy("acme/orders")
	policy.Rotate()
	cluster := rootsCluster{Keys: policy.Keys(), file: &file}
	running := startAgent(t, cluster)

	// Vault's API has no error codes, so its clients also see only these texts.
	failures := map[string]string{"format": "invalid ciphertext", "payload": "message authentication failed"}
	for _, v := range file.Vectors {
		t.Run(v.Comment, func(t *testing.T) {
			plaintext, refusal := running.decrypt(t, &v)
			if v.Expect != formatvectors.Success {
				if want, known := failures[v.Expect]; !known || !strings.Contains(refusal, want) {
					t.Errorf("refusal = %q, want a failure of the kind %q", refusal, v.Expect)
				}
				return
			}
			if refusal != "" || !bytes.Equal(plaintext, v.Plaintext) {
				t.Errorf("plaintext = %q, refusal = %q; want %q", plaintext, refusal, v.Plaintext)
			}
			checkIntermediateKeys(t, cluster, &v)
		})
	}
}

// checkIntermediateKeys checks that the vector's key is the derived one, and that its message key opens the value.
func checkIntermediateKeys(t *testing.T, cluster rootsCluster, v *transitVector) {
	t.Helper()
	var counter uint64
	var encoded string
	if _, err := fmt.Sscanf(v.Value, "vault:v%d:%s", &counter, &encoded); err != nil {
		t.Fatal(err)
	}
	key, err := cluster.At(t.Context(), "transit/"+v.Name, "aes-256", counter)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(key.Reveal(), v.Key) {
		t.Errorf("key = %x, want %x", key.Reveal(), v.Key)
	}

	sealed, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		t.Fatal(err)
	}
	block, err := aes.NewCipher(v.MessageKey)
	if err != nil {
		t.Fatal(err)
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		t.Fatal(err)
	}
	const saltSize = 24
	if _, err := gcm.Open(nil, make([]byte, gcm.NonceSize()), sealed[saltSize:], v.AssociatedData); err != nil {
		t.Errorf("open the value with message_key: %v", err)
	}
}
