package ear

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
)

var now = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

var nonce = []byte("a nonce of this relying party")

// signer is an Ed25519 key with the same methods as the service's identity key.
type signer struct{ key ed25519.PrivateKey }

func newSigner(seed byte) signer {
	return signer{ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize))}
}

func (s signer) Public() ed25519.PublicKey           { return s.key.Public().(ed25519.PublicKey) }
func (s signer) Sign(message []byte) ([]byte, error) { return ed25519.Sign(s.key, message), nil }

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

var accepted = Policy{ID: "urn:test:policy", Accepted: true, Executables: ApprovedAtBoot}

// sgxClaims are claims as a verifier under Intel's root makes them.
func sgxClaims(status attest.Status) attest.Claims {
	c := attest.Claims{
		TEE: attest.SGX, QuoteVersion: 3, Root: attest.IntelRoot(), ReportData: [64]byte{1, 2},
		SGX: &attest.SGXClaims{MREnclave: [32]byte{0xe1}, MRSigner: [32]byte{0x51}, ISVProdID: 7, ISVSVN: 3},
	}
	c.SGX.Attributes[0] = 0x05
	c.TCB.Status = status
	c.Platform.PPID = [16]byte{0xab, 0xcd, 0xef}
	return c
}

func tdxClaims(status attest.Status) attest.Claims {
	c := sgxClaims(status)
	c.TEE, c.QuoteVersion, c.SGX = attest.TDX, 4, nil
	c.TDX = &attest.TDXClaims{MRTD: [48]byte{0x7d}}
	c.TDX.RTMR[2] = [48]byte{0x72}
	c.TDX.TDAttributes[3] = 0x10 // SEPT_VE_DISABLE
	return c
}

func snpClaims() attest.Claims {
	c := tdxClaims(attest.StatusUpToDate)
	c.TEE, c.TDX = attest.SNP, nil
	c.SNP = &attest.SNPClaims{Product: snp.Genoa, Report: snp.Report{Measurement: [48]byte{1}, VMPL: 1, ChipID: snp.ChipID{0xab, 0xcd, 0xef}}}
	c.Platform = attest.Platform{Product: snp.Genoa, ChipID: c.SNP.ChipID}
	return c
}

func azureClaims(c attest.Claims, tee attest.TEE) attest.Claims {
	c.TEE, c.Azure = tee, &attest.AzureClaims{PCRs: map[int][32]byte{4: {4}}, VM: map[string]json.RawMessage{"vmUniqueId": []byte(`"abcdef"`), "secure-boot": []byte("true")}}
	return c
}

func newStatement(t testing.TB, c attest.Claims, p Policy) Statement {
	t.Helper()
	return Statement{
		Issuer: "urn:claviger:cluster:00", Verifier: VerifierID{"developer", "build 1"}, IssuedAt: now, Expires: now.Add(DefaultLifetime),
		Nonce: nonce, Appraisal: must[Appraisal](t)(Appraise(c, p)),
	}
}

func publicKeysOf(t testing.TB, signers ...signer) Keys {
	t.Helper()
	var out []ed25519.PublicKey
	for _, s := range signers {
		out = append(out, s.Public())
	}
	return must[Keys](t)(NewKeys(out...))
}

func TestRoundTrip(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	for name, c := range map[string]attest.Claims{
		LabelSGX: sgxClaims(attest.StatusUpToDate), LabelTDX: tdxClaims(attest.StatusUpToDate),
		LabelSNP: snpClaims(), LabelAzureSNP: azureClaims(snpClaims(), attest.AzureSNP), LabelAzureTDX: azureClaims(tdxClaims(attest.StatusUpToDate), attest.AzureTDX),
	} {
		st := newStatement(t, c, accepted)
		st.Appraisal.EvidenceNonce = c.ReportData[:]
		st.Appraisal.Verdict.Epoch = 9
		token := must[string](t)(Issue(s, st))
		r := must[*Result](t)(Verify(token, publicKeysOf(t, newSigner(2), s), now, nonce))
		if !r.Affirms(accepted.ID) || r.Affirms("") || r.Affirms("urn:test:other") {
			t.Errorf("%s: appraisal = %+v, want it to affirm only %s", name, r.Appraisal, accepted.ID)
		}
		if r.Appraisal.Label != name {
			t.Errorf("label = %s, want %s", r.Appraisal.Label, name)
		}
		if r.Issuer != st.Issuer {
			t.Errorf("%s: issuer = %q, want %q", name, r.Issuer, st.Issuer)
		}
		if r.Verifier != st.Verifier {
			t.Errorf("%s: verifier = %+v, want %+v", name, r.Verifier, st.Verifier)
		}
		if r.Appraisal.Verdict.Epoch != 9 {
			t.Errorf("%s: epoch = %d, want 9", name, r.Appraisal.Verdict.Epoch)
		}
		if !r.IssuedAt.Equal(now) || !r.Expires.Equal(now.Add(DefaultLifetime)) || !bytes.Equal(r.Nonce, nonce) {
			t.Errorf("%s: issued %s, expires %s, nonce %q; want %s, %s, %q", name, r.IssuedAt, r.Expires, r.Nonce, now, st.Expires, nonce)
		}
		if r.Appraisal.Vector != st.Appraisal.Vector || r.Appraisal.PolicyIDs[0] != accepted.ID {
			t.Errorf("%s: appraisal = %+v, want the vector and policy of %+v", name, r.Appraisal, st.Appraisal)
		}
		e := r.Evidence
		if string(e.TEE) != name {
			t.Errorf("TEE = %s, want %s", e.TEE, name)
		}
		if e.Debug {
			t.Errorf("%s: production evidence is reported as debug", name)
		}
		if e.Simulated || e.Root != attest.IntelRoot().ID() {
			t.Errorf("%s: root = %x (simulated: %t), want Intel's", name, e.Root, e.Simulated)
		}
		if e.ReportData != c.ReportData {
			t.Errorf("%s: report data = %x, want %x", name, e.ReportData, c.ReportData)
		}
		if e.Platform != c.Platform.ID() {
			t.Errorf("%s: platform = %x, want %x", name, e.Platform, c.Platform.ID())
		}
		if name == LabelSGX && *e.SGX != (SGXEvidence{c.SGX.MREnclave, c.SGX.MRSigner, 7, 3}) {
			t.Errorf("SGX evidence = %+v, want the values of %+v", e.SGX, c.SGX)
		}
		if name == LabelTDX && *e.TDX != (TDXEvidence{c.TDX.MRTD, c.TDX.RTMR, c.TDX.TDAttributes}) {
			t.Errorf("TDX evidence = %+v, want the values of %+v", e.TDX, c.TDX)
		}
		if c.SNP != nil && (e.SNP.Measurement != c.SNP.Measurement || e.SNP.VMPL != 1) {
			t.Errorf("%s: SNP evidence = %+v, want measurement %x and VMPL 1", name, e.SNP, c.SNP.Measurement)
		}
		if (len(e.PCRs) == 1) != (c.Azure != nil) {
			t.Errorf("%s: got %d PCRs, want one on Azure only", name, len(e.PCRs))
		}
		if strings.Contains(string(r.Appraisal.Claims), "chip_id") || strings.Contains(string(r.Appraisal.Claims), "abcdef") || strings.Contains(string(r.Appraisal.Claims), "ppid") {
			t.Errorf("%s: the result shows the PPID", name)
		}
		if _, err := VerifyAnyNonce(token, publicKeysOf(t, s), now); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A generic JOSE library verifies a token, and reads the claim names and formats that the EAR draft specifies.
func TestGenericLibraryReads(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	token := must[string](t)(Issue(s, newStatement(t, sgxClaims(attest.StatusOutOfDate), accepted)))
	var set jose.JSONWebKeySet
	raw := must[[]byte](t)(json.Marshal(map[string]any{"keys": publicKeysOf(t, s).JWKs()}))
	if err := json.Unmarshal(raw, &set); err != nil || len(set.Keys) != 1 || !set.Keys[0].Valid() || !set.Keys[0].IsPublic() {
		t.Fatalf("key set %s: want one valid public key (error: %v)", raw, err)
	}
	parsed := must[*jwt.JSONWebToken](t)(jwt.ParseSigned(token, []jose.SignatureAlgorithm{jose.EdDSA}))
	var standard jwt.Claims
	var claims map[string]any
	if err := parsed.Claims(&set, &standard, &claims); err != nil {
		t.Fatal(err)
	}
	if err := standard.ValidateWithLeeway(jwt.Expected{Issuer: "urn:claviger:cluster:00", Time: now}, 0); err != nil {
		t.Error(err)
	}
	if parsed.Headers[0].KeyID != set.Keys[0].KeyID || parsed.Headers[0].ExtraHeaders[jose.HeaderType] != "eat+jwt" {
		t.Errorf("header %+v", parsed.Headers[0])
	}
	sub, _ := claims["submods"].(map[string]any)["sgx"].(map[string]any)
	vector, _ := sub["ear_trustworthiness_vector"].(map[string]any)
	if claims["eat_profile"] != "tag:ietf.org,2026:rats/ear#04" {
		t.Errorf("eat_profile = %v, want draft 04", claims["eat_profile"])
	}
	if claims["ear_status"] != "warning" || sub["ear_status"] != "warning" {
		t.Errorf("ear_status = %v, and %v in the submodule; want warning", claims["ear_status"], sub["ear_status"])
	}
	if vector["hardware"] != 32. || vector["executables"] != 3. || vector["runtime-opaque"] != 2. || len(vector) != 3 {
		t.Errorf("vector = %v, want only hardware 32, executables 3 and runtime-opaque 2", vector)
	}
	if claims["ear_verifier_id"].(map[string]any)["build"] != "build 1" {
		t.Errorf("ear_verifier_id = %v, want build 1", claims["ear_verifier_id"])
	}
	if claims["eat_nonce"] != "YSBub25jZSBvZiB0aGlzIHJlbHlpbmcgcGFydHk=" {
		t.Errorf("eat_nonce = %v, want %q in padded Base64", claims["eat_nonce"], nonce)
	}
}

// The identity key also signs CBOR arrays. A token's signing input starts differently, so neither can pass as the other.
func TestSigningInputDiffersFromCBORStatements(t *testing.T) {
	t.Parallel()
	spy := &spySigner{signer: newSigner(1)}
	if _, err := Issue(spy, newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)); err != nil {
		t.Fatal(err)
	}
	if !bytes.HasPrefix(spy.message, []byte("eyJ")) || spy.message[0] >= 0x80 {
		t.Errorf("signed %.20q", spy.message)
	}
}

type spySigner struct {
	signer
	message []byte
	fault   func([]byte) ([]byte, error)
}

func (s *spySigner) Sign(message []byte) ([]byte, error) {
	s.message = bytes.Clone(message)
	sig, err := s.signer.Sign(message)
	if s.fault != nil {
		return s.fault(sig)
	}
	return sig, err
}

func TestIssueRefuses(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		change func(*Statement)
		want   error
	}{
		"zero":                 {func(s *Statement) { *s = Statement{} }, ErrInput},
		"no issuer":            {func(s *Statement) { s.Issuer = "" }, ErrInput},
		"long build":           {func(s *Statement) { s.Verifier.Build = strings.Repeat("b", maxText+1) }, ErrInput},
		"no time":              {func(s *Statement) { s.IssuedAt = time.Time{} }, ErrInput},
		"over at once":         {func(s *Statement) { s.Expires = s.IssuedAt }, ErrInput},
		"too long":             {func(s *Statement) { s.Expires = s.IssuedAt.Add(MaxLifetime + time.Second) }, ErrInput},
		"short nonce":          {func(s *Statement) { s.Nonce = make([]byte, 7) }, ErrInput},
		"empty nonce":          {func(s *Statement) { s.Nonce = []byte{} }, ErrInput},
		"long nonce":           {func(s *Statement) { s.Nonce = make([]byte, 65) }, ErrInput},
		"better than vector":   {func(s *Statement) { s.Appraisal.Vector.Hardware = 96 }, ErrInconsistent},
		"none over a warning":  {func(s *Statement) { s.Appraisal.Vector.Hardware, s.Appraisal.Status = 32, None }, ErrInconsistent},
		"no such status":       {func(s *Statement) { s.Appraisal.Status = 3 }, ErrInconsistent},
		"affirms without":      {func(s *Statement) { s.Appraisal.PolicyIDs = nil }, ErrInconsistent},
		"affirms with failure": {func(s *Statement) { s.Appraisal.Verdict.Failures = []Failure{{Clause: "C"}} }, ErrInconsistent},
		"affirms refused":      {func(s *Statement) { s.Appraisal.Verdict.OK = false }, ErrInconsistent},
		"affirms unverified":   {func(s *Statement) { s.Appraisal.Label, s.Appraisal.Claims = LabelUnverified, nil }, ErrInconsistent},
		"no claims":            {func(s *Statement) { s.Appraisal.Claims = nil }, ErrInconsistent},
		"unknown label":        {func(s *Statement) { s.Appraisal.Label = "sev" }, ErrMalformed},
		"nameless policy":      {func(s *Statement) { s.Appraisal.PolicyIDs = []string{""} }, ErrMalformed},
		"oversized":            {func(s *Statement) { s.Appraisal.Verdict.Constraint = strings.Repeat("c", MaxToken) }, ErrTooLarge},
	} {
		st := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
		tc.change(&st)
		token, err := Issue(newSigner(1), st)
		if !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
		if token != "" {
			t.Errorf("%s: Issue returned a token, want none (error: %v)", name, err)
		}
	}
	good := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
	if token, err := Issue(nil, good); !errors.Is(err, ErrInput) || token != "" {
		t.Errorf("no signer: %v", err)
	}
	// Issue must not publish a faulty signature, because faulty Ed25519 signatures can reveal the key.
	for name, fault := range map[string]func([]byte) ([]byte, error){
		"flipped": func(sig []byte) ([]byte, error) { sig[40] ^= 1; return sig, nil },
		"short":   func(sig []byte) ([]byte, error) { return sig[:63], nil },
	} {
		if token, err := Issue(&spySigner{signer: newSigner(1), fault: fault}, good); !errors.Is(err, ErrSignature) || token != "" {
			t.Errorf("%s signature: %v", name, err)
		}
	}
	broken := errors.New("broken")
	if _, err := Issue(&spySigner{signer: newSigner(1), fault: func([]byte) ([]byte, error) { return nil, broken }}, good); !errors.Is(err, broken) {
		t.Errorf("failing signer: %v", err)
	}
}

func TestKeys(t *testing.T) {
	t.Parallel()
	one, two := newSigner(1), newSigner(2)
	both := publicKeysOf(t, one, two)
	raw := must[[]byte](t)(json.Marshal(map[string]any{"keys": both.JWKs()}))
	back := must[Keys](t)(ParseKeys(raw))
	for _, s := range []signer{one, two} {
		if _, err := Verify(must[string](t)(Issue(s, newStatement(t, sgxClaims(attest.StatusUpToDate), accepted))), back, now, nonce); err != nil {
			t.Error(err)
		}
	}
	// RFC 8037, appendix A.3: the thumbprint of its example key.
	rfc := must[Keys](t)(ParseKeys([]byte(`{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",` +
		`"kid":"kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k","alg":"EdDSA","use":"sig"}]}`)))
	if id, err := KeyID(rfc.keys[0].key); err != nil || id != "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k" {
		t.Errorf("thumbprint %s %v", id, err)
	}
	text := string(raw)
	for name, bad := range map[string]string{
		"empty": "", "no keys": `{"keys":[]}`, "null": "null", "array": "[]", "trailing": text + "{}",
		"repeated key":  strings.Replace(text, `{"keys":[`, `{"keys":[],"keys":[`, 1),
		"unknown":       strings.Replace(text, `"kty"`, `"d":"AA","kty"`, 1),
		"other type":    strings.Replace(text, `OKP`, `oct`, 1),
		"other curve":   strings.Replace(text, `Ed25519`, `X25519`, 1),
		"other alg":     strings.Replace(text, `EdDSA`, `HS256`, 1),
		"other use":     strings.Replace(text, `"use":"sig"`, `"use":"enc"`, 1),
		"other kid":     strings.Replace(text, both.keys[0].id, both.keys[1].id, 1),
		"short x":       strings.Replace(text, `"x":"`, `"x":"A`, 1),
		"the same keys": string(must[[]byte](t)(json.Marshal(map[string]any{"keys": append(publicKeysOf(t, one).JWKs(), publicKeysOf(t, one).JWKs()...)}))),
	} {
		if k, err := ParseKeys([]byte(bad)); err == nil || !k.IsZero() {
			t.Errorf("%s: accepted", name)
		}
	}
	if _, err := ParseKeys(make([]byte, MaxKeySet+1)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("oversized: %v", err)
	}
	for name, list := range map[string][]ed25519.PublicKey{
		"none": nil, "nil key": {nil}, "short": {make([]byte, 31)}, "low order": {make([]byte, 32)}, "twice": {one.Public(), one.Public()}, "many": make([]ed25519.PublicKey, MaxKeys+1),
	} {
		if k, err := NewKeys(list...); !errors.Is(err, ErrInput) || !k.IsZero() {
			t.Errorf("NewKeys, %s: got %v, want ErrInput and no keys", name, err)
		}
	}
}
