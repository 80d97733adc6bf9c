package gcefirmware

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"
)

var (
	today           = time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)
	exampleFirmware = Firmware{
		Signed: today, Digest: [48]byte{9},
		TDX: Launches{2, []Launch{{[48]byte{1}, 0}}},
		SNP: Launches{3, []Launch{{[48]byte{2}, 2}, {[48]byte{3}, 4}}},
	}
	keys = sync.OnceValue(func() (list [3]*rsa.PrivateKey) {
		for i := range list {
			list[i], _ = rsa.GenerateKey(rand.Reader, 2048)
		}
		return list
	})
)

type authority struct {
	key *rsa.PrivateKey
	*x509.Certificate
}

// issueCertificate returns a certificate that is valid for a year and uses Google's signature algorithm. With a nil issuer it is a root.
func issueCertificate(t testing.TB, issuer *authority, name string, key *rsa.PrivateKey) *authority {
	t.Helper()
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: today, NotAfter: today.AddDate(1, 0, 0),
		BasicConstraintsValid: true, SignatureAlgorithm: x509.SHA256WithRSAPSS, KeyUsage: x509.KeyUsageDigitalSignature,
	}
	if issuer == nil {
		template.IsCA, template.KeyUsage, issuer = true, x509.KeyUsageCertSign, &authority{key, template}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer.Certificate, &key.PublicKey, issuer.key)
	if err != nil {
		t.Fatal(err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &authority{key, c}
}

func signEndorsement(t testing.TB, f Firmware, signer, root *authority) []byte {
	t.Helper()
	raw, err := Sign(&f, signer.key, signer.Raw, root.Raw)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// validEndorsement returns a correctly signed endorsement under a test root.
func validEndorsement(t testing.TB) (raw []byte, root, signer *authority) {
	root = issueCertificate(t, nil, "GCE-cc-tcb-root", keys()[0])
	signer = issueCertificate(t, root, SignerName, keys()[1])
	return signEndorsement(t, exampleFirmware, signer, root), root, signer
}

func TestVerify(t *testing.T) {
	t.Parallel()
	raw, root, signer := validEndorsement(t)
	if got, err := Verify(raw, root.Certificate, today); err != nil || !reflect.DeepEqual(*got, exampleFirmware) {
		t.Fatalf("Verify = %+v, %v; want %+v", got, err, exampleFirmware)
	}
	e, _ := parse(raw)
	if found := findRoot(e.bundle, func(der []byte) bool { return bytes.Equal(der, root.Raw) }); !root.Equal(found) {
		t.Error("a pinned root is not found in the endorsement")
	}
	twin, trusted := issueCertificate(t, nil, "GCE-cc-tcb-root", keys()[2]), root.Certificate
	for name, c := range map[string]struct {
		raw  []byte
		root *x509.Certificate
		days int
		want error
	}{
		"a root that has only Google's name": {raw, nil, 0, ErrRoot},
		"a signer below another root":        {signEndorsement(t, exampleFirmware, issueCertificate(t, twin, SignerName, keys()[1]), twin), trusted, 0, ErrSignature},
		"the certificate without its key":    {signEndorsement(t, exampleFirmware, &authority{twin.key, signer.Certificate}, root), trusted, 0, ErrSignature},
		"a signer for something else":        {signEndorsement(t, exampleFirmware, issueCertificate(t, root, "GCE-svsm-signer", keys()[1]), root), trusted, 0, ErrSignature},
		"a certificate that has expired":     {raw, trusted, 366, ErrSignature},
		"no measurement":                     {signEndorsement(t, Firmware{Signed: today}, signer, root), trusted, 0, ErrFormat},
		"a second content":                   {slices.Concat(raw, encodeBytesField(outerSigned, e.signed)), trusted, 0, ErrFormat},
		"too long":                           {slices.Concat(raw, encodeBytesField(99, make([]byte, MaxSize))), trusted, 0, ErrFormat},
		"empty":                              {nil, trusted, 0, ErrFormat},
	} {
		if got, err := Verify(c.raw, c.root, today.AddDate(0, 0, c.days)); got != nil || !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestEveryChangedByteIsRefused(t *testing.T) {
	t.Parallel()
	raw, root, _ := validEndorsement(t)
	for i := range raw {
		changed := slices.Clone(raw)
		changed[i] ^= 1
		for _, bad := range [][]byte{changed, raw[:i]} {
			if _, err := Verify(bad, root.Certificate, today); err == nil {
				t.Fatalf("accepted after a change or a cut at byte %d", i)
			}
		}
	}
}

func FuzzVerify(f *testing.F) {
	raw, root, _ := validEndorsement(f)
	f.Add(raw)
	f.Fuzz(func(t *testing.T, raw []byte) {
		if got, err := Verify(raw, root.Certificate, today); err == nil && !reflect.DeepEqual(*got, exampleFirmware) {
			t.Errorf("Verify accepted content that was never signed: %+v", got)
		}
	})
}
