package pod

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/podtest"
)

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func respondWith(body string) transport {
	return func(*http.Request) (*http.Response, error) {
		return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
	}
}

func TestBadAgents(t *testing.T) {
	td, amd := launchImage(t, sim.Image{Kind: enclave.TDX, Name: "kata"}), launchImage(t, sim.Image{Kind: enclave.SNP, Name: "kata"})
	absent := transport(func(*http.Request) (*http.Response, error) { return nil, syscall.ECONNREFUSED })
	renaming := transport(func(r *http.Request) (*http.Response, error) {
		response, _ := podtest.Agent{Guest: amd}.RoundTrip(r)
		body, _ := io.ReadAll(response.Body)
		return respondWith(strings.Replace(string(body), `"measurement"`, `"digest"`, 1))(r)
	})
	for name, c := range map[string]struct {
		kind  enclave.Kind
		agent http.RoundTripper
		want  string
	}{
		"absent":          {enclave.TDX, absent, "cannot reach.*runtime class"},
		"disabled":        {enclave.TDX, podtest.Agent{Disabled: true}, "disabled.*rest_api=all"},
		"old":             {enclave.TDX, podtest.Agent{Old: true}, "status 500.*0.21 or later"},
		"TDX for SNP":     {enclave.SNP, podtest.Agent{Guest: td}, "not valid snp.*--pod"},
		"SNP for TDX":     {enclave.TDX, podtest.Agent{Guest: amd}, "not valid tdx.*--pod"},
		"SGX":             {enclave.TDX, podtest.Agent{Guest: launchImage(t, sim.App("a"))}, "it is sgx evidence"},
		"no TEE":          {enclave.TDX, respondWith(`{"svn":"1","report_data":""}`), "svn.*runtime class"},
		"HTML":            {enclave.TDX, respondWith("<html>"), "not valid tdx"},
		"empty quote":     {enclave.TDX, respondWith(`{"quote":""}`), "not valid tdx"},
		"empty report":    {enclave.SNP, respondWith(`{"attestation_report":{}}`), "not valid snp"},
		"oversized":       {enclave.TDX, respondWith(strings.Repeat(" ", maxResponse+1)), "larger than"},
		"renamed field":   {enclave.SNP, renaming, "unknown format"},
		"no certificates": {enclave.SNP, podtest.Agent{Guest: amd, NoCertificates: true}, "collateral"},
		"replayed quote":  {enclave.TDX, podtest.Agent{Guest: replayingTEE{td}}, "other report data"},
		"replayed report": {enclave.SNP, podtest.Agent{Guest: replayingTEE{amd}}, "other report data"},
	} {
		evidence, err := (&TEE{Hardware: c.kind, Transport: c.agent}).Quote(t.Context(), [64]byte{0xfb, 0xff})
		if evidence != nil || err == nil || !regexp.MustCompile(c.want).MatchString(err.Error()) {
			t.Errorf("%s: got %v, want %s", name, err, c.want)
		}
	}
}

func TestSlowAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := transport(func(r *http.Request) (*http.Response, error) { <-r.Context().Done(); return nil, r.Context().Err() })
		_, err := (&TEE{Hardware: enclave.TDX, Transport: slow}).Quote(t.Context(), [64]byte{})
		if err == nil || !strings.Contains(err.Error(), "did not respond in time") {
			t.Errorf("Quote from a silent agent: %v, want a timeout message", err)
		}
	})
}

// Every field of an SEV-SNP report survives the conversion to the agent's JSON and back. The test builds its own reports, because the
// simulator leaves many fields zero and has no Turin.
func TestEveryReportFieldSurvives(t *testing.T) {
	for family, product := range map[uint8]snp.Product{0x19: snp.Genoa, 0x1a: snp.Turin} {
		tcb := func(n uint8) snp.TCB {
			return snp.Components{FMC: n, BootLoader: n + 1, TEE: n + 2, SNP: n + 3, Microcode: n + 4}.TCB(product)
		}
		want := (&snp.Report{
			Version: 5, GuestSVN: 1, Policy: 3 << 16, FamilyID: [16]byte{2}, ImageID: [16]byte{3}, VMPL: 2, PlatformInfo: 4,
			AuthorKeyEnabled: true, MaskChipKey: product == snp.Turin, SigningKey: snp.VLEK, ReportData: [64]byte{5}, Measurement: [48]byte{6}, HostData: [32]byte{7},
			IDKeyDigest: [48]byte{8}, AuthorKeyDigest: [48]byte{9}, ReportID: [32]byte{10}, MigrationAgentID: [32]byte{11}, ChipID: snp.ChipID{12},
			CurrentTCB: tcb(20), ReportedTCB: tcb(30), CommittedTCB: tcb(40), LaunchTCB: tcb(50), CPU: &snp.CPU{Family: family, Model: 17, Stepping: 1},
			CurrentFirmware: snp.Firmware{Major: 1, Minor: 2, Build: 3}, CommittedFirmware: snp.Firmware{Major: 4, Minor: 5, Build: 6},
			Mitigations: &snp.Mitigations{Launch: 1<<63 + 1, Current: 13}, R: [48]byte{14}, S: [48]byte{15},
		}).Append(nil)
		var fields snpReport
		text, _ := json.Marshal(podtest.ReportFields(want))
		if err := json.Unmarshal(text, &fields); err != nil || !bytes.Equal(fields.encode(), want) {
			t.Errorf("%s: the report has changed (%v)", product, err)
		}
	}
}

// The recording is from a Genoa guest whose host supplied the VCEK without its issuer.
func TestRecordedEvidenceVerifies(t *testing.T) {
	body := vectortest.Read(t, "pods/snp-evidence.json")
	var recorded struct {
		Report snpReport        `json:"attestation_report"`
		Chain  []snpCertificate `json:"cert_chain"`
	}
	if err := json.Unmarshal(body, &recorded); err != nil {
		t.Fatal(err)
	}
	chain := snp.Endorsement{Leaf: recorded.Chain[0].Data, Issuer: vectortest.Read(t, "platforms/certs/5464738c1546aed5.der")}
	tee := &TEE{Hardware: enclave.SNP, Transport: respondWith(string(body))}
	tee.Certificates.Endorse = func(context.Context, *snp.Report) ([]byte, []byte, error) { return chain.Leaf, chain.Issuer, nil }
	evidence, err := tee.Quote(t.Context(), recorded.Report.ReportData)
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(evidence)
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := snp.NewVerifier(snp.AMDRoots(), snp.Caches{})
	if err != nil {
		t.Fatal(err)
	}
	report, now := q.SNP(), time.Date(2026, time.September, 1, 0, 0, 0, 0, time.UTC)
	if _, err := verifier.Verify(report, chain, now, 0); err != nil {
		t.Errorf("under AMD's root: %v", err)
	}
	report.HostData[0] ^= 1
	if _, err := verifier.Verify(report, chain, now, 0); err == nil {
		t.Error("the report verifies with other init data")
	}
}

func launchImage(t *testing.T, image sim.Image) enclave.TEE {
	t.Helper()
	machine, err := sim.NewWorld([32]byte{1}, nil).Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	tee, err := machine.Launch(image)
	if err != nil {
		t.Fatal(err)
	}
	return tee
}

// replayingTEE is a host that returns an earlier quote.
type replayingTEE struct{ enclave.TEE }

func (r replayingTEE) Quote(ctx context.Context, _ [64]byte) ([]byte, error) {
	return r.TEE.Quote(ctx, [64]byte{9})
}
