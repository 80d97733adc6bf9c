package pck

import (
	"bytes"
	"crypto/ecdsa"
	"sync"
	"sync/atomic"
)

// storeSize is the capacity of a Store. Intel's PKI has two root certificates, two PCK CAs and a handful of TCB signing
// certificates. Each of them has a second valid encoding, because ECDSA signatures are malleable.
const storeSize = 32

// Store verifies chains under one trusted root key, and caches the certificates that this key signed: the root
// certificates, the PCK CAs and the TCB signing certificates. Every chain contains some of these, so most chains cost only
// one signature check and the decoding of one certificate.
//
// An entry records only that the trusted key signed a certificate with exactly these bytes. Names, key usage and times are
// checked on every call. A certificate enters the cache only if its signature verifies, and a full cache drops its oldest
// entry. A Store is safe for concurrent use.
type Store struct {
	trusted *ecdsa.PublicKey
	certs   [storeSize]atomic.Pointer[certificate]

	mu   sync.Mutex // guards next and writes to certs
	next int
}

// NewStore returns an empty store under the trusted root key. A nil key trusts nothing.
func NewStore(trusted *ecdsa.PublicKey) *Store { return &Store{trusted: trusted} }

// Chain parses a PCK chain as ParseChain does, and makes all checks that do not depend on the time. The caller must call
// CheckValidity and CheckRevocation before using the chain.
func (s *Store) Chain(raw []byte) (*Chain, error) {
	c, err := parseChain(raw, s)
	if err != nil {
		return nil, err
	}
	if err := c.verify(s); err != nil {
		return nil, err
	}
	return c, nil
}

// SigningChain parses the chain of a TCB signing certificate as ParseSigningChain does, and makes all checks that do not
// depend on the time. The caller must call Check before using the chain.
func (s *Store) SigningChain(raw []byte) (*SigningChain, error) {
	c, err := parseSigningChain(raw, s)
	if err != nil {
		return nil, err
	}
	if err := c.verify(s); err != nil {
		return nil, err
	}
	return c, nil
}

// IssuerChain parses the chain of a PCK CA as ParseIssuerChain does, and makes all checks that do not depend on the time.
// The caller must call Check before using the chain.
func (s *Store) IssuerChain(raw []byte) (*IssuerChain, error) {
	c, err := parseIssuerChain(raw, s)
	if err != nil {
		return nil, err
	}
	if err := verifyIssuer(c.intermediate, c.root, s); err != nil {
		return nil, err
	}
	return c, nil
}

// Len returns the number of cached certificates.
func (s *Store) Len() (n int) {
	for i := range s.certs {
		if s.certs[i].Load() != nil {
			n++
		}
	}
	return n
}

// lookUp returns the cached certificate with exactly these bytes. It returns nil if there is none, or if s is nil.
func (s *Store) lookUp(der []byte) *certificate {
	if s == nil {
		return nil
	}
	for i := range s.certs {
		if c := s.certs[i].Load(); c != nil && bytes.Equal(c.Raw, der) {
			return c
		}
	}
	return nil
}

// verifyAndCache reports whether the trusted key signed cert, and caches cert if so.
func (s *Store) verifyAndCache(cert *certificate) bool {
	if s.lookUp(cert.Raw) != nil {
		return true
	}
	if s.trusted == nil || !isSignedBy(s.trusted, cert.RawTBSCertificate, cert.Signature) {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lookUp(cert.Raw) == nil { // another goroutine may have added it meanwhile
		s.certs[s.next].Store(cert)
		s.next = (s.next + 1) % storeSize
	}
	return true
}
