package vault

import (
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestEncryptionIsBound(t *testing.T) {
	withFixture(t, func(w *fixture) {
		const bound = `"context":"YQ==","associated_data":"Yg=="`
		text := w.wantReply(200, `"key_version":1`, `PUT transit/encrypt/k {"name":"k","nonce":null,"plaintext":"aGk=",`+bound+`}`)["ciphertext"]
		w.wantReply(200, `"aGk="`, fmt.Sprintf(`POST transit/decrypt/k {"ciphertext":%q,%s}`, text, bound))
		for key, others := range map[string][]string{"other": {bound}, "k": {`"context":"YQ=="`, `"associated_data":"Yg=="`, `"context":"YWI="`}} {
			for _, other := range others {
				w.wantReply(400, "authentication failed", fmt.Sprintf(`POST transit/decrypt/%s {"ciphertext":%q,%s}`, key, text, other))
			}
		}
		key := w.wantReply(200, "plaintext", `PUT transit/datakey/plaintext/k {"bits":"128"}`)
		w.wantReply(200, key["plaintext"].(string), fmt.Sprintf(`PUT transit/decrypt/k {"ciphertext":%q}`, key["ciphertext"]))
		if wrapped := w.wantReply(200, "ciphertext", `PUT transit/datakey/wrapped/k`); wrapped["plaintext"] != nil || len(key["plaintext"].(string)) != 24 {
			w.t.Errorf("data keys: %v and %v; want 128 bits of plaintext in the first, and none in the second", key, wrapped)
		}
		batch := `PUT transit/encrypt/k {"batch_input":[{"plaintext":"aGk=","reference":"a"},{"plaintext":"?","reference":"b"},null]`
		w.wantReply(400, `"key_version":1,"reference":"a"},{"error":"plaintext is not base64 with padding","reference":"b"},{"error":"missing plaintext"`, batch+`}`)
		w.wantReply(207, "batch_results", batch+`,"partial_failure_response_code":207}`)
	})
}

// The ciphertext was made with Python's cryptography package. Users store such ciphertext, so the format must stay readable.
func TestFormatOfCiphertext(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.wantReply(200, `"aGk="`, `PUT transit/decrypt/k {"context":"YQ==","associated_data":"Yg==",
			"ciphertext":"vault:v1:AAECAwQFBgcICQoLDA0ODxAREhMUFRYXFO79Q3dOJoSqRH9mMVB9eJlM"}`)
	})
}

func TestQuirksOfVaultClientsAreAccepted(t *testing.T) {
	withFixture(t, func(w *fixture) {
		// Spring makes a key, and names the hash in two ways.
		w.wantReply(200, typeAES, `POST transit/keys/k {"type":"aes256-gcm96","derived":false,"convergent_encryption":false,"exportable":false}`)
		signed := w.wantReply(200, "", `POST transit/sign/ec {"input":"aGk=","algorithm":"sha2-384","signature_algorithm":"pss","prehashed":false}`)
		verify := fmt.Sprintf(`POST transit/verify/ec {"input":"aGk=","signature":%q,"key_version":1`, signed["signature"])
		w.wantReply(200, `"valid":true`, verify+`,"hash_algorithm":"sha2-384"}`)
		w.wantReply(200, `"valid":false`, verify+`}`)
		// hvac sends data beside a batch. An item never gets it.
		w.wantReply(200, `[{"error":"missing input"`, verify+`,"hash_algorithm":"sha2-384","batch_input":[{}]}`)
		w.wantReply(400, `[{"error":"missing plaintext"`, `POST transit/encrypt/k {"plaintext":"","batch_input":[{"reference":"a"}]}`)
		results, _ := json.Marshal(w.wantReply(200, "", `POST transit/encrypt/k {"plaintext":"","batch_input":[{"plaintext":"aGk="}]}`)["batch_results"])
		w.wantReply(200, `"aGk="`, fmt.Sprintf(`POST transit/decrypt/k {"ciphertext":"","batch_input":%s}`, results))
		w.wantReply(200, "vault:v1:", `POST transit/encrypt/k {"name":"k","plaintext":"","requestOptions":{"timeout":500}}`) // node-vault
		w.wantReply(400, "contxt", `POST transit/encrypt/k {"plaintext":"","contxt":"YQ=="}`)
	})
}

// The first use of a key cannot select an old version, because no hold would protect that version from retirement.
func TestNoCiphertextBelowTheHold(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.policy.Rotate()
		time.Sleep(6 * time.Second)
		w.wantReply(200, `"latest_version":2`, "GET transit/keys/k")
		w.wantReply(400, "too old", `PUT transit/encrypt/k {"plaintext":"","key_version":1}`)
	})
}

func TestBadTransitRequests(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for request, text := range map[string]string{
			`encrypt/k {}`: "missing plaintext", `encrypt/k [`: "JSON", `encrypt/rows {"plaintext":""}`: "missing 'context'",
			`encrypt/k {"plaintext":"","nonce":"YQ=="}`: "nonce", `encrypt/k {"plaintext":"","convergent_encryption":true}`: "convergent_encryption",
			`encrypt/k {"plaintext":"","key_version":2}`: "too new", `encrypt/k {"batch_input":[]}`: "batch_input", `encrypt/ec {"plaintext":""}`: "encryption",
			`encrypt/caf%C3%A9 {}`: "name", `encrypt/a/b {}`: "does not support", `hmac/k {}`: "transit/hmac", `datakey/plaintext/k {"bits":7}`: "bits",
			`decrypt/k {"ciphertext":"x"}`: "vault:v", `decrypt/k {"ciphertext":"vault:v1:YQ=="}`: "truncated", `sign/k {"input":""}`: "--vault-key k=",
			`sign/ec {"input":"","prehashed":true}`: "20 to 64 bytes", `sign/ec/sha1 {"input":""}`: "hash_algorithm", `sign/ec {"input":"","context":"YQ=="}`: "context",
			`keys/k {"type":"rsa-2048"}`: "--vault-key", `keys/k {"exportable":true}`: "exportable", `keys/k/config {"deletion_allowed":true}`: "deletion_allowed",
		} {
			w.wantReply(400, text, "PUT transit/"+request)
		}
		w.wantReply(413, "datakey", "PUT transit/encrypt/k "+strings.Repeat("x", maxBody+1))
		w.wantReply(403, "claviger key rotate", "PUT transit/keys/k/rotate")
		if holds := w.policy.Holds(); len(holds) > 1 { // key_version is checked after the hold is placed
			w.t.Errorf("bad requests have left the holds %v", holds)
		}
	})
}

func TestSignatures(t *testing.T) {
	withFixture(t, func(w *fixture) {
		for _, request := range []string{`ed {`, `ec {`, `ec/sha2-384 {`, `ec {"marshaling_algorithm":"jws",`} {
			signature := w.wantReply(200, "vault:v1:", `PUT transit/sign/`+request+`"input":"aGk="}`)["signature"]
			w.wantReply(200, `"valid":true`, fmt.Sprintf(`PUT transit/verify/%s"input":"aGk=","signature":%q}`, request, signature))
			w.wantReply(200, `"valid":false`, fmt.Sprintf(`PUT transit/verify/%s"input":"aG8=","signature":%q}`, request, signature))
		}
		text := w.wantReply(200, "", `PUT transit/sign/ec {"input":"aGk="}`)["signature"].(string)
		signature, _ := base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "vault:v1:"))
		block, _ := pem.Decode([]byte(w.wantReply(200, typeP256, "GET transit/keys/ec")["keys"].(map[string]any)["1"].(map[string]any)["public_key"].(string)))
		public, err := x509.ParsePKIXPublicKey(block.Bytes)
		if hash := sha256.Sum256([]byte("hi")); err != nil || !ecdsa.VerifyASN1(public.(*ecdsa.PublicKey), hash[:], signature) {
			w.t.Errorf("the public half does not verify the signature: %v", err)
		}
	})
}

func TestRotationAndRetirement(t *testing.T) {
	withFixture(t, func(w *fixture) {
		old := fmt.Sprintf(`{"ciphertext":%q}`, w.wantReply(200, "vault:v1:", `PUT transit/encrypt/k {"plaintext":"aGk="}`)["ciphertext"])
		w.policy.Rotate()
		moved := fmt.Sprintf(`{"ciphertext":%q}`, w.wantReply(200, "vault:v2:", "PUT transit/rewrap/k "+old)["ciphertext"])
		w.wantReply(200, "aGk=", "PUT transit/decrypt/k "+old)
		if w.policy.Retire() == nil {
			w.t.Fatal("the version of the old ciphertext was retired")
		}
		w.wantReply(200, `"min_decryption_version":2`, `PUT transit/keys/k/config {"min_decryption_version":2}`)
		w.wantReply(200, `"min_decryption_version":2`, `PUT transit/keys/k/config {"min_decryption_version":null}`)
		w.wantReply(200, `"min_decryption_version":1`, `PUT transit/keys/k/config {"min_decryption_version":0}`)
		w.wantReply(200, `"min_decryption_version":2`, `PUT transit/keys/k/config {"min_decryption_version":2}`)
		w.wantReply(400, "too old", "PUT transit/decrypt/k "+old)
		if err := w.policy.Retire(); err != nil {
			w.t.Fatal(err)
		}
		w.policy.Rotate()
		time.Sleep(6 * time.Second)
		w.wantReply(200, "aGk=", "PUT transit/decrypt/k "+moved)
		w.wantReply(200, "vault:v3:", `PUT transit/encrypt/k {"plaintext":"aGk="}`)
		w.changeCluster(func() { w.unreachable = true }) // another guest may have a later version, so the ciphertext is not called bad
		w.wantReply(503, "not available", "PUT transit/decrypt/k "+strings.Replace(moved, "vault:v2:", "vault:v4:", 1))
	})
}
