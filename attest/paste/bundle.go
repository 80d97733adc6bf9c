package paste

import (
	"bytes"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/strictjson"
)

// Bundle returns the collateral in a one-file bundle, whatever its white space, escapes and order of keys: the signed
// documents are Base64 inside it. Each key must be there once, and no other.
func Bundle(raw []byte) (*attest.Collateral, error) {
	plain, err := readText(raw)
	if err != nil {
		return nil, err
	}
	var b struct {
		Version         int    `json:"claviger_collateral"`
		TCBInfo         []byte `json:"tcb_info"`
		QEIdentity      []byte `json:"qe_identity"`
		TCBSigningChain []byte `json:"tcb_signing_chain"`
		PCKCRL          []byte `json:"pck_crl"`
		RootCRL         []byte `json:"root_crl"`
		AMDCRL          []byte `json:"amd_crl"`
		Nitro           []byte `json:"nitro"`
	}
	const depth = 1 // an object of numbers and texts
	if err := strictjson.Decode(plain, depth, &b); err != nil {
		if bytes.Contains(plain, []byte(`"tcbInfo"`)) || bytes.Contains(plain, []byte(`"enclaveIdentity"`)) {
			return nil, refuse("a single signed document and not a bundle; pass it as what it is, with the other four parts")
		}
		return nil, refuse("not a bundle as written by 'claviger collateral fetch' or 'export': %w", err)
	}
	if b.Version < 1 || b.Version > 3 || (b.Version == 2) != (len(b.AMDCRL) > 0) || (b.Version == 3) != (len(b.Nitro) > 0) {
		return nil, refuse("version %d of bundles; this program reads versions 1 to 3", b.Version)
	}
	c := &attest.Collateral{TCBInfo: b.TCBInfo, QEIdentity: b.QEIdentity, TCBSigningChain: b.TCBSigningChain, PCKCRL: b.PCKCRL, RootCRL: b.RootCRL, AMDCRL: b.AMDCRL, Nitro: b.Nitro}
	if _, err := c.Marshal(); err != nil { // it knows the bounds of the parts
		return nil, err
	}
	return c, nil
}
