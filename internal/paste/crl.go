package paste

import (
	"bytes"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// CRL returns the revocation list in a file as DER. The file may hold it as DER, as PEM among other text, in Base64, or as
// hexadecimal digits, which is how a PCCS serves it.
func CRL(raw []byte) ([]byte, error) {
	if plain, err := readText(raw); err == nil && bytes.Contains(plain, []byte("-----BEGIN")) {
		lists, err := pemBlocks(plain, "X509 CRL")
		if err != nil {
			return nil, err
		}
		if len(lists) != 1 {
			return nil, formatError("%d revocation lists; save only one", len(lists))
		}
		return lists[0], nil
	}
	der, err := decodeBinaryOrText(raw, "revocation list", isDER)
	if err != nil {
		return nil, err
	}
	rest := cryptobyte.String(der)
	var list cryptobyte.String
	if rest.ReadASN1Element(&list, asn1.SEQUENCE) {
		der = trimPadding(der, uint64(len(list)))
	}
	return der, nil
}
