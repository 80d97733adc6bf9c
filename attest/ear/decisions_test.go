package ear

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
)

// Each limit on a token's iat, nbf and exp is tested at the boundary and one second beyond it.
func TestTimes(t *testing.T) {
	t.Parallel()
	const at, day, far = 2_000_000_000, int64(MaxLifetime / time.Second), 1 << 40
	leeway := int64(Leeway / time.Second)
	for name, tt := range map[string]struct {
		issued, start, end int64
		want               error
	}{
		"good":                     {at, at, at + 1, nil},
		"as long as may be":        {at, at, at + day, nil},
		"too long":                 {at, at, at + day + 1, ErrMalformed},
		"valid a second before":    {at, at - 1, at + 1, ErrMalformed},
		"valid later than issued":  {at - 1, at, at + 1, nil},
		"over":                     {at - 1, at - 1, at, ErrExpired},
		"never":                    {at, at, at, ErrMalformed},
		"issued at no time":        {0, 1, 2, ErrMalformed},
		"issued in the first year": {1, 1, 2, ErrExpired},
		"issued before time":       {-1, 1, 2, ErrMalformed},
		"a clock behind":           {at + leeway, at + leeway, at + leeway + 1, nil},
		"a clock too far behind":   {at + leeway + 1, at + leeway + 1, at + leeway + 2, ErrNotYetValid},
		"far off":                  {far - 1, far - 1, far, ErrNotYetValid},
		"too far off":              {far, far, far + 1, ErrMalformed},
	} {
		o := object{}
		for name, n := range map[string]int64{"iat": tt.issued, "nbf": tt.start, "exp": tt.end} {
			o[name] = json.RawMessage(fmt.Sprint(n))
		}
		var r Result
		if err := r.checkTimes(o, time.Unix(at, 0)); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

// A required field must not be null or missing. If that were read as false, a debug enclave could pass as a production one.
func TestNullIsNoValue(t *testing.T) {
	t.Parallel()
	for text, good := range map[string]bool{`{"debug":false}`: true, `{"debug":null}`: false, `{}`: false, `{"Debug":false}`: false} {
		o, err := parseObject([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		var debug bool
		err = o.readRequired("debug", &debug)
		if (err == nil) != good {
			t.Errorf("read debug from %s: error = %v, want success: %t", text, err, good)
		}
		if err != nil && !errors.Is(err, ErrMalformed) {
			t.Errorf("read debug from %s: got %v, want ErrMalformed", text, err)
		}
	}
}

// Issue accepts a statement at each of its limits, and refuses one beyond them.
func TestStatementBounds(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	long := strings.Repeat("x", maxText)
	for name, tt := range map[string]struct {
		change func(*Statement)
		good   bool
	}{
		"issuer":          {func(st *Statement) { st.Issuer = long }, true},
		"long issuer":     {func(st *Statement) { st.Issuer = long + "x" }, false},
		"no issuer":       {func(st *Statement) { st.Issuer = "" }, false},
		"developer":       {func(st *Statement) { st.Verifier.Developer = long }, true},
		"no developer":    {func(st *Statement) { st.Verifier.Developer = "" }, false},
		"no build":        {func(st *Statement) { st.Verifier.Build = "" }, false},
		"a day":           {func(st *Statement) { st.Expires = st.IssuedAt.Add(MaxLifetime) }, true},
		"more than a day": {func(st *Statement) { st.Expires = st.IssuedAt.Add(MaxLifetime + time.Second) }, false},
		"no time":         {func(st *Statement) { st.Expires = st.IssuedAt }, false},
		"before time":     {func(st *Statement) { st.IssuedAt, st.Expires = time.Unix(0, 0), time.Unix(1, 0) }, false},
		"shortest nonce":  {func(st *Statement) { st.Nonce = make([]byte, MinNonce) }, true},
		"longest nonce":   {func(st *Statement) { st.Nonce = make([]byte, MaxNonce) }, true},
		"short nonce":     {func(st *Statement) { st.Nonce = make([]byte, MinNonce-1) }, false},
		"long nonce":      {func(st *Statement) { st.Nonce = make([]byte, MaxNonce+1) }, false},
		"no nonce":        {func(st *Statement) { st.Nonce = nil }, true},
	} {
		st := newStatement(t, sgxClaims(attest.StatusUpToDate), accepted)
		tt.change(&st)
		token, err := Issue(s, st)
		if (err == nil) != tt.good || (token == "") == tt.good {
			t.Errorf("Issue, %s: got %q, %v; want success: %t", name, token, err, tt.good)
			continue
		}
		if err != nil && !errors.Is(err, ErrInput) {
			t.Errorf("Issue, %s: got %v, want ErrInput", name, err)
			continue
		}
		if !tt.good {
			continue
		}
		if _, err := VerifyAnyNonce(token, publicKeysOf(t, s), st.IssuedAt); err != nil {
			t.Errorf("%s: issued and not verified: %v", name, err)
		}
	}
}

// checkConsistency, which both the issuer and the verifier use, refuses an appraisal whose parts contradict each other.
func TestAppraisalContradictions(t *testing.T) {
	t.Parallel()
	good := func(c attest.Claims, p Policy) Appraisal { return must[Appraisal](t)(Appraise(c, p)) }
	sgx := good(sgxClaims(attest.StatusUpToDate), accepted)
	for name, tt := range map[string]struct {
		from   Appraisal
		change func(*Appraisal)
		want   error
	}{
		"as it is":                     {sgx, func(*Appraisal) {}, nil},
		"a TD":                         {good(tdxClaims(attest.StatusUpToDate), accepted), func(*Appraisal) {}, nil},
		"rejected":                     {Reject(attest.StageChain), func(*Appraisal) {}, nil},
		"another label":                {sgx, func(a *Appraisal) { a.Label = "sev" }, ErrMalformed},
		"no claims":                    {sgx, func(a *Appraisal) { a.Claims = nil }, ErrInconsistent},
		"claims without evidence":      {Reject(attest.StageChain), func(a *Appraisal) { a.Claims = sgx.Claims }, ErrInconsistent},
		"an unknown status":            {sgx, func(a *Appraisal) { a.Status = 7 }, ErrInconsistent},
		"better than its vector":       {sgx, func(a *Appraisal) { a.Vector.Hardware = KnownVulnerabilities }, ErrInconsistent},
		"none over a warning":          {sgx, func(a *Appraisal) { a.Status, a.Vector.Hardware = None, KnownVulnerabilities }, ErrInconsistent},
		"none over a clean vector":     {sgx, func(a *Appraisal) { a.Status = None }, nil},
		"warning, with a warning":      {sgx, func(a *Appraisal) { a.Status, a.Vector.Hardware = Warning, KnownVulnerabilities }, nil},
		"affirming without a policy":   {sgx, func(a *Appraisal) { a.PolicyIDs = nil }, ErrInconsistent},
		"affirming a failure":          {sgx, func(a *Appraisal) { a.Verdict.Failures = []Failure{{}} }, ErrInconsistent},
		"affirming a refusal":          {sgx, func(a *Appraisal) { a.Verdict.OK = false }, ErrInconsistent},
		"affirming nothing":            {sgx, func(a *Appraisal) { a.Vector = Vector{} }, ErrInconsistent},
		"refused, with a warning":      {sgx, func(a *Appraisal) { a.Verdict.OK, a.Status = false, Warning }, ErrInconsistent},
		"refused":                      {sgx, func(a *Appraisal) { a.Verdict.OK, a.Status = false, Contraindicated }, nil},
		"accepted without evidence":    {Reject(attest.StageCollateral), func(a *Appraisal) { a.Verdict.OK = true }, ErrInconsistent},
		"as many policies as may be":   {sgx, func(a *Appraisal) { a.PolicyIDs = slices.Repeat([]string{"p"}, maxPolicies) }, nil},
		"a policy too many":            {sgx, func(a *Appraisal) { a.PolicyIDs = slices.Repeat([]string{"p"}, maxPolicies+1) }, ErrMalformed},
		"a policy without a name":      {sgx, func(a *Appraisal) { a.PolicyIDs = []string{"p", ""} }, ErrMalformed},
		"a short nonce of evidence":    {sgx, func(a *Appraisal) { a.EvidenceNonce = make([]byte, MinNonce-1) }, ErrMalformed},
		"the longest one of evidence":  {sgx, func(a *Appraisal) { a.EvidenceNonce = make([]byte, MaxNonce) }, nil},
		"a nonce of evidence too long": {sgx, func(a *Appraisal) { a.EvidenceNonce = make([]byte, MaxNonce+1) }, ErrMalformed},
	} {
		a := tt.from
		tt.change(&a)
		if err := a.checkConsistency(); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", name, err, tt.want)
		}
	}
}

// Appraise requires the report of the claimed TEE, and a policy ID for any policy decision.
func TestAppraiseRequiresCompleteClaims(t *testing.T) {
	t.Parallel()
	sgx, tdx := sgxClaims(attest.StatusUpToDate), tdxClaims(attest.StatusUpToDate)
	for name, tt := range map[string]struct {
		claims func(*attest.Claims)
		from   attest.Claims
		policy Policy
		good   bool
	}{
		"SGX":                          {func(*attest.Claims) {}, sgx, Policy{}, true},
		"TDX":                          {func(*attest.Claims) {}, tdx, Policy{}, true},
		"SGX without its":              {func(c *attest.Claims) { c.SGX = nil }, sgx, Policy{}, false},
		"TDX without its":              {func(c *attest.Claims) { c.TDX = nil }, tdx, Policy{}, false},
		"TDX called SGX":               {func(c *attest.Claims) { c.TEE = attest.SGX }, tdx, Policy{}, false},
		"SGX called TDX":               {func(c *attest.Claims) { c.TEE = attest.TDX }, sgx, Policy{}, false},
		"accepted without a policy id": {func(*attest.Claims) {}, sgx, Policy{Accepted: true}, false},
		"refused without a policy id":  {func(*attest.Claims) {}, sgx, Policy{Failures: []Failure{{}}}, false},
		"code without a policy id":     {func(*attest.Claims) {}, sgx, Policy{Executables: ApprovedAtBoot}, false},
		"code of another day":          {func(*attest.Claims) {}, sgx, Policy{ID: "p", Executables: 99}, false},
	} {
		c := tt.from
		tt.claims(&c)
		a, err := Appraise(c, tt.policy)
		if (err == nil) != tt.good {
			t.Errorf("Appraise, %s: error = %v, want success: %t", name, err, tt.good)
		}
		if err != nil && (!errors.Is(err, ErrInput) || a.Label != "") {
			t.Errorf("Appraise, %s: got %+v, %v; want no appraisal and ErrInput", name, a, err)
		}
	}
}

// Tokens and key sets may be as large as their limits.
func TestLargestDocuments(t *testing.T) {
	t.Parallel()
	s := newSigner(1)
	k := publicKeysOf(t, s)
	parts := strings.Split(must[string](t)(Issue(s, newStatement(t, sgxClaims(attest.StatusUpToDate), accepted))), ".")
	header, payload := must[[]byte](t)(base64.RawURLEncoding.DecodeString(parts[0])), must[[]byte](t)(base64.RawURLEncoding.DecodeString(parts[1]))
	// The length of Base64 text is never 1 modulo 4, so the largest token here has MaxToken-1 bytes.
	spareBytes := MaxToken - 1 - len(parts[0]) - len(parts[2]) - 2
	const member = `{"x":"",`
	filler := strings.Repeat("x", spareBytes*3/4-len(payload)-len(member)+1)
	for _, more := range []int{0, 1} {
		token := forgeToken(s, string(header), `{"x":"`+filler+strings.Repeat("x", more)+`",`+string(payload[1:]))
		_, err := Verify(token, k, now, nonce)
		if more == 0 && (len(token) != MaxToken-1 || err != nil) {
			t.Errorf("token of %d bytes: error = %v, want %d bytes and success", len(token), err, MaxToken-1)
		}
		if more == 1 && !errors.Is(err, ErrTooLarge) {
			t.Errorf("token of %d bytes: got %v, want ErrTooLarge", len(token), err)
		}
	}
	var many []signer
	for i := range MaxKeys {
		many = append(many, newSigner(byte(i+1)))
	}
	set := must[[]byte](t)(json.Marshal(map[string]any{"keys": publicKeysOf(t, many...).JWKs()}))
	full := append(set, bytes.Repeat([]byte(" "), MaxKeySet-len(set))...)
	if got, err := ParseKeys(full); err != nil || len(got.keys) != MaxKeys {
		t.Errorf("%d keys, %v", len(got.keys), err)
	}
}
