package vault

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// The Rust crate vaultrs decodes each reply into EndpointResult (src/api.rs), which requires four members besides data. A public key
// also needs creation_time (ReadPublicKeyEntry).
func TestRepliesHaveVaultsEnvelope(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.putSecret("db", 1, "x")
		for _, request := range []string{"GET secret/data/db ", `POST transit/encrypt/k {"plaintext":"aGk="}`} {
			parts := strings.SplitN(request, " ", 3)
			r, got := httptest.NewRequest(parts[0], "/v1/"+parts[1], strings.NewReader(parts[2])), httptest.NewRecorder()
			r.Header.Set("X-Vault-Token", testToken)
			w.server.ServeHTTP(got, r)
			var reply struct {
				RequestID     *string `json:"request_id"`
				LeaseID       *string `json:"lease_id"`
				LeaseDuration *uint32 `json:"lease_duration"`
				Renewable     *bool   `json:"renewable"`
			}
			err := json.Unmarshal(got.Body.Bytes(), &reply)
			if err != nil {
				w.t.Fatalf("%s: decode the reply %.80s: %v", request, got.Body, err)
			}
			if reply.RequestID == nil {
				w.t.Errorf("%s: the reply lacks request_id: %.80s", request, got.Body)
			}
			if reply.LeaseID == nil {
				w.t.Errorf("%s: the reply lacks lease_id: %.80s", request, got.Body)
			}
			if reply.LeaseDuration == nil {
				w.t.Errorf("%s: the reply lacks lease_duration: %.80s", request, got.Body)
			}
			if reply.Renewable == nil {
				w.t.Errorf("%s: the reply lacks renewable: %.80s", request, got.Body)
			}
		}
		w.wantReply(200, `"creation_time":"`, "GET transit/keys/ec")
	})
}

// VaultSharp's EncryptionItem and DecryptionItem always have partial_failure_response_code, also as items of a batch.
func TestBatchesOfVaultSharp(t *testing.T) {
	withFixture(t, func(w *fixture) {
		const rest = `"context":null,"key_version":null,"nonce":null,"type":"aes256-gcm96","convergent_encryption":false,"partial_failure_response_code":400`
		text := w.wantReply(200, "vault:v1:", `POST transit/encrypt/k {"plaintext":"aGk=",`+rest+`}`)["ciphertext"]
		w.wantReply(200, "vault:v1:", `POST transit/encrypt/k {"batch_input":[{"plaintext":"aGk=",`+rest+`}],"plaintext":null,`+rest+`}`)
		const other = `"context":null,"nonce":null,"partial_failure_response_code":400`
		w.wantReply(200, `"aGk="`, fmt.Sprintf(`POST transit/decrypt/k {"batch_input":[{"ciphertext":%q,%s}],"ciphertext":null,%[2]s}`, text, other))
	})
}

// In Vault only encrypt and decrypt give 400 for one bad item. Clients throw at 400, so one bad row ends a rewrap of a whole table.
func TestOneBadItemFailsNoRewrapOrVerify(t *testing.T) {
	withFixture(t, func(w *fixture) {
		text := w.wantReply(200, "", `PUT transit/encrypt/k {"plaintext":"aGk="}`)["ciphertext"]
		signature := w.wantReply(200, "", `PUT transit/sign/ec {"input":"aGk="}`)["signature"]
		w.wantReply(400, `"aGk="`, fmt.Sprintf(`PUT transit/decrypt/k {"batch_input":[{"ciphertext":%q},{"ciphertext":"x"}]}`, text)) // control
		w.wantReply(200, `"error"`, fmt.Sprintf(`PUT transit/rewrap/k {"batch_input":[{"ciphertext":%q},{"ciphertext":"x"}]}`, text))
		w.wantReply(200, `"error"`, `PUT transit/sign/ec {"batch_input":[{"input":"aGk="},{"input":"?"}]}`)
		w.wantReply(200, `"valid":true`, fmt.Sprintf(`PUT transit/verify/ec {"batch_input":[{"input":"aGk=","signature":%q},{"input":"aGk=","signature":"x"}]}`, signature))
	})
}

// An error in the request itself fails the whole batch, so that a client which checks only the status does not see success.
func TestFaultsOfTheRequestFailTheBatch(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.wantReply(400, "--vault-key", `PUT transit/sign/k {"batch_input":[{"input":"aGk="}]}`)
		w.wantReply(400, "hash_algorithm", `PUT transit/verify/ec {"batch_input":[{}],"hash_algorithm":"md5"}`)
		w.wantReply(400, "contxt", `PUT transit/sign/ec {"batch_input":[{"input":"aGk="}],"contxt":"YQ=="}`)
	})
}

func TestProbesOfClients(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.wantReply(200, `{"initialized":true}`, "GET sys/init", "X-Vault-Token", "")
		w.wantReply(200, `"server_time_utc":946684800,`, "GET sys/health?sealedcode=299")
		w.wantReply(200, `"version":"2.0.1+claviger"`, "GET sys/seal-status", "X-Vault-Namespace", "acme")
		w.wantReply(200, `"creation_ttl":0`, "GET auth/token/lookup-self", "X-Vault-Namespace", "root")
		w.wantReply(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":null}`)
		w.changeCluster(func() { w.refusal = api.CodePolicyDenied })
		time.Sleep(6 * time.Second)
		w.wantReply(299, `"sealed":true`, "GET sys/health?sealedcode=299") // as Vault's Go client asks
		w.wantReply(403, "refuses this guest", "GET secret/data/application,prod")
	})
}

// escapeAsClients escapes "/" and "+" in JSON, as PHP and .NET do.
var escapeAsClients = strings.NewReplacer("/", `\/`, "+", `\u002B`).Replace

func TestLargestCiphertextCanBeDecrypted(t *testing.T) {
	withFixture(t, func(w *fixture) {
		text := w.wantReply(200, "", `PUT transit/encrypt/k {"plaintext":"`+strings.Repeat("A", maxBody-len(`{"plaintext":""}`))+`"}`)["ciphertext"]
		w.wantReply(200, "", fmt.Sprintf(`PUT transit/decrypt/k {"ciphertext":"%s"}`, escapeAsClients(text.(string))))
	})
}

func TestResultsOfTheLargestBatchCanBeSentBack(t *testing.T) {
	testtier.Release(t)
	withFixture(t, func(w *fixture) {
		for _, trip := range [][3]string{{"encrypt/k", "plaintext", "rewrap/k"}, {"sign/ed", "input", "verify/ed"}} {
			value := strings.Repeat("A", 400)
			item := fmt.Sprintf(`{%q:%q}`, trip[1], value)
			results, _ := json.Marshal(w.wantReply(200, "", "PUT transit/"+trip[0]+` {"batch_input":[`+strings.Repeat(item+",", maxBatch-1)+item+`]}`)["batch_results"])
			back := strings.ReplaceAll(escapeAsClients(string(results)), `"signature"`, `"input":"`+value+`","signature"`)
			if reply := w.wantReply(200, "", "PUT transit/"+trip[2]+` {"batch_input":`+back+`}`); strings.Contains(fmt.Sprint(reply), "error:") {
				w.t.Errorf("%s: an item of the batch failed: %.200v", trip[2], reply)
			}
		}
	})
}
