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

// maxCertificates bounds the work on one file. A real chain has at most three certificates.
const maxCertificates = 16

// isDER reports whether raw begins with the header of a DER SEQUENCE of more than 127 bytes. All of Intel's certificates
// and revocation lists do, and no text does.
func isDER(raw []byte) bool { return len(raw) > 1 && raw[0] == 0x30 && raw[1]&0x80 != 0 }

// Chain returns the certificates in a file as plain PEM, with the root last. The file may hold them as DER, as PEM among
// other text (as openssl writes them), or percent-encoded (as in the headers of a collateral service).
func Chain(raw []byte) ([]byte, error) {
	ders, err := extractCertificates(raw)
	if err != nil {
		return nil, err
	}
	if len(ders) == 0 || len(ders) > maxCertificates {
		return nil, formatError("%d certificates (-----BEGIN CERTIFICATE-----), want 1 to %d", len(ders), maxCertificates)
	}
	var certs []*x509.Certificate
	for i, der := range ders {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, formatError("certificate %d: %w", i+1, err)
		}
		if !slices.ContainsFunc(certs, cert.Equal) { // openssl s_client shows the first one twice
			certs = append(certs, cert)
		}
	}

	slices.SortStableFunc(certs, func(a, b *x509.Certificate) int { return sortRank(a) - sortRank(b) })
	var out []byte
	for _, cert := range certs {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return out, nil
}

// Authorities returns the certificates in a file as a pool for a TLS client. It accepts the same forms as Chain. The file
// may hold the CA of a service or the service's own certificate, alone or in a whole system trust store. Certificates that
// Go cannot parse are skipped, as long as at least one is usable.
func Authorities(raw []byte) (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	if err := AddAuthorities(pool, raw); err != nil {
		return nil, err
	}
	return pool, nil
}

// AddAuthorities is like Authorities, but adds the certificates to an existing pool. After an error, the pool is unchanged.
func AddAuthorities(pool *x509.CertPool, raw []byte) error {
	ders, err := extractCertificates(raw)
	if err != nil {
		return err
	}
	hasUsable := false
	var lastParseErr error
	for _, der := range ders {
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			lastParseErr = err
			continue
		}
		pool.AddCert(cert)
		hasUsable = true
	}
	switch {
	case hasUsable:
		return nil
	case lastParseErr != nil:
		return formatError("no usable certificate: %w", lastParseErr)
	}
	return formatError("no certificate (-----BEGIN CERTIFICATE-----)")
}

// extractCertificates returns the DER of each certificate in a file.
func extractCertificates(raw []byte) (ders [][]byte, err error) {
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
	rest := cryptobyte.String(raw)
	for len(bytes.Trim(rest, blankBytes)) != 0 {
		var der cryptobyte.String
		if !rest.ReadASN1Element(&der, asn1.SEQUENCE) {
			return nil, formatError("DER data that is not a certificate")
		}
		ders = append(ders, der)
	}
	return ders, nil
}

// sortRank sorts roots after all other certificates. Only a root names itself as its issuer.
func sortRank(c *x509.Certificate) int {
	if bytes.Equal(c.RawSubject, c.RawIssuer) {
		return 1
	}
	return 0
}

// pemBlocks returns the contents of all PEM blocks of one type. It ignores text between the blocks, and blocks of other
// types. A broken block is an error, because skipping it would silently change what is being checked.
func pemBlocks(plain []byte, kind string) (out [][]byte, err error) {
	if bytes.Contains(plain, []byte("-----BEGIN%20")) {
		decoded, err := url.PathUnescape(string(plain))
		if err != nil {
			return nil, formatError("not percent-encoded: %w", err)
		}
		plain = []byte(decoded)
	}
	plain = bytes.ReplaceAll(plain, []byte(`\n`), []byte("\n")) // line breaks may be escaped, as in a JSON string

	begin := []byte("-----BEGIN " + kind + "-----")
	end := []byte("-----END " + kind + "-----")
	for {
		_, after, found := bytes.Cut(plain, begin)
		if !found {
			return out, nil
		}
		body, rest, found := bytes.Cut(after, end)
		if !found {
			return nil, formatError("%s %d has no end", kind, len(out)+1)
		}
		der := fromBase64(body)
		if der == nil {
			return nil, formatError("%s %d is not Base64", kind, len(out)+1)
		}
		out = append(out, der)
		plain = rest
	}
}
