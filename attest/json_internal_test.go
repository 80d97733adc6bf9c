package attest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/snp"
)

// The struct tags below define the JSON form of claims. The hand-written encoders in json.go must produce the same text as
// encoding/json does from these structs.

type byTags[T any] struct {
	v    T
	form func(T) any
}

func (b byTags[T]) MarshalJSON() ([]byte, error) { return json.Marshal(b.form(b.v)) }

type claimsJSON struct {
	TEE          TEE                      `json:"tee"`
	QuoteVersion int                      `json:"quote_version"`
	Root         rootJSON                 `json:"root"`
	Debug        bool                     `json:"debug"`
	ReportData   hexBytes                 `json:"report_data"`
	SGX          *byTags[SGXClaims]       `json:"sgx,omitempty"`
	TDX          *byTags[TDXClaims]       `json:"tdx,omitempty"`
	SNP          *SNPClaims               `json:"snp,omitempty"`
	Azure        *AzureClaims             `json:"azure,omitempty"`
	Platform     byTags[Platform]         `json:"platform"`
	TCB          byTags[TCBClaims]        `json:"tcb"`
	Collateral   byTags[CollateralClaims] `json:"collateral"`
}

type rootJSON struct {
	ID        hexBytes `json:"id"`
	Name      string   `json:"name"`
	Simulated bool     `json:"simulated"`
}

func wrapByTags[T any](v *T, form func(T) any) *byTags[T] {
	if v == nil {
		return nil
	}
	return &byTags[T]{*v, form}
}

func claimsByTags(c Claims) any {
	id := c.Root.ID()
	return claimsJSON{
		TEE: c.TEE, QuoteVersion: c.QuoteVersion, Root: rootJSON{id[:], c.Root.Name, c.Root.Simulated},
		Debug: c.Debug, ReportData: c.ReportData[:], SGX: wrapByTags(c.SGX, sgxByTags), TDX: wrapByTags(c.TDX, tdxByTags), SNP: c.SNP, Azure: c.Azure,
		Platform: *wrapByTags(&c.Platform, platformByTags), TCB: *wrapByTags(&c.TCB, tcbByTags), Collateral: *wrapByTags(&c.Collateral, collateralByTags),
	}
}

func sgxByTags(c SGXClaims) any {
	return struct {
		MREnclave    hexBytes `json:"mrenclave"`
		MRSigner     hexBytes `json:"mrsigner"`
		ISVProdID    uint16   `json:"isv_prod_id"`
		ISVSVN       uint16   `json:"isv_svn"`
		Attributes   hexBytes `json:"attributes"`
		MiscSelect   uint32   `json:"misc_select"`
		CPUSVN       hexBytes `json:"cpu_svn"`
		ConfigID     hexBytes `json:"config_id"`
		ConfigSVN    uint16   `json:"config_svn"`
		ISVFamilyID  hexBytes `json:"isv_family_id"`
		ISVExtProdID hexBytes `json:"isv_ext_prod_id"`
	}{
		c.MREnclave[:], c.MRSigner[:], c.ISVProdID, c.ISVSVN, c.Attributes[:], c.MiscSelect, c.CPUSVN[:],
		c.ConfigID[:], c.ConfigSVN, c.ISVFamilyID[:], c.ISVExtProdID[:],
	}
}

func tdxByTags(c TDXClaims) any {
	var svn2, service hexBytes
	if c.TEETCBSVN2 != nil {
		svn2 = c.TEETCBSVN2[:]
	}
	if c.MRServiceTD != nil {
		service = c.MRServiceTD[:]
	}
	return struct {
		MRTD           hexBytes    `json:"mrtd"`
		RTMR           [4]hexBytes `json:"rtmr"`
		MRSEAM         hexBytes    `json:"mrseam"`
		MRSignerSEAM   hexBytes    `json:"mrsignerseam"`
		SEAMAttributes hexBytes    `json:"seam_attributes"`
		TDAttributes   hexBytes    `json:"td_attributes"`
		XFAM           hexBytes    `json:"xfam"`
		MRConfigID     hexBytes    `json:"mrconfigid"`
		MROwner        hexBytes    `json:"mrowner"`
		MROwnerConfig  hexBytes    `json:"mrownerconfig"`
		TEETCBSVN      hexBytes    `json:"tee_tcb_svn"`
		TEETCBSVN2     hexBytes    `json:"tee_tcb_svn_2,omitempty"`
		MRServiceTD    hexBytes    `json:"mrservicetd,omitempty"`
	}{
		c.MRTD[:], [4]hexBytes{c.RTMR[0][:], c.RTMR[1][:], c.RTMR[2][:], c.RTMR[3][:]}, c.MRSEAM[:], c.MRSignerSEAM[:],
		c.SEAMAttributes[:], c.TDAttributes[:], c.XFAM[:], c.MRConfigID[:], c.MROwner[:], c.MROwnerConfig[:],
		c.TEETCBSVN[:], svn2, service,
	}
}

func platformByTags(p Platform) any {
	id := p.ID()
	if p.Product != "" {
		return struct {
			ID      hexBytes    `json:"id"`
			Product snp.Product `json:"product"`
			ChipID  hexBytes    `json:"chip_id"`
		}{id[:], p.Product, p.ChipID[:]}
	}
	return struct {
		ID     hexBytes `json:"id"`
		FMSPC  hexBytes `json:"fmspc"`
		PCEID  hexBytes `json:"pce_id"`
		CPUSVN hexBytes `json:"cpu_svn"`
		PCESVN uint16   `json:"pce_svn"`
		PPID   hexBytes `json:"ppid"`
		CA     string   `json:"ca"`
	}{id[:], p.FMSPC[:], p.PCEID[:], p.CPUSVN[:], p.PCESVN, p.PPID[:], p.CA}
}

func tcbByTags(c TCBClaims) any {
	return struct {
		Status           Status           `json:"status"`
		Advisories       []string         `json:"advisories"`
		Date             time.Time        `json:"date,omitzero"`
		EvaluationNumber int              `json:"evaluation_number"`
		Platform         byTags[TCBPart]  `json:"platform"`
		QE               byTags[TCBPart]  `json:"qe"`
		Module           *byTags[TCBPart] `json:"module,omitempty"`
	}{c.Status, notNil(c.Advisories), c.Date, c.EvaluationNumber, *wrapByTags(&c.Platform, partByTags), *wrapByTags(&c.QE, partByTags), wrapByTags(c.Module, partByTags)}
}

func partByTags(p TCBPart) any {
	return struct {
		Status     Status    `json:"status"`
		Date       time.Time `json:"date,omitzero"`
		Advisories []string  `json:"advisories"`
	}{p.Status, p.Date, notNil(p.Advisories)}
}

func collateralByTags(c CollateralClaims) any {
	return struct {
		EarliestExpiry      time.Time `json:"earliest_expiry"`
		LatestIssue         time.Time `json:"latest_issue"`
		TCBInfoIssueDate    time.Time `json:"tcb_info_issue_date"`
		QEIdentityIssueDate time.Time `json:"qe_identity_issue_date"`
		TCBEvaluation       int       `json:"tcb_evaluation"`
		QEEvaluation        int       `json:"qe_evaluation"`
		RootCRLIssueDate    time.Time `json:"root_crl_issue_date"`
		PCKCRLIssueDate     time.Time `json:"pck_crl_issue_date"`
		RootCRLNumber       string    `json:"root_crl_number"`
		PCKCRLNumber        string    `json:"pck_crl_number"`
		Hash                hexBytes  `json:"hash"`
		AMDCRLIssueDate     time.Time `json:"amd_crl_issue_date,omitzero"`
		AMDCRLNumber        string    `json:"amd_crl_number,omitempty"`
	}{
		c.EarliestExpiry, c.LatestIssue, c.TCBInfoIssueDate, c.QEIdentityIssueDate, c.TCBEvaluation, c.QEEvaluation,
		c.RootCRLIssueDate, c.PCKCRLIssueDate, c.RootCRLNumber, c.PCKCRLNumber, c.Hash[:], c.AMDCRLIssueDate, c.AMDCRLNumber,
	}
}

// notNil makes an absent list an empty one, which JSON shows as [] and not as null.
func notNil(list []string) []string {
	if list == nil {
		return []string{}
	}
	return list
}

func TestJSONMatchesEncodingJSON(t *testing.T) {
	t.Parallel()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	at := time.Date(2026, 3, 1, 12, 30, 0, 123, time.FixedZone("", 3600))
	odd := "a \"quoted\" <b> & \\ \x00\x7f é \u2028 \xff"
	full := Claims{
		TEE: TDX, QuoteVersion: 5, Root: SimulatedRoot(&key.PublicKey), Debug: true, ReportData: [64]byte{1, 0xff}, SGX: &SGXClaims{MREnclave: [32]byte{0xab}, ISVSVN: 65535, MiscSelect: 1<<32 - 1},
		TDX: &TDXClaims{RTMR: [4][48]byte{{1}, {2}, {3}, {4}}}, SNP: &SNPClaims{Product: snp.Milan, Provider: odd},
		Azure:    &AzureClaims{PCRs: map[int][32]byte{4: {4}, 11: {11}}, UserData: []byte{1}, VM: map[string]json.RawMessage{"secure-boot": []byte(" true "), odd: []byte("[1, 2]")}},
		Platform: Platform{PCESVN: 13, PPID: [16]byte{7}, CA: odd},
		TCB: TCBClaims{Status: StatusOutOfDate, Advisories: []string{"INTEL-SA-00615", odd}, Date: at, EvaluationNumber: -17,
			Platform: TCBPart{Status: Status(odd), Date: at}, Module: &TCBPart{Advisories: []string{""}}},
		Collateral: CollateralClaims{EarliestExpiry: at, TCBEvaluation: 17, RootCRLNumber: "1", Hash: [32]byte{9}, AMDCRLIssueDate: at, AMDCRLNumber: "2"},
	}
	second := full
	second.TDX = &TDXClaims{TEETCBSVN2: new([16]byte), MRServiceTD: new([48]byte)}
	second.Platform = Platform{Product: snp.Genoa, ChipID: snp.ChipID{1}}
	for name, c := range map[string]Claims{"none": {}, "all": full, "others": second} {
		want, err := json.Marshal(claimsByTags(c))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := json.Marshal(c); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %v\n%s, want\n%s", name, err, got, want)
		}
	}
	parts, err := json.Marshal([]any{full.SGX, *full.TDX, full.Platform, full.TCB, full.TCB.Platform, full.Collateral})
	if err != nil {
		t.Fatal(err)
	}
	want, err := json.Marshal([]any{sgxByTags(*full.SGX), tdxByTags(*full.TDX), platformByTags(full.Platform), tcbByTags(full.TCB), partByTags(full.TCB.Platform), collateralByTags(full.Collateral)})
	if err != nil || !bytes.Equal(parts, want) {
		t.Errorf("parts alone: %v\n%s, want\n%s", err, parts, want)
	}
	full.Collateral.EarliestExpiry = time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC)
	if got, err := full.MarshalJSON(); err == nil || got != nil {
		t.Errorf("a year that RFC 3339 does not have: %s, %v", got, err)
	}
}

func TestRootID(t *testing.T) {
	t.Parallel()
	for _, r := range []Root{IntelRoot(), {}, {Key: &ecdsa.PublicKey{Curve: elliptic.P256()}}} {
		want := [32]byte{}
		if r.hasUsableKey() {
			spki, err := x509.MarshalPKIXPublicKey(r.Key)
			if err != nil {
				t.Fatal(err)
			}
			want = sha256.Sum256(spki)
		}
		if got := r.ID(); got != want {
			t.Errorf("%s: %x, want %x", r.Name, got, want)
		}
	}
}

// Each byte is escaped as encoding/json does it, also when it is the only such byte of a text.
func TestJSONEscapesEveryByte(t *testing.T) {
	t.Parallel()
	for c := range 256 {
		text := string([]byte{'a', byte(c)})
		got, err := marshalObject(func(o *jsonWriter) { o.writeString("t", text) })
		if want, _ := json.Marshal(map[string]string{"t": text}); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%q: %s, want %s; %v", text, got, want, err)
		}
	}
}

// A bundle that is refused names the cause.
func TestMalformedBundleNamesTheCause(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]string{
		`{"claviger_collateral":`:   "unexpected end",
		`{"claviger_collateral":9}`: "version 9",
		`{"claviger_collateral":1}`: "not in canonical form",
		`{"claviger_collateral":2}`: "not in canonical form",
	} {
		if _, err := ParseCollateral([]byte(raw)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", raw, err, want)
		}
	}
}

// The JSON has a provider field only if the machine has a provider.
func TestProviderInJSON(t *testing.T) {
	t.Parallel()
	for _, provider := range []string{"", "AWS"} {
		raw, err := json.Marshal(SNPClaims{Provider: provider})
		if err != nil || bytes.Contains(raw, []byte(`"provider"`)) != (provider != "") {
			t.Errorf("provider %q: JSON = %s, %v; want the field only if it is not empty", provider, raw, err)
		}
	}
}
