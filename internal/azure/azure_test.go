package azure_test

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"encoding/binary"
	"errors"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/internal/azure"
)

// vm is a simulated Azure VM: its attestation key, and the paravisor's reports on SEV-SNP and on TDX.
type vm struct {
	ak       *rsa.PrivateKey
	snp, tdx []byte
}

// sharedPKI lets all tests use one attestation key, which is slow to make.
var sharedPKI = sync.OnceValues(func() (*simpki.PKI, error) {
	return simpki.New(simpki.Config{Seed: [32]byte{3}, Now: time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)})
})

func newVM(t testing.TB) *vm {
	t.Helper()
	pki, err := sharedPKI()
	if err != nil {
		t.Fatal(err)
	}
	v := &vm{}
	if v.ak, err = pki.AK(); err != nil {
		t.Fatal(err)
	}
	m, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		t.Fatal(err)
	}
	for report, below := range map[*[]byte]simpki.AzureVM{&v.snp: {SNP: &snp.Report{}}, &v.tdx: {TD: &tdx.Body{}}} {
		p, err := m.Paravisor(below, &v.ak.PublicKey)
		if err != nil {
			t.Fatal(err)
		}
		*report = p.Report
	}
	return v
}

const runtimeAt = 32 + snp.ReportSize // offset of the header of the runtime data

func TestParseReport(t *testing.T) {
	t.Parallel()
	v := newVM(t)
	for name, raw := range map[string][]byte{"snp": v.snp, "tdx": v.tdx, "with the zeros of the TPM's buffer": append(bytes.Clone(v.snp), make([]byte, 40)...)} {
		r, err := azure.ParseReport(raw)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if !r.AK.Equal(&v.ak.PublicKey) || (r.SNP != nil) == (r.TDReport != nil) || string(r.VM["secure-boot"]) != "true" || len(r.UserData) != 64 {
			t.Errorf("%s: report = %+v, want the VM's key, one hardware report, Secure Boot and 64 bytes of user data", name, r)
		}
	}
	put := func(at int, value uint32) []byte {
		raw := bytes.Clone(v.snp)
		binary.LittleEndian.PutUint32(raw[at:], value)
		return raw
	}
	// with replaces text in the runtime data and adjusts the lengths. It leaves the hardware report unchanged.
	with := func(old, new string) []byte {
		text := strings.Replace(string(v.snp[runtimeAt+20:]), old, new, 1)
		raw := append(bytes.Clone(v.snp[:runtimeAt+20]), text...)
		binary.LittleEndian.PutUint32(raw[runtimeAt:], uint32(len(text)+20))
		binary.LittleEndian.PutUint32(raw[runtimeAt+16:], uint32(len(text)))
		return raw
	}
	for name, c := range map[string]struct {
		raw  []byte
		want error
	}{
		"truncated":                    {v.snp[:runtimeAt+19], azure.ErrShort},
		"truncated in the JSON":        {v.snp[:len(v.snp)-1], azure.ErrShort},
		"more than any TPM holds":      {make([]byte, azure.MaxReport+1), azure.ErrTrailing},
		"trailing":                     {append(bytes.Clone(v.snp), 0, 1), azure.ErrTrailing},
		"another magic":                {put(0, 0), azure.ErrMagic},
		"version 3":                    {put(4, 3), azure.ErrVersion},
		"runtime data of version 2":    {put(runtimeAt+4, 2), azure.ErrVersion},
		"another hardware":             {put(runtimeAt+8, 3), azure.ErrVersion},
		"another hash":                 {put(runtimeAt+12, 0), azure.ErrVersion},
		"two lengths":                  {put(runtimeAt, 5), azure.ErrShort},
		"a length near the end of all": {put(runtimeAt+16, 1<<32-1), azure.ErrShort},
		"no JSON":                      {with("{", "["), azure.ErrRuntimeData},
		"no attestation key":           {with("HCLAkPub", "HCLEkPub"), azure.ErrRuntimeData},
		"a key of another type":        {with(`"kty":"RSA"`, `"kty":"EC"`), azure.ErrRuntimeData},
		"a weak exponent":              {with("AQAB", "Aw"), azure.ErrRuntimeData},
		"a short key":                  {with(`"n":"`, `"n":"AQAB","x":"`), azure.ErrRuntimeData},
		"two attestation keys":         {with(`{"keys":[`, `{"keys":[`+firstKey(v.snp)+`,`), azure.ErrRuntimeData},
		"short user data":              {with(`"user-data":"00`, `"user-data":"`), azure.ErrRuntimeData},
	} {
		if r, err := azure.ParseReport(c.raw); !errors.Is(err, c.want) || r != nil {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

// Parsed runtime data are cached. Changing one report must not affect the next report of the same VM.
func TestReportsShareNothing(t *testing.T) {
	t.Parallel()
	v := newVM(t)
	for range 3 {
		r, err := azure.ParseReport(v.tdx)
		if err != nil {
			t.Fatal(err)
		}
		if !r.AK.Equal(&v.ak.PublicKey) || string(r.VM["secure-boot"]) != "true" || r.VM["more"] != nil || r.UserData[0] != 0 {
			t.Fatalf("report = %+v, want it unaffected by changes to an earlier report", r)
		}
		r.AK.N.SetInt64(3)
		copy(r.VM["secure-boot"], "nope")
		r.VM["more"] = []byte("1")
		r.UserData[0], r.RuntimeData[0] = 1, 'x'
	}
}

// firstKey returns the JSON of the attestation key in the runtime data.
func firstKey(raw []byte) string {
	text := string(raw[runtimeAt+20:])
	return text[strings.Index(text, "[")+1 : strings.Index(text, "}]")+1]
}

// The hardware report must contain the hash of the runtime data. On SEV-SNP it must also come from the paravisor's VMPL,
// because the guest OS can request a report with any data at a less privileged one.
func TestHardwareReportBindsRuntimeData(t *testing.T) {
	t.Parallel()
	v := newVM(t)
	r, err := azure.ParseReport(v.snp)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Vouched(r.SNP.ReportData); err != nil {
		t.Error(err)
	}
	other := r.SNP.ReportData
	other[63]++
	if err := r.Vouched(other); !errors.Is(err, azure.ErrRuntimeData) {
		t.Errorf("other report data: %v", err)
	}
	r.SNP.VMPL = 1
	if err := r.Vouched(r.SNP.ReportData); !errors.Is(err, azure.ErrVMPL) {
		t.Errorf("asked for by the guest: %v", err)
	}
}

func TestVerifyQuote(t *testing.T) {
	t.Parallel()
	v := newVM(t)
	r, err := azure.ParseReport(v.tdx)
	if err != nil {
		t.Fatal(err)
	}
	values := [azure.PCRs][32]byte{4: {4}, 11: {11}}
	bank := azure.Bank{}
	for n := range values {
		bank[n] = values[n][:]
	}
	message, signature, err := simpki.QuotePCRs(v.ak, values, []byte("challenge"))
	if err != nil {
		t.Fatal(err)
	}
	q, quoted, err := r.VerifyQuote(message, signature, map[azure.Algorithm]azure.Bank{azure.SHA256: bank, azure.SHA1: {0: make([]byte, 20)}})
	if err != nil || string(q.ExtraData) != "challenge" || !bytes.Equal(quoted[azure.SHA256][11], values[11][:]) || len(quoted) != 1 {
		t.Fatalf("VerifyQuote = %+v, %v, %v; want the challenge and only the quoted SHA-256 bank", q, quoted, err)
	}

	with := func(n int, value []byte) azure.Bank {
		b := maps.Clone(bank)
		b[n] = value
		if value == nil {
			delete(b, n)
		}
		return b
	}
	foreignKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	_, forged, err := simpki.QuotePCRs(foreignKey, values, []byte("challenge"))
	if err != nil {
		t.Fatal(err)
	}
	changed := bytes.Clone(message)
	changed[len(changed)-1]++
	for name, c := range map[string]struct {
		message, signature []byte
		bank               azure.Bank
		want               error
	}{
		"another value":       {message, signature, with(11, make([]byte, 32)), azure.ErrPCRs},
		"a value of SHA-1":    {message, signature, with(11, make([]byte, 20)), azure.ErrPCRs},
		"a value is missing":  {message, signature, with(11, nil), azure.ErrSelection},
		"another key":         {message, forged, bank, azure.ErrQuoteSignature},
		"another message":     {changed, signature, bank, azure.ErrQuoteSignature},
		"a huge signature":    {message, make([]byte, azure.MaxSignature+1), bank, azure.ErrQuoteSignature},
		"truncated":           {message[:len(message)-1], signature, bank, azure.ErrQuoteShort},
		"trailing":            {append(bytes.Clone(message), 0), signature, bank, azure.ErrQuoteTrailing},
		"not made by the TPM": {append([]byte{0}, message[1:]...), signature, bank, azure.ErrQuoteMagic},
		"of something else":   {append(bytes.Clone(message[:5]), append([]byte{0x17}, message[6:]...)...), signature, bank, azure.ErrQuoteType},
	} {
		if q, _, err := r.VerifyQuote(c.message, c.signature, map[azure.Algorithm]azure.Bank{azure.SHA256: c.bank}); !errors.Is(err, c.want) || q != nil {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func FuzzParseReport(f *testing.F) {
	v := newVM(f)
	f.Add(v.snp)
	f.Add(v.tdx)
	f.Fuzz(func(t *testing.T, raw []byte) {
		r, err := azure.ParseReport(raw)
		if (r == nil) != (err != nil) {
			t.Fatalf("ParseReport = %+v, %v; want either a report or an error", r, err)
		}
		if r != nil && (r.AK == nil || !bytes.Contains(raw, r.RuntimeData)) {
			t.Fatalf("report = %+v, want an attestation key and runtime data from the input", r)
		}
	})
}

func FuzzParseQuote(f *testing.F) {
	v := newVM(f)
	message, _, err := simpki.QuotePCRs(v.ak, [azure.PCRs][32]byte{}, []byte("challenge"))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(message)
	f.Fuzz(func(t *testing.T, raw []byte) {
		q, err := azure.ParseQuote(raw)
		if (q == nil) != (err != nil) {
			t.Fatalf("ParseQuote = %+v, %v; want either a quote or an error", q, err)
		}
		if q != nil && len(q.Digest)+len(q.ExtraData)+len(q.Signer) > len(raw) {
			t.Fatalf("the fields of %+v are longer than the %d bytes of input", q, len(raw))
		}
	})
}
