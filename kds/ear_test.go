package kds

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ear"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/internal/oereport"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/policy"
)

var askersNonce = api.Nonce("chosen by the asker")

// pinnedKeys returns the cluster's keys as a relying party pins them.
func (w *world) pinnedKeys() ear.Keys {
	w.t.Helper()
	return must[ear.Keys](w.t)(ear.NewKeys(w.secrets.Identity().Public()))
}

// attestWithToken asks for a verdict and checks its token as a relying party would.
func (w *world) attestWithToken(req api.AttestRequest) (api.Verdict, *ear.Result) {
	w.t.Helper()
	v := must[api.Verdict](w.t)(w.service.Attest(w.t.Context(), req))
	return v, must[*ear.Result](w.t)(ear.Verify(v.Token, w.pinnedKeys(), w.clock, req.Nonce))
}

// oeReport wraps a quote in the header of an Open Enclave remote report: version 1, type 2, and the quote's size.
func oeReport(quote []byte) []byte {
	header := binary.LittleEndian.AppendUint32(nil, 1)
	header = binary.LittleEndian.AppendUint32(header, 2)
	header = binary.LittleEndian.AppendUint64(header, uint64(len(quote)))
	return append(header, quote...)
}

// For every kind of verdict, the EAR token agrees with the verdict.
func TestTokens(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	good, old := w.newPlatform("one", ""), w.newPlatform("old", attest.StatusOutOfDate)
	ask := func(p *simpki.Platform, constraint string, change ...func(*sgx.Report)) api.AttestRequest {
		ev := w.newEvidence(p, appReport(change...))
		return api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Constraint: constraint, Nonce: askersNonce}
	}
	with := func(req api.AttestRequest, change func(*api.AttestRequest)) api.AttestRequest {
		change(&req)
		return req
	}
	w.mustOperate(&api.Exceptions{Workloads: api.AcceptedFirmware{SGX: outdatedSince}})
	same, other := api.ReportData(binding), api.ReportData{9}
	const signer = "S:4949494949494949494949494949494949494949494949494949494949494949 PROD:7 "
	for name, c := range map[string]struct {
		req         api.AttestRequest
		ok          bool
		status      ear.Status
		executables ear.Value // 0: no claim, 1: unknown elements, 33: unrecognized, 96: contraindicated, 99: failed verification
		label       string    // the TEE, or "evidence" if the quote could not be verified
	}{
		"accepted":               {ask(good, constraint), true, ear.Affirming, ear.UnderSimulatedRoot, "sgx"},
		"no constraint":          {ask(good, ""), true, ear.None, 0, "sgx"},
		"other code":             {ask(good, nodePolicy), false, ear.Contraindicated, 33, "sgx"},
		"revoked version":        {ask(good, signer+"REVOKE:3"), false, ear.Contraindicated, 96, "sgx"},
		"version in force":       {ask(good, signer+"REVOKE:2"), true, ear.Affirming, ear.UnderSimulatedRoot, "sgx"},
		"other product":          {ask(good, strings.Replace(signer, "PROD:7", "PROD:8", 1)), false, ear.Contraindicated, 33, "sgx"},
		"old, tolerated":         {ask(old, constraint), true, ear.Warning, ear.UnderSimulatedRoot, "sgx"},
		"old, refused":           {ask(old, code+" SEC:SECURE"), false, ear.Contraindicated, ear.UnderSimulatedRoot, "sgx"},
		"old, no constraint":     {ask(old, ""), true, ear.Warning, 0, "sgx"},
		"revoked platform":       {ask(w.newPlatform("gone", attest.StatusRevoked), constraint), false, ear.Contraindicated, ear.UnderSimulatedRoot, "sgx"},
		"revoked, no constraint": {ask(w.newPlatform("gone", attest.StatusRevoked), ""), false, ear.Contraindicated, 0, "sgx"},
		"debug":                  {ask(good, constraint, enableDebug), false, ear.Contraindicated, ear.UnderSimulatedRoot, "sgx"},
		"debug, no constraint":   {ask(good, "", enableDebug), false, ear.Contraindicated, 0, "sgx"},
		"debug, tolerated":       {ask(good, code+" SEC:INSECURE", enableDebug), false, ear.Contraindicated, ear.UnderSimulatedRoot, "sgx"},
		"this channel":           {with(ask(good, constraint), func(r *api.AttestRequest) { r.ReportData = &same }), true, ear.Affirming, ear.UnderSimulatedRoot, "sgx"},
		"another channel":        {with(ask(good, constraint), func(r *api.AttestRequest) { r.ReportData = &other }), false, ear.Contraindicated, 0, "sgx"},
		"OE report":              {with(ask(good, constraint), func(r *api.AttestRequest) { r.Quote = oeReport(r.Quote) }), true, ear.Affirming, ear.UnderSimulatedRoot, "sgx"},
		"no nonce":               {with(ask(good, constraint), func(r *api.AttestRequest) { r.Nonce = nil }), true, ear.Affirming, ear.UnderSimulatedRoot, "sgx"},
		"cut":                    {with(ask(good, constraint), func(r *api.AttestRequest) { r.Quote = r.Quote[:400] }), false, ear.None, 1, "evidence"},
		"no collateral":          {with(ask(good, constraint), func(r *api.AttestRequest) { r.Collateral = nil }), false, ear.None, 0, "evidence"},
		"forged": {with(ask(good, constraint), func(r *api.AttestRequest) { r.Quote = slices.Clone(r.Quote); r.Quote[sgx.HeaderSize+64] ^= 1 }),
			false, ear.Contraindicated, 99, "evidence"},
	} {
		v, r := w.attestWithToken(c.req)
		a := r.Appraisal
		if v.OK != c.ok || a.Verdict.OK != c.ok {
			t.Errorf("%s: OK is %t in the verdict and %t in the token, want %t", name, v.OK, a.Verdict.OK, c.ok)
		}
		if a.Status != c.status {
			t.Errorf("%s: status = %v, want %v", name, a.Status, c.status)
		}
		if a.Vector.Executables != c.executables {
			t.Errorf("%s: executables = %v, want %v", name, a.Vector.Executables, c.executables)
		}
		if a.Label != c.label {
			t.Errorf("%s: label = %q, want %q", name, a.Label, c.label)
		}
		if a.Verdict.Code != string(v.Code) || a.Verdict.Stage != v.Stage || a.Verdict.Error != v.Error {
			t.Errorf("%s: the token has the reason %+v, want that of the verdict %+v", name, a.Verdict, v)
		}
		if a.Verdict.Constraint != v.Constraint {
			t.Errorf("%s: the token's constraint = %q, want %q", name, a.Verdict.Constraint, v.Constraint)
		}
		if a.Verdict.Epoch != v.Epoch {
			t.Errorf("%s: the token's epoch = %d, want %d", name, a.Verdict.Epoch, v.Epoch)
		}
		if v.Code == api.CodePolicyDenied && (len(v.Failures) == 0 || len(a.Verdict.Failures) != len(v.Failures) || a.Verdict.Failures[0].Clause != v.Failures[0].Clause) {
			t.Errorf("%s: failures %+v and %+v, want the same in token and verdict", name, a.Verdict.Failures, v.Failures)
		}
		if (r.Evidence != nil) != (c.label == "sgx") || r.Issuer != "urn:claviger:cluster:"+w.id.String() || r.Verifier.Developer != verifierDeveloper || !r.IssuedAt.Equal(start) {
			t.Errorf("%s: got %+v, want this cluster's issuer, developer and time, and evidence only if it was verified", name, r)
		}
		if demanded := c.req.ReportData != nil && v.Stage != "binding"; demanded != (a.EvidenceNonce != nil) {
			t.Errorf("%s: nonce of the evidence %x, want one: %t", name, a.EvidenceNonce, demanded)
		}
		// The token names one policy if a constraint was evaluated, and otherwise none.
		policies := map[bool]int{true: 1}[c.req.Constraint != "" && c.label == "sgx" && v.Stage == ""]
		if len(a.PolicyIDs) != policies {
			t.Errorf("%s: policies %v, want %d", name, a.PolicyIDs, policies)
		}
	}
	if len(w.store.kinds) != 0 {
		t.Errorf("tokens wrote %v, want no log entries", w.store.kinds)
	}
}

// If a TD's constraint pins only its firmware, the token reports the executables as unrecognized.
func TestTokenOfFirmwareOnly(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	body := tdx.Body{MRTD: [48]byte{0x7d}, RTMR: [4][48]byte{0: {0x70}, 1: {0x71}, 2: {0x72}}}
	body.TDAttributes[3] = 0x10 // SEPT_VE_DISABLE
	quote := must[[]byte](t)(w.newPlatform("one", "").QuoteTDX(body))
	c := must[*attest.Collateral](t)(w.pki.Collateral(attest.TDX, simpki.DefaultFMSPC, w.clock))
	mrtd, zeros := "TD:7d"+strings.Repeat("00", 47), strings.Repeat("00", 47)
	for text, want := range map[string]ear.Status{
		mrtd + " FIRMWARE_ONLY_UNSAFE":                                         ear.Warning,
		mrtd + " RTMR0:70" + zeros + " RTMR1:71" + zeros + " RTMR2:72" + zeros: ear.Affirming,
		mrtd + " RTMR0:70" + zeros + " RTMR1:71" + zeros + " RTMR2:73" + zeros: ear.Contraindicated,
	} {
		_, r := w.attestWithToken(api.AttestRequest{Quote: quote, Collateral: must[[]byte](t)(c.Marshal()), Constraint: text})
		if r.Appraisal.Status != want || (r.Appraisal.Vector.Executables == ear.Unrecognized) != (want != ear.Affirming) {
			t.Errorf("%.30s…: got %+v, want status %v, with recognized executables only if affirming", text, r.Appraisal, want)
		}
	}
}

// The token reports unrecognized executables for an SEV-SNP guest that is pinned only by its firmware, and for an Azure VM with
// another boot loader.
func TestTokenForAMDAndAzureEvidence(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	guest := must[[]byte](t)(p.QuoteSNP(snp.Report{Measurement: [48]byte{0x7d}, GuestSVN: 1}))
	vm := must[[]byte](t)(p.QuoteAzure(simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 11: {11}}, SNP: &snp.Report{Measurement: [48]byte{0x7d}}}, [64]byte{}))
	list := must[[]byte](t)(must[*attest.Collateral](t)(w.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, w.clock)).Marshal())
	launch, zeros := "SNP:7d"+strings.Repeat("00", 47)+" AMDCPU:genoa", strings.Repeat("00", 31)
	others := " PCR2:00" + zeros + " PCR8:00" + zeros + " PCR9:00" + zeros + " PCR11:0b" + zeros + " PCR12:00" + zeros
	for _, c := range []struct {
		quote  []byte
		text   string
		status ear.Status
		code   ear.Value
	}{
		{guest, launch + " KERNEL_HASHES", ear.Affirming, ear.UnderSimulatedRoot},
		{guest, strings.TrimSuffix(launch, " AMDCPU:genoa") + " KERNEL_HASHES", ear.Contraindicated, ear.UnderSimulatedRoot}, // weak
		{guest, launch + " FIRMWARE_ONLY_UNSAFE", ear.Warning, ear.Unrecognized},
		{guest, "SNP:7e" + launch[6:] + " KERNEL_HASHES", ear.Contraindicated, ear.Unrecognized},
		{guest, launch + " KERNEL_HASHES GUESTSVN:2", ear.Contraindicated, ear.Contraindicating},
		{vm, launch + " PCR4:04" + zeros + others, ear.Affirming, ear.UnderSimulatedRoot},
		{vm, launch + " PCR4:05" + zeros + others, ear.Contraindicated, ear.Unrecognized},
	} {
		_, r := w.attestWithToken(api.AttestRequest{Quote: c.quote, Collateral: list, Constraint: c.text})
		if a := r.Appraisal; a.Status != c.status || a.Vector.Executables != c.code {
			t.Errorf("%s: got %v, %+v; want %v with executables %v", c.text, a.Status, a.Vector, c.status, c.code)
		}
	}
}

// On AWS, a difference in any code PCR or in the kind of TEE makes the executables unrecognized.
func TestTokenOfOtherCodeOnAWS(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.mustOperate(&api.AWSSwitch{Allow: true})
	for i, kind := range awsKinds {
		good, named := w.onAWS(kind, "one", 0)
		otherKind, _ := w.onAWS(awsKinds[1-i], "one", 0)
		others := map[string]api.Evidence{"the other kind": otherKind}
		for _, n := range map[attest.TEE][]int{attest.NitroTPM: attest.NitroTPMPCRs(), attest.Nitro: attest.NitroPCRs()}[kind] {
			others[fmt.Sprint("another PCR", n)], _ = w.onAWS(kind, "one", 0, func(d *simpki.NitroDocument) { d.PCRs[n][0] ^= 0x80 })
		}
		if _, r := w.attestWithToken(api.AttestRequest{Quote: good.Quote, Constraint: named.Constraint}); r.Appraisal.Status != ear.Affirming {
			t.Errorf("%s: got %+v, want an affirming appraisal", kind, r.Appraisal)
		}
		for name, ev := range others {
			_, r := w.attestWithToken(api.AttestRequest{Quote: ev.Quote, Constraint: named.Constraint})
			if a := r.Appraisal; a.Status != ear.Contraindicated || a.Vector.Executables != ear.Unrecognized {
				t.Errorf("%s, %s: got %v, %+v; want contraindicated with unrecognized executables", kind, name, a.Status, a.Vector)
			}
		}
	}
}

// A policy that accepts any kernel gives the same warning as a firmware-only constraint.
func TestTokenOfAPolicyForAnyKernel(t *testing.T) {
	t.Parallel()
	measurement := "7d" + strings.Repeat("00", 47)
	w, p := newPolicyWorld(t, ordersDocument(1, func(d *govern.Document) {
		d.Allow = []govern.Alternative{{SNP: &govern.SNP{Measurement: measurement, FirmwareOnly: true}}, {SNP: &govern.SNP{Measurement: measurement, VMPL: 1, KernelHashes: true}}}
	}))
	list := must[[]byte](t)(must[*attest.Collateral](t)(w.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, w.clock)).Marshal())
	for vmpl, want := range []ear.Status{ear.Warning, ear.Affirming} {
		quote := must[[]byte](t)(w.newPlatform("one", "").QuoteSNP(snp.Report{Measurement: [48]byte{0x7d}, VMPL: uint32(vmpl)}))
		_, r := w.attestWithToken(api.AttestRequest{Quote: quote, Collateral: list, Constraint: policy.Governed(p.ID).String()})
		if a := r.Appraisal; a.Status != want || (a.Vector.Executables == ear.Unrecognized) != (want == ear.Warning) {
			t.Errorf("VMPL %d: got %v, %+v; want %v", vmpl, a.Status, a.Vector, want)
		}
	}
}

// A relying party rejects foreign, replayed, expired and modified tokens.
func TestTokenAttacks(t *testing.T) {
	t.Parallel()
	w, foreign := newWorld(t), newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	req := api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Constraint: constraint, Nonce: askersNonce}
	v, _ := w.attestWithToken(req)
	elsewhere, _ := foreign.attestWithToken(req)
	for name, c := range map[string]struct {
		token string
		keys  ear.Keys
		at    time.Time
		nonce []byte
		want  error
	}{
		"another cluster's token": {elsewhere.Token, w.pinnedKeys(), w.clock, askersNonce, ear.ErrKey},
		"another cluster's keys":  {v.Token, foreign.pinnedKeys(), w.clock, askersNonce, ear.ErrKey},
		"replayed":                {v.Token, w.pinnedKeys(), w.clock, []byte("chosen by another  "), ear.ErrNonce},
		"expired":                 {v.Token, w.pinnedKeys(), w.clock.Add(ear.DefaultLifetime), askersNonce, ear.ErrExpired},
		"changed":                 {v.Token[:200] + "AAAA" + v.Token[204:], w.pinnedKeys(), w.clock, askersNonce, ear.ErrSignature},
	} {
		if r, err := ear.Verify(c.token, c.keys, c.at, c.nonce); !errors.Is(err, c.want) || r != nil {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// A token does not outlive the collateral that it rests on.
func TestTokenExpiry(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	req := api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral}
	_, r := w.attestWithToken(req)
	if !r.Expires.Equal(start.Add(ear.DefaultLifetime)) {
		t.Errorf("expires %s, want the default lifetime from %s", r.Expires, start)
	}
	bundle := must[*attest.Collateral](t)(attest.ParseCollateral(ev.Collateral))
	claims := must[*attest.Verified](t)(w.service.judge.Verifier().Verify(must[*attest.Quote](t)(attest.Parse(ev.Quote)), bundle, start)).Claims()
	end := claims.Collateral.EarliestExpiry
	for before, want := range map[time.Duration]time.Duration{time.Hour: ear.DefaultLifetime, time.Minute: time.Minute, 0: time.Second} {
		if got := tokenExpiry(end.Add(-before), claims).Sub(end.Add(-before)); got != want {
			t.Errorf("%s before the end: lives %s, want %s", before, got, want)
		}
	}
	w.clock = end.Add(-time.Minute)
	if _, r = w.attestWithToken(req); !r.Expires.Equal(end) {
		t.Errorf("expires %s, the collateral %s; want the same time", r.Expires, end)
	}
}

// Attest also accepts a quote inside an Open Enclave report, but refuses a malformed report header.
func TestReportHeader(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	good := oeReport(ev.Quote)
	if quote, err := unwrapReport(good); err != nil || !bytes.Equal(quote, ev.Quote) {
		t.Fatalf("unwrap a valid report: got %v, want the original quote", err)
	}
	for name, bad := range map[string][]byte{
		"header only": good[:oereport.HeaderSize], "half a header": good[:9], "truncated": good[:len(good)-1], "trailing": append(slices.Clone(good), 0),
		"local report": append([]byte{1, 0, 0, 0, 1}, good[5:]...), "size": append(append(slices.Clone(good[:15]), 1), good[16:]...),
	} {
		quote, err := unwrapReport(bad)
		if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != attest.StageParse || !errors.Is(err, oereport.ErrMalformed) || quote != nil {
			t.Errorf("%s: got %v, want ErrMalformed at the parse stage", name, err)
		}
		v, r := w.attestWithToken(api.AttestRequest{Quote: bad, Collateral: ev.Collateral})
		if v.OK || v.Stage != "parse" || r.Appraisal.Label != ear.LabelUnverified {
			t.Errorf("%s: got %+v, want a refusal at the parse stage", name, v)
		}
	}
	// Only one report header is removed, so a nested report is refused.
	if v, _ := w.attestWithToken(api.AttestRequest{Quote: oeReport(good), Collateral: ev.Collateral}); v.OK || v.Stage != "parse" {
		t.Errorf("nested: got %+v, want a refusal at the parse stage", v)
	}
	for _, raw := range [][]byte{nil, {1}, {1, 0, 0}, ev.Quote} {
		if quote, err := unwrapReport(raw); err != nil || !bytes.Equal(quote, raw) {
			t.Errorf("unwrap %.4x: got %v, want the input unchanged", raw, err)
		}
	}
}

// A result names the software that made it, down to the revision.
func TestBuildName(t *testing.T) {
	t.Parallel()
	for want, o := range map[string]buildinfo.Origin{
		"claviger v1.2.3 abc": {Version: "v1.2.3", Revision: "abc"}, "claviger unknown": {Version: "unknown"},
	} {
		if got := formatBuildName(o); got != want {
			t.Errorf("build name = %q, want %q", got, want)
		}
	}
}

// The key set is the identity key, and a generic library checks tokens with it.
func TestKeySet(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.store.readErr = ErrNoQuorum // not needed: the cluster id names the key
	raw := must[[]byte](t)(json.Marshal(must[api.KeySet](t)(w.service.KeySet(t.Context()))))
	w.store.readErr = nil
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	v, _ := w.attestWithToken(api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Constraint: constraint, Nonce: askersNonce})
	if r, err := ear.Verify(v.Token, must[ear.Keys](t)(ear.ParseKeys(raw)), w.clock, askersNonce); err != nil || !r.Affirms(must[string](t)(api.PolicyURN(constraint))) {
		t.Errorf("verify with the published key set: got %+v, %v; want a token that affirms the constraint", r, err)
	}
	var set jose.JSONWebKeySet
	if err := json.Unmarshal(raw, &set); err != nil {
		t.Fatal(err)
	}
	var claims jwt.Claims
	parsed := must[*jwt.JSONWebToken](t)(jwt.ParseSigned(v.Token, []jose.SignatureAlgorithm{jose.EdDSA}))
	if err := parsed.Claims(&set, &claims); err != nil || claims.Issuer != api.ClusterURN(w.id) {
		t.Errorf("verify with go-jose: got %+v %v, want the cluster's URN as issuer", claims, err)
	}
	c := w.newConfig()
	c.Judge = w.newJudge(state.New(), w.pki.Root())
	empty := must[*Service](t)(New(c))
	if set, err := empty.KeySet(t.Context()); !errors.Is(err, &api.Problem{Code: api.CodeNoQuorum}) || set.Keys != nil {
		t.Errorf("a node without a cluster: got %v, want CodeNoQuorum and no result", err)
	}
}

func TestAttestNonceBounds(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	for n, ok := range map[int]bool{0: false, 7: false, 8: true, 64: true, 65: false} {
		v, err := w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote, Collateral: ev.Collateral, Nonce: make(api.Nonce, n)})
		if (err == nil) != ok {
			t.Errorf("nonce of %d bytes: got %v, want accepted: %t", n, err, ok)
		}
		if (v.Token != "") != ok {
			t.Errorf("nonce of %d bytes: token %q, want one: %t", n, v.Token, ok)
		}
		if !ok && !errors.Is(err, &api.Problem{Code: api.CodeBadRequest}) {
			t.Errorf("nonce of %d bytes: got %v, want CodeBadRequest", n, err)
		}
	}
}
