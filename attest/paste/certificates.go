package paste

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"net/url"
	"slices"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// maxCertificates bounds the work on one file: a chain has at most three.
const maxCertificates = 16

// isDER says whether raw begins as a sequence of more than 127 bytes, as every certificate and list of Intel's does. No text
// does.
func isDER(raw []byte) bool { return len(raw) > 1 && raw[0] == 0x30 && raw[1]&0x80 != 0 }

// Chain returns the certificates in a file as PEM and nothing else, a root behind what it issued. They may stand among other
// text, as openssl writes them, be percent-encoded as in the headers of a collateral service, or be DER.
func Chain(raw []byte) ([]byte, error) {
	ders, err := certificates(raw)
	if err != nil {
		return nil, err
	}
	if len(ders) == 0 || len(ders) > maxCertificates {
		return nil, refuse("%d certificates (-----BEGIN CERTIFICATE-----), want 1 to %d", len(ders), maxCertificates)
	}
	var certs []*x509.Certificate
	for i, der := range ders {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, refuse("certificate %d: %w", i+1, err)
		}
		if !slices.ContainsFunc(certs, cert.Equal) { // openssl s_client shows the first one twice
			certs = append(certs, cert)
		}
	}
	// Only a root names itself as its issuer.
	slices.SortStableFunc(certs, func(a, b *x509.Certificate) int { return rootsLast(a) - rootsLast(b) })
	var out []byte
	for _, cert := range certs {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return out, nil
}

// Authorities returns the certificates in a file, in the forms of Chain, for a TLS client that trusts them: the CA of a
// service or the service's own certificate, alone or among as many others as a system's store has. What Go cannot parse is
// left out as long as something remains.
func Authorities(raw []byte) (*x509.CertPool, error) {
	ders, err := certificates(raw)
	if err != nil {
		return nil, err
	}
	pool, usable := x509.NewCertPool(), false
	for _, der := range ders {
		cert, parseErr := x509.ParseCertificate(der)
		if parseErr != nil {
			err = parseErr
			continue
		}
		pool.AddCert(cert)
		usable = true
	}
	switch {
	case usable:
		return pool, nil
	case err != nil:
		return nil, refuse("no usable certificate: %w", err)
	}
	return nil, refuse("no certificate (-----BEGIN CERTIFICATE-----)")
}

// certificates returns the DER of each certificate in a file.
func certificates(raw []byte) (ders [][]byte, err error) {
	if err := checkSize(raw); err != nil {
		return nil, err
	}
	if !isDER(raw) {
		plain, err := readText(raw)
		if err != nil {
			return nil, err
		}
		return pemBlocks(plain, "CERTIFICATE")
	}
	for rest := cryptobyte.String(raw); len(bytes.Trim(rest, blankBytes)) != 0; {
		var der cryptobyte.String
		if !rest.ReadASN1Element(&der, asn1.SEQUENCE) {
			return nil, refuse("DER data that is not a certificate")
		}
		ders = append(ders, der)
	}
	return ders, nil
}

func rootsLast(c *x509.Certificate) int {
	if bytes.Equal(c.RawSubject, c.RawIssuer) {
		return 1
	}
	return 0
}

// pemBlocks returns the contents of all PEM blocks of one type. Text between them and blocks of other types do not matter, but
// a block that is broken does: to leave it out would give an answer about something else.
func pemBlocks(plain []byte, kind string) (out [][]byte, err error) {
	if bytes.Contains(plain, []byte("-----BEGIN%20")) {
		decoded, err := url.PathUnescape(string(plain))
		if err != nil {
			return nil, refuse("not percent-encoded: %w", err)
		}
		plain = []byte(decoded)
	}
	plain = bytes.ReplaceAll(plain, []byte(`\n`), []byte("\n")) // as in a JSON string
	begin, end := []byte("-----BEGIN "+kind+"-----"), []byte("-----END "+kind+"-----")
	for {
		_, after, found := bytes.Cut(plain, begin)
		if !found {
			return out, nil
		}
		body, rest, found := bytes.Cut(after, end)
		if !found {
			return nil, refuse("%s %d has no end", kind, len(out)+1)
		}
		der := fromBase64(body)
		if der == nil {
			return nil, refuse("%s %d is not Base64", kind, len(out)+1)
		}
		out, plain = append(out, der), rest
	}
}
