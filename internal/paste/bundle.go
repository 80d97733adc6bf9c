package paste

import (
	"bytes"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/strictjson"
)

// Bundle returns the collateral in a one-file bundle. It accepts any white space, escapes and order of keys. That is safe,
// because the signed documents are Base64 inside the bundle. It refuses repeated, missing and unknown keys.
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
	const depth = 1 // one flat object of numbers and strings
	if err := strictjson.Decode(plain, depth, &b); err != nil {
		if bytes.Contains(plain, []byte(`"tcb_info_issuer_chain"`)) {
			return nil, formatError("collateral in the JSON form of another verifier; get a bundle with 'claviger collateral fetch'")
		}
		if bytes.Contains(plain, []byte(`"tcbInfo"`)) || bytes.Contains(plain, []byte(`"enclaveIdentity"`)) {
			return nil, formatError("a single signed document and not a bundle; pass it as what it is, with the other four parts")
		}
		return nil, formatError("not a bundle as written by 'claviger collateral fetch' or 'export': %w", err)
	}

	// Version 1 is Intel's collateral, 2 is AMD's, and 3 is AWS's.
	if b.Version < 1 || b.Version > 3 {
		return nil, formatError("version %d of bundles; this program reads versions 1 to 3", b.Version)
	}
	if (b.Version == 2) != (len(b.AMDCRL) > 0) {
		return nil, formatError("a bundle of version %d; amd_crl is required in version 2, and not allowed in the others", b.Version)
	}
	if (b.Version == 3) != (len(b.Nitro) > 0) {
		return nil, formatError("a bundle of version %d; nitro is required in version 3, and not allowed in the others", b.Version)
	}

	c := &attest.Collateral{
		TCBInfo:         b.TCBInfo,
		QEIdentity:      b.QEIdentity,
		TCBSigningChain: b.TCBSigningChain,
		PCKCRL:          b.PCKCRL,
		RootCRL:         b.RootCRL,
		AMDCRL:          b.AMDCRL,
		Nitro:           b.Nitro,
	}
	if _, err := c.Marshal(); err != nil { // Marshal checks that the parts are present and within their limits
		return nil, err
	}
	return c, nil
}
