package ear

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/claviger/claviger/attest"
)

func encodeSegment(raw string) string { return base64.RawURLEncoding.EncodeToString([]byte(raw)) }

// forgeToken signs any header and payload with the cluster's own key: what a fault in the issuer, or another use of the key,
// could at worst produce.
func forgeToken(s signer, header, payload string) string {
	input := encodeSegment(header) + "." + encodeSegment(payload)
	sig, _ := s.Sign([]byte(input))
	return input + "." + encodeSegment(string(sig))
}

// checkRefused checks that Verify fails with want and no result. VerifyAnyNonce must fail too, unless only the nonce is wrong.
func checkRefused(t *testing.T, name, token string, k Keys, at time.Time, want error) {
	t.Helper()
	if r, err := Verify(token, k, at, nonce); !errors.Is(err, want) || r != nil {
		t.Errorf("%s: %v, want %v", name, err, want)
	}
	r, err := VerifyAnyNonce(token, k, at)
	if err == nil && !errors.Is(want, ErrNonce) {
		t.Errorf("%s: VerifyAnyNonce accepted the token, want %v", name, want)
	}
	if err != nil && r != nil {
		t.Errorf("%s: VerifyAnyNonce returned a result with the error %v", name, err)
	}
}

// An attacker cannot use the JWT header to choose another algorithm, key or token type.
func TestHeaderAttacks(t *testing.T) {
	t.Parallel()
	for _, name := range []Algorithm{EdDSA, Ed25519} {
		t.Run(string(name), func(t *testing.T) { headerAttacks(t, name) })
	}
}

func headerAttacks(t *testing.T, name Algorithm) {
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	st := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
	st.Algorithm = name
	token := must[string](t)(Issue(s, st))
	parts := strings.Split(token, ".")
	raw, _ := base64.RawURLEncoding.DecodeString(parts[1])
	payload, kid := string(raw), k.keys[0].id
	good := `{"alg":"` + string(name) + `","kid":"` + kid + `","typ":"eat+jwt"}`
	if forgeToken(s, good, payload) != token {
		t.Fatalf("the issued token does not have the expected header %s", good)
	}

	for _, alg := range []string{"none", "None", "NONE", "", "eddsa", "ED25519", "Ed448", "ES256"} {
		header := strings.Replace(good, string(name), alg, 1)
		checkRefused(t, "alg "+alg+", signed", forgeToken(s, header, payload), k, now, ErrAlgorithm)
		checkRefused(t, "alg "+alg+", unsigned", encodeSegment(header)+"."+parts[1]+".", k, now, ErrMalformed)
		checkRefused(t, "alg "+alg+", any signature", encodeSegment(header)+"."+parts[1]+"."+parts[2], k, now, ErrAlgorithm)
	}
	// The public key as the secret of an HMAC: as bytes, and as the texts it is published in.
	jwk := string(must[[]byte](t)(json.Marshal(k.JWKs()[0])))
	for _, alg := range []string{"HS256", "HS384", "HS512"} {
		for _, secret := range []string{string(s.Public()), base64.RawURLEncoding.EncodeToString(s.Public()), jwk} {
			input := encodeSegment(strings.Replace(good, string(name), alg, 1)) + "." + parts[1]
			mac := hmac.New(sha256.New, []byte(secret))
			mac.Write([]byte(input))
			checkRefused(t, alg+" with the public key", input+"."+encodeSegment(string(mac.Sum(nil))), k, now, ErrAlgorithm)
		}
	}
	signer := must[jose.Signer](t)(jose.NewSigner(jose.SigningKey{Algorithm: jose.HS256, Key: []byte(s.Public())}, new(jose.SignerOptions).WithType(tokenType)))
	jws := must[*jose.JSONWebSignature](t)(signer.Sign(raw))
	checkRefused(t, "HS256 by a library", must[string](t)(jws.CompactSerialize()), k, now, ErrAlgorithm)

	other := newSigner(66)
	otherID := publicKeysOf(t, other).keys[0].id
	for name, tc := range map[string]struct {
		token string
		want  error
	}{
		"another cluster's token":     {forgeToken(other, strings.Replace(good, kid, otherID, 1), payload), ErrKey},
		"another key under our kid":   {forgeToken(other, good, payload), ErrSignature},
		"our key under another kid":   {forgeToken(s, strings.Replace(good, kid, otherID, 1), payload), ErrKey},
		"no kid":                      {forgeToken(s, `{"alg":"`+string(name)+`","typ":"eat+jwt"}`, payload), ErrKey},
		"kid of a path":               {forgeToken(s, strings.Replace(good, kid, "../../dev/null", 1), payload), ErrKey},
		"no typ":                      {forgeToken(s, `{"alg":"`+string(name)+`","kid":"`+kid+`"}`, payload), ErrType},
		"typ JWT":                     {forgeToken(s, strings.Replace(good, "eat+jwt", "JWT", 1), payload), ErrType},
		"typ in capitals":             {forgeToken(s, strings.Replace(good, "eat+jwt", "EAT+JWT", 1), payload), ErrType},
		"cty beside typ":              {forgeToken(s, strings.Replace(good, `"alg"`, `"cty":"JWT","alg"`, 1), payload), ErrType},
		"embedded key":                {forgeToken(other, strings.Replace(good, `"kid"`, `"jwk":`+string(must[[]byte](t)(json.Marshal(publicKeysOf(t, other).JWKs()[0])))+`,"kid"`, 1), payload), ErrType},
		"key by URL":                  {forgeToken(s, strings.Replace(good, `"alg"`, `"jku":"https://example.org/jwks.json","alg"`, 1), payload), ErrType},
		"critical parameter":          {forgeToken(s, strings.Replace(good, `"alg"`, `"crit":["exp"],"alg"`, 1), payload), ErrType},
		"alg twice, the last is good": {forgeToken(s, strings.Replace(good, `{`, `{"alg":"none",`, 1), payload), ErrMalformed},
		"blank in the header":         {forgeToken(s, strings.Replace(good, `,`, `, `, 1), payload), ErrType},
		"payload not ours":            {parts[0] + "." + encodeSegment(strings.Replace(payload, `"iat"`, `"IAT"`, 1)) + "." + parts[2], ErrSignature},
	} {
		checkRefused(t, name, tc.token, k, now, tc.want)
	}
	checkRefused(t, "zero keys", token, Keys{}, now, ErrInput)
	checkRefused(t, "no time", token, k, time.Time{}, ErrInput)
}

// Only the canonical compact encoding of a token is accepted.
func TestEncodingAttacks(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	token := must[string](t)(Issue(s, newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)))
	parts := strings.Split(token, ".")
	trailing := func(part string) string { // sets an unused bit of the last character
		const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
		last := strings.IndexByte(alphabet, part[len(part)-1])
		return part[:len(part)-1] + string(alphabet[last|1])
	}
	sig := trailing(parts[2]) // 64 bytes leave four unused bits
	if sig == parts[2] {
		t.Fatal("the attack changes nothing")
	}
	for name, bad := range map[string]string{
		"empty": "", "one part": parts[0], "two parts": parts[0] + "." + parts[1], "four parts": token + ".", "no payload": parts[0] + ".." + parts[2],
		"padding": token + "==", "line end": token + "\n", "line end inside": parts[0] + "." + parts[1][:9] + "\r\n" + parts[1][9:] + "." + parts[2],
		"blank": " " + token, "standard alphabet": strings.ReplaceAll(strings.ReplaceAll(token, "-", "+"), "_", "/") + "+", "unused bits": parts[0] + "." + parts[1] + "." + sig,
		"JSON form": `{"payload":"` + parts[1] + `","protected":"` + parts[0] + `","signature":"` + parts[2] + `"}`,
	} {
		checkRefused(t, name, bad, k, now, ErrMalformed)
	}
	checkRefused(t, "oversized", strings.Repeat("A", MaxToken+1), k, now, ErrTooLarge)
	checkRefused(t, "as large as may be", strings.Repeat("A", MaxToken), k, now, ErrMalformed)
	for i := 0; i < len(token); i += 7 {
		flipped := []byte(token)
		flipped[i] ^= 1
		if r, err := VerifyAnyNonce(string(flipped), k, now); err == nil || r != nil {
			t.Fatalf("accepted with byte %d changed", i)
		}
	}
}

func TestTimeAndNonce(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	st := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
	token := must[string](t)(Issue(s, st))
	for name, tc := range map[string]struct {
		at   time.Time
		want error
	}{
		"at issue": {now, nil}, "a slow clock": {now.Add(-Leeway), nil}, "last second": {st.Expires.Add(-time.Nanosecond), nil},
		"at expiry": {st.Expires, ErrExpired}, "long after": {now.AddDate(1, 0, 0), ErrExpired}, "too early": {now.Add(-Leeway - time.Second), ErrNotYetValid},
	} {
		if r, err := Verify(token, k, tc.at, nonce); !errors.Is(err, tc.want) || (r == nil) != (tc.want != nil) {
			t.Errorf("Verify, %s: got %v, want %v, and a result only on success", name, err, tc.want)
		}
	}
	st.Nonce = nil
	without := must[string](t)(Issue(s, st))
	for name, tc := range map[string]struct {
		token string
		nonce []byte
		want  error
	}{
		"another": {token, []byte("a nonce of another party     "), ErrNonce}, "prefix": {token, nonce[:8], ErrNonce}, "none expected": {token, nil, ErrNonce},
		"none given": {without, nonce, ErrNonce}, "neither": {without, nil, nil}, "empty": {token, []byte{}, ErrInput}, "short": {token, nonce[:7], ErrInput},
		"long": {token, make([]byte, 65), ErrInput},
	} {
		if r, err := Verify(tc.token, k, now, tc.nonce); !errors.Is(err, tc.want) || (r == nil) != (tc.want != nil) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
	}
}

// Malformed or inconsistent payloads are refused even with a valid signature.
func TestPayloadAttacks(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	token := must[string](t)(Issue(s, newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)))
	parts := strings.Split(token, ".")
	raw, _ := base64.RawURLEncoding.DecodeString(parts[1])
	header, _ := base64.RawURLEncoding.DecodeString(parts[0])
	good := string(raw)
	edits := map[string]struct {
		from, to string
		want     error
	}{
		"profile of another draft":   {"rats/ear#04", "rats/ear#03", ErrMalformed},
		"no profile":                 {`"eat_profile"`, `"eat_Profile"`, ErrMalformed},
		"no exp":                     {`"exp"`, `"Exp"`, ErrMalformed},
		"exp null":                   {`"exp":1772367000`, `"exp":null`, ErrMalformed},
		"exp as a float":             {`"exp":1772367000`, `"exp":1772367000.5`, ErrMalformed},
		"exp with an exponent":       {`"exp":1772367000`, `"exp":2e9`, ErrMalformed},
		"exp as text":                {`"exp":1772367000`, `"exp":"1772367000"`, ErrMalformed},
		"exp beyond the limit":       {`"exp":1772367000`, `"exp":1772967000`, ErrMalformed},
		"exp far off":                {`"exp":1772367000`, `"exp":9223372036854775807`, ErrMalformed},
		"exp before nbf":             {`"exp":1772367000`, `"exp":1772366400`, ErrMalformed},
		"no nbf":                     {`"nbf"`, `"NBF"`, ErrMalformed},
		"no iat":                     {`"iat"`, `"iAt"`, ErrMalformed},
		"no issuer":                  {`"iss"`, `"ISS"`, ErrMalformed},
		"empty issuer":               {`"iss":"urn:claviger:cluster:00"`, `"iss":""`, ErrMalformed},
		"verifier without developer": {`"developer":"`, `"developer":"","x":"`, ErrMalformed},
		"verifier without build":     {`"build":"`, `"build":"","x":"`, ErrMalformed},
		"exp twice":                  {`"exp":`, `"exp":1772367001,"exp":`, ErrMalformed},
		"status twice below":         {`"ear_status":"affirming","ear_trust`, `"ear_status":"affirming","ear_status":"none","ear_trust`, ErrMalformed},
		"nonce null":                 {`"eat_nonce":"YSBu`, `"eat_nonce":null,"x":"YSBu`, ErrMalformed},
		"nonce without padding":      {`cGFydHk="`, `cGFydHk"`, ErrMalformed},
		"two submodules":             {`"submods":{`, `"submods":{"tdx":{},`, ErrMalformed},
		"no submodule":               {`"submods":{"sgx"`, `"submods":{},"x":{"sgx"`, ErrMalformed},
		"label of another kind":      {`"submods":{"sgx"`, `"submods":{"tdx"`, ErrInconsistent},
		"unverified, affirming":      {`"submods":{"sgx"`, `"submods":{"evidence"`, ErrInconsistent},
		"no vector":                  {`"ear_trustworthiness_vector"`, `"ear_vector"`, ErrMalformed},
		"vector contraindicates":     {`"hardware":2`, `"hardware":96`, ErrInconsistent},
		"vector warns":               {`"hardware":2`, `"hardware":32`, ErrInconsistent},
		"unknown claim refuses":      {`"hardware":2`, `"later":99,"hardware":2`, ErrMalformed},
		"status only on top":         {`"sgx":{"ear_status":"affirming"`, `"sgx":{"ear_status":"none"`, ErrInconsistent},
		"status unknown":             {`"sgx":{"ear_status":"affirming"`, `"sgx":{"ear_status":"excellent"`, ErrMalformed},
		"status as a number":         {`"sgx":{"ear_status":"affirming"`, `"sgx":{"ear_status":2`, ErrMalformed},
		"no policy":                  {`"ear_appraisal_policy_ids"`, `"ear_policies"`, ErrInconsistent},
		"empty policy":               {`["urn:test:policy"]`, `[""]`, ErrMalformed},
		"verdict refuses":            {`"ok":true`, `"ok":false`, ErrInconsistent},
		"no verdict":                 {ClaimVerdict, "x", ErrMalformed},
		"no claims":                  {ClaimClaims, "x", ErrInconsistent},
		"claims null":                {`"` + ClaimClaims + `":{`, `"` + ClaimClaims + `":null,"x":{`, ErrMalformed},
		"debug, affirming":           {`"debug":false`, `"debug":true`, ErrInconsistent},
		"debug missing":              {`"debug":false`, `"Debug":false`, ErrMalformed},
		"measurement cut":            {`"mrenclave":"e1`, `"mrenclave":"`, ErrMalformed},
		"measurement in capitals":    {`"mrenclave":"e1`, `"mrenclave":"E1`, ErrMalformed},
		"nonce of other evidence":    {`"ear_verifier_claims"`, `"eat_nonce":"AAAAAAAAAAA=","ear_verifier_claims"`, ErrInconsistent},
		"nested":                     {`"nbf"`, `"x":` + strings.Repeat("[", 40) + strings.Repeat("]", 40) + `,"nbf"`, ErrMalformed},
	}
	for name, e := range edits {
		bad := strings.Replace(good, e.from, e.to, 1)
		if bad == good {
			t.Errorf("%s: the attack changes nothing", name)
			continue
		}
		checkRefused(t, name, forgeToken(s, string(header), bad), k, now, e.want)
	}
	for name, bad := range map[string]string{"trailing": good + "{}", "array": "[" + good + "]", "null": "null", "text": "x"} {
		checkRefused(t, name, forgeToken(s, string(header), bad), k, now, ErrMalformed)
	}
	// EAR: a receiver must ignore claims it does not know.
	later := strings.Replace(good, `"nbf"`, `"ear_device_topology":{"a":["b"]},"nbf"`, 1)
	if r, err := Verify(forgeToken(s, string(header), later), k, now, nonce); err != nil || !r.Affirms(accepted.ID) {
		t.Errorf("a claim of a later draft: %v", err)
	}
}

// Malformed TDX claims are refused even with a valid signature.
func TestPayloadAttacksTDX(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	token := must[string](t)(Issue(s, newStatement(t, tdxClaims(attest.StatusUpToDate), accepted)))
	parts := strings.Split(token, ".")
	raw, _ := base64.RawURLEncoding.DecodeString(parts[1])
	header, _ := base64.RawURLEncoding.DecodeString(parts[0])
	zeros := strings.Repeat("00", 48)
	for name, e := range map[string]struct{ from, to string }{
		"no MRTD":                 {`"mrtd"`, `"MRTD"`},
		"three RTMRs":             {`"rtmr":["` + zeros + `",`, `"rtmr":[`},
		"five RTMRs":              {`"rtmr":[`, `"rtmr":["` + zeros + `",`},
		"RTMR cut":                {`"rtmr":["00`, `"rtmr":["`},
		"no attributes":           {`"td_attributes"`, `"attributes"`},
		"no report":               {`"tdx":{"mr`, `"x":{"mr`},
		"two reports":             {`"tee":"tdx"`, `"sgx":{},"tee":"tdx"`},
		"no platform":             {`"platform":{"ca"`, `"x":{"ca"`},
		"platform not an id":      {`"platform":{`, `"platform":{"id":"00"},"x":{`},
		"no root":                 {`"root":{`, `"x":{`},
		"simulated claim missing": {`"simulated":false`, `"x":false`},
		"no TCB":                  {`"tcb":{`, `"x":{`},
		"TEE unknown":             {`"tee":"tdx"`, `"tee":"sev"`},
	} {
		bad := strings.Replace(string(raw), e.from, e.to, 1)
		if bad == string(raw) {
			t.Errorf("%s: the attack changes nothing", name)
		}
		checkRefused(t, name, forgeToken(s, string(header), bad), k, now, ErrMalformed)
	}
}

// A debug enclave never gets a result that a production enclave could have.
func TestDebugPresentedAsProduction(t *testing.T) {
	t.Parallel()
	s, k := newSigner(1), publicKeysOf(t, newSigner(1))
	c := sgxClaims(attest.StatusUpToDate)
	c.Debug = true
	c.SGX.Attributes[0] |= 2
	st := newStatement(t, c, accepted) // the policy allows debug enclaves, on purpose or by mistake
	r := must[*Result](t)(Verify(must[string](t)(Issue(s, st)), k, now, nonce))
	if r.Affirms(accepted.ID) || r.Appraisal.Status != Contraindicated || !r.Evidence.Debug || r.Appraisal.Vector.RuntimeOpaque != 96 {
		t.Errorf("debug enclave: appraisal = %+v, want contraindicated with runtime-opaque 96", r.Appraisal)
	}
	st.Appraisal.Status = Affirming
	if token, err := Issue(s, st); !errors.Is(err, ErrInconsistent) || token != "" {
		t.Errorf("issued: %v", err)
	}
	st.Appraisal.Vector = Vector{Hardware: 2, Configuration: 3, Executables: 3, RuntimeOpaque: 2}
	if token, err := Issue(s, st); !errors.Is(err, ErrInconsistent) || token != "" {
		t.Errorf("issued with a clean vector: %v", err)
	}
}

func FuzzVerify(f *testing.F) {
	s := newSigner(1)
	k, _ := NewKeys(s.Public())
	for _, c := range []attest.Claims{sgxClaims(attest.StatusUpToDate), tdxClaims(attest.StatusOutOfDate)} {
		a, _ := Appraise(c, accepted)
		token, err := Issue(s, Statement{Issuer: "i", Verifier: VerifierID{"d", "b"}, IssuedAt: now, Expires: now.Add(time.Hour), Nonce: nonce, Appraisal: a})
		if err != nil {
			f.Fatal(err)
		}
		payload, _ := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
		f.Add(payload)
	}
	header, _ := base64.RawURLEncoding.DecodeString(k.keys[0].encodedHeader(EdDSA))
	// Each payload gets a valid signature. If it is accepted, issuing and verifying it again must give the same appraisal.
	f.Fuzz(func(t *testing.T, payload []byte) {
		r, err := VerifyAnyNonce(forgeToken(s, string(header), string(payload)), k, now)
		if err != nil {
			if r != nil {
				t.Fatal("got a result together with an error")
			}
			return
		}
		again, err := Issue(s, Statement{Issuer: r.Issuer, Verifier: r.Verifier, IssuedAt: r.IssuedAt, Expires: r.Expires, Nonce: r.Nonce, Appraisal: r.Appraisal, Algorithm: r.Algorithm})
		if err != nil {
			t.Fatal(err)
		}
		if back, err := VerifyAnyNonce(again, k, now); err != nil || back.Appraisal.Status != r.Appraisal.Status || back.Appraisal.Vector != r.Appraisal.Vector {
			t.Fatalf("reissued token = %+v, %v; want the appraisal %+v", back, err, r.Appraisal)
		}
	})
}

// A result in a later draft of EAR gets an error about its profile, before any error about what else that draft has
// changed, such as the tier "none".
func TestLaterDraft(t *testing.T) {
	t.Parallel()
	payload := []byte(`{"eat_profile":"tag:ietf.org,2026:rats/ear#05","iss":"x","submods":{}}`)
	o, err := parseObject(payload)
	if err != nil {
		t.Fatal(err)
	}
	if err := new(Result).readClaims(o); !errors.Is(err, ErrMalformed) || !strings.Contains(err.Error(), "rats/ear#05") || !strings.Contains(err.Error(), "update this program") {
		t.Errorf("later draft: got %v, want ErrMalformed that names the draft and advises an update", err)
	}
}
