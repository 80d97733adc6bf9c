package ear

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// awkwardNonce is a nonce that base64 and base64url spell differently, and that needs padding.
var awkwardNonce = []byte{0xfb, 0xff, 0xbf, 0xfb, 0xff, 0xbf, 0xfb, 0xff}

// issueWithNonces makes a token with a nonce in every place that has one.
func issueWithNonces(t *testing.T, name Algorithm) string {
	t.Helper()
	c := sgxClaims(attest.StatusUpToDate)
	copy(c.ReportData[:], bytes.Repeat(awkwardNonce, 8))
	st := newStatement(t, c, accepted)
	st.Algorithm, st.Nonce, st.Appraisal.EvidenceNonce = name, awkwardNonce, c.ReportData[:]
	return must[string](t)(Issue(newSigner(1), st))
}

// decodeToken decodes header and payload.
func decodeToken(t *testing.T, token string) (header, payload string) {
	t.Helper()
	p := strings.Split(token, ".")
	h := must[[]byte](t)(base64.RawURLEncoding.DecodeString(p[0]))
	return string(h), string(must[[]byte](t)(base64.RawURLEncoding.DecodeString(p[1])))
}

// The default and EdDSA give tokens that the first software release can read. Ed25519 gives tokens for the third-party
// libraries that DESIGN.md lists.
func TestReadersOfEachAlgorithmName(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	for _, name := range []Algorithm{"", EdDSA, Ed25519} {
		token := issueWithNonces(t, name)
		if err := releasedtest.Token(token, s.Public()); (err == nil) != (name != Ed25519) {
			t.Errorf("%q: the first release says %v", name, err)
		}
		_, payload := decodeToken(t, token)
		var claims struct {
			Nonce   string `json:"eat_nonce"`
			Submods map[string]struct {
				Nonce string `json:"eat_nonce"`
			}
		}
		if err := json.Unmarshal([]byte(payload), &claims); err != nil {
			t.Fatal(err)
		}
		for _, text := range []string{claims.Nonce, claims.Submods[LabelSGX].Nonce} {
			// veraison/eat reads a nonce with base64.StdEncoding; veraison/ear takes any text of 8 to 88 characters.
			n, err := base64.StdEncoding.DecodeString(text)
			if reads := err == nil && bytes.HasPrefix(n, awkwardNonce); reads != (name == Ed25519) || len(text) < 8 || len(text) > 88 {
				t.Errorf("algorithm %q: nonce %s (decoding error: %v), want 8 to 88 characters, in standard Base64 only for Ed25519", name, text, err)
			}
		}
		r, err := Verify(token, publicKeysOf(t, s), now, awkwardNonce)
		if err != nil || !r.Affirms(accepted.ID) || (r.Algorithm == Ed25519) != (name == Ed25519) {
			t.Errorf("algorithm %q: Verify = %+v, %v; want an affirming result with that algorithm", name, r, err)
		}
	}
	st := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
	for _, bad := range []Algorithm{"none", "HS256", "ed25519"} {
		st.Algorithm = bad
		if token, err := Issue(s, st); !errors.Is(err, ErrInput) || token != "" {
			t.Errorf("issued with %s: %v", bad, err)
		}
	}
}

// With either algorithm name, a nonce may be in base64 or base64url, but its encoding must be canonical.
func TestNonceSpellings(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	standard, url := base64.StdEncoding.EncodeToString(awkwardNonce), base64.URLEncoding.EncodeToString(awkwardNonce)
	if standard == url {
		t.Fatal("the test compares nothing")
	}
	for _, name := range []Algorithm{EdDSA, Ed25519} {
		header, payload := decodeToken(t, issueWithNonces(t, name))
		with := func(text string) string {
			own := `"eat_nonce":` + string(must[[]byte](t)(json.Marshal(name.encodeNonce(awkwardNonce))))
			changed := strings.Replace(payload, own+`,"ear_status"`, `"eat_nonce":`+string(must[[]byte](t)(json.Marshal(text)))+`,"ear_status"`, 1)
			if !strings.Contains(payload, own+`,"ear_status"`) {
				t.Fatalf("cannot find %s before ear_status in the payload %s", own, payload)
			}
			return forgeToken(s, header, changed)
		}
		for _, text := range []string{standard, url} {
			if r, err := Verify(with(text), k, now, awkwardNonce); err != nil || !bytes.Equal(r.Nonce, awkwardNonce) {
				t.Errorf("algorithm %s: the nonce %s did not verify to the original bytes (error: %v)", name, text, err)
			}
		}
		last := len(standard) - 2 // the character with two unused bits
		for what, text := range map[string]string{
			"no padding":             strings.TrimRight(standard, "="),
			"no padding, base64url":  strings.TrimRight(url, "="),
			"more padding":           standard + "=",
			"padding of another end": strings.TrimRight(standard, "=") + "==",
			"padding inside":         "AAA=" + standard,
			"unused bits":            standard[:last] + string(standard[last]+1) + "=",
			"unused bits, base64url": url[:last] + string(url[last]+1) + "=",
			"both alphabets":         standard[:4] + url[4:],
			"line end":               standard[:4] + "\n" + standard[4:],
			"blank":                  standard + " ",
			"7 bytes":                base64.StdEncoding.EncodeToString(awkwardNonce[:7]),
			"65 bytes":               base64.StdEncoding.EncodeToString(make([]byte, 65)),
			"empty":                  "",
		} {
			if text == standard || text == url {
				t.Fatalf("%s: the attack changes nothing", what)
			}
			checkRefused(t, string(name)+", "+what, with(text), k, now, ErrMalformed)
		}
	}
}

// EdDSA and Ed25519 name the same algorithm, so a key set with either name verifies tokens with either name.
func TestKeySetNamesTheAlgorithm(t *testing.T) {
	t.Parallel()
	set := func(alg string) []byte {
		jwks := publicKeysOf(t, newSigner(1)).JWKs()
		jwks[0].Algorithm = alg
		return must[[]byte](t)(json.Marshal(map[string]any{"keys": jwks}))
	}
	for _, of := range []Algorithm{EdDSA, Ed25519} {
		k := must[Keys](t)(ParseKeys(set(string(of))))
		for _, name := range []Algorithm{EdDSA, Ed25519} {
			if _, err := Verify(issueWithNonces(t, name), k, now, awkwardNonce); err != nil {
				t.Errorf("token with %s, key with %s: %v", name, of, err)
			}
		}
	}
	for _, bad := range []string{"", "none", "HS256", "ES256", "Ed448", "ed25519", "EdDSA "} {
		if k, err := ParseKeys(set(bad)); !errors.Is(err, ErrMalformed) || !k.IsZero() {
			t.Errorf("key with %q: %v", bad, err)
		}
	}
}
