package platform

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha512"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/binary"
	"encoding/pem"
	"io"
	"io/fs"
	"math/big"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/tsm"
)

// sharedHost is the kernel of an instance on a host that AWS shares between customers, with what AMD has issued for it.
type sharedHost struct {
	root            attest.Root
	key             *ecdsa.PrivateKey // the VLEK
	vlek, asvk, ark []byte

	data    [64]byte
	written int
}

var sharedFirmware = snp.Components{BootLoader: 4, SNP: 0x1D, Microcode: 0xDE}

func newSharedHost(t *testing.T) *sharedHost {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	type holder struct {
		key  *ecdsa.PrivateKey
		cert *x509.Certificate
	}
	issue := func(name string, curve elliptic.Curve, by *holder, extensions []pkix.Extension) *holder {
		key, err := ecdsa.GenerateKey(curve, rand.Reader)
		check(err)
		h := &holder{key, &x509.Certificate{
			SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
			BasicConstraintsValid: true, IsCA: extensions == nil, ExtraExtensions: extensions,
		}}
		if by == nil {
			by = h
		}
		der, err := x509.CreateCertificate(rand.Reader, h.cert, by.cert, &key.PublicKey, by.key)
		check(err)
		h.cert, err = x509.ParseCertificate(der)
		check(err)
		return h
	}
	field := func(value any, arc ...int) pkix.Extension {
		raw, err := asn1.Marshal(value)
		check(err)
		return pkix.Extension{Id: append(asn1.ObjectIdentifier{1, 3, 6, 1, 4, 1, 3704, 1}, arc...), Value: raw}
	}
	ark := issue("ARK-Milan", elliptic.P256(), nil, nil)
	asvk := issue("SEV-VLEK-Milan", elliptic.P256(), ark, nil)
	c := sharedFirmware
	vlek := issue("SEV-VLEK", elliptic.P384(), asvk, []pkix.Extension{
		field(0, 1), field("Milan", 2), field(int(c.BootLoader), 3, 1), field(0, 3, 2), field(int(c.SNP), 3, 3), field(int(c.Microcode), 3, 8),
		field("CN=cloud.example", 5),
	})
	return &sharedHost{root: attest.SimulatedRoot(&ark.key.PublicKey), key: vlek.key, vlek: vlek.cert.Raw, asvk: asvk.cert.Raw, ark: ark.cert.Raw}
}

func (*sharedHost) Mkdir(string) error  { return nil }
func (*sharedHost) Remove(string) error { return nil }

func (h *sharedHost) Write(name string, data []byte) error {
	if path.Base(name) == "inblob" {
		copy(h.data[:], data)
	}
	h.written++
	return nil
}

func (h *sharedHost) Read(name string, _ int) ([]byte, error) {
	switch path.Base(name) {
	case "provider":
		return []byte("sev_guest\n"), nil
	case "privlevel_floor":
		return []byte("0\n"), nil
	case "generation":
		return []byte(strconv.Itoa(h.written)), nil
	case "outblob":
		tcb := sharedFirmware.TCB(snp.Milan)
		r := snp.Report{
			Version: 5, Policy: 0x2030000, SigningKey: snp.VLEK, CPU: &snp.CPU{Family: 0x19, Model: 1, Stepping: 1}, Mitigations: &snp.Mitigations{Launch: 0xF, Current: 0xF},
			ReportData: h.data, Measurement: [48]byte{1}, CurrentTCB: tcb, ReportedTCB: tcb, CommittedTCB: tcb, LaunchTCB: tcb,
		}
		digest := sha512.Sum384(r.AppendSigned(nil))
		x, y, err := ecdsa.Sign(rand.Reader, h.key, digest[:])
		if err != nil {
			return nil, err
		}
		x.FillBytes(r.R[:])
		y.FillBytes(r.S[:])
		return r.Append(nil), nil
	case "auxblob": // one entry, and the one of zeros
		table := []byte("\xa8\x07\x4b\xc2\xa2\x5a\x48\x3e\xaa\xe6\x39\xc0\x45\xa0\xb8\xa1")
		table = binary.LittleEndian.AppendUint32(table, 2*24)
		table = binary.LittleEndian.AppendUint32(table, uint32(len(h.vlek)))
		return append(append(table, make([]byte, 24)...), h.vlek...), nil
	}
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

func (*sharedHost) Open(name string) (io.ReadWriteCloser, error) {
	return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

func (*sharedHost) Ioctl(name string, _ uintptr, _ []byte, _ ...tsm.Pointer) error {
	return &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
}

// ServeHTTP is AMD's service. It has no certificates of providers, but that of their issuer.
func (h *sharedHost) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/vlek/v1/Milan/cert_chain" {
		http.NotFound(w, r)
		return
	}
	for _, der := range [][]byte{h.asvk, h.ark} {
		_ = pem.Encode(w, &pem.Block{Type: "CERTIFICATE", Bytes: der})
	}
}

func TestHostGivesTheProvidersCertificateAlone(t *testing.T) {
	t.Parallel()
	h := newSharedHost(t)
	service := httptest.NewServer(h)
	defer service.Close()
	place, err := Open(Options{Root: h.root, Kernel: h, Collateral: &Collateral{Dir: t.TempDir(), URL: service.URL, AMDURL: service.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer place.Close()
	raw, err := place.TEE.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: h.root})
	if err != nil {
		t.Fatal(err)
	}
	if err := verifier.VerifyChain(q, time.Now()); err != nil {
		t.Error(err)
	}
}
