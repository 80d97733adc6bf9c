package simpki

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
)

// FirmwareSigner returns a new key with which a simulated provider signs its firmware, and the key's certificate in DER.
// The root issues the certificate, with the given common name.
func (p *PKI) FirmwareSigner(name string) (*rsa.PrivateKey, []byte, error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, nil, fmt.Errorf("simpki: firmware signer: %w", err)
	}
	from := p.created.Add(-backdate)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: name, Organization: []string{"Claviger Simulation"}},
		NotBefore:             from,
		NotAfter:              from.Add(leafLife),
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, p.root.cert, &key.PublicKey, p.root.key)
	if err != nil {
		return nil, nil, fmt.Errorf("simpki: firmware signer: %w", err)
	}
	return key, der, nil
}
