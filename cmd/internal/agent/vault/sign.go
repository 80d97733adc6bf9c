package vault

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	_ "crypto/sha256" // for hashes
	_ "crypto/sha3"
	_ "crypto/sha512"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"math/big"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/secret"
)

const defaultHash = "sha2-256"

const (
	p256Size = 32 // bytes of r and of s in a JWS signature

	// Bounds for a prehashed input, in bytes.
	minHashSize = 20
	maxHashSize = 64
)

var hashes = map[string]crypto.Hash{
	"sha2-224": crypto.SHA224, "sha2-256": crypto.SHA256, "sha2-384": crypto.SHA384, "sha2-512": crypto.SHA512,
	"sha3-224": crypto.SHA3_224, "sha3-256": crypto.SHA3_256, "sha3-384": crypto.SHA3_384, "sha3-512": crypto.SHA3_512,
}

// signer is one version of a signing key. Exactly one of p256 and ed is set.
type signer struct {
	p256          *ecdsa.PrivateKey
	ed            ed25519.PrivateKey
	curve, public string // the curve's name and the public key, in Vault's format
}

func (k *transitKey) loadSigner(ctx context.Context, version uint64) (*signer, error) {
	if k.typ == typeP256 {
		return agent.Key(ctx, k.agent, k.clusterName(), "p256", version, newP256)
	}
	return agent.Key(ctx, k.agent, k.clusterName(), "ed25519", version, newEd25519)
}

func newP256(key secret.Key) (*signer, error) {
	defer key.Destroy()
	raw := key.Reveal()
	defer clear(raw)
	private, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), raw)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalPKIXPublicKey(private.Public())
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	return &signer{p256: private, curve: "P-256", public: string(public)}, err
}

func newEd25519(key secret.Key) (*signer, error) {
	defer key.Destroy()
	seed := key.Reveal()
	defer clear(seed)
	private := ed25519.NewKeyFromSeed(seed)
	public := private.Public().(ed25519.PublicKey)
	return &signer{ed: private, curve: "ed25519", public: base64.StdEncoding.EncodeToString(public)}, nil
}

// message is what a request signs or verifies.
type message struct {
	input []byte // the input itself for Ed25519, and its hash for ECDSA
	jws   bool   // the signature is r and s in base64url, not DER in base64
}

// readMessage reads the input and the signature format from the options. It also checks that the key supports signing. The hash
// can be named in the request's path, in the option "hash_algorithm", or, by old clients, in the option "algorithm".
func (k *transitKey) readMessage(o *options, pathHash string) message {
	m := message{input: o.takeRequiredBytes("input")}
	hashOption := o.takeText("hash_algorithm")
	legacyHashOption := o.takeText("algorithm")
	hashName := cmp.Or(pathHash, hashOption, legacyHashOption, defaultHash)
	prehashed := o.takeBool("prehashed")
	o.ignore("signature_algorithm", "salt_length") // Vault reads them for RSA only
	hash, known := hashes[hashName]
	form := o.takeText("marshaling_algorithm")
	m.jws = form == "jws"

	if k.typ == typeAES {
		o.failRequest("key type %s does not support signing: start the agent with --vault-key %s=%s or %s=%s",
			k.typ, k.name, typeP256, k.name, typeEd25519)
		return m
	}
	if form != "" && form != "asn1" && !m.jws {
		o.failRequest("marshaling_algorithm must be asn1 or jws")
		return m
	}
	if k.typ == typeEd25519 {
		if prehashed || hashName != defaultHash {
			o.failRequest("ed25519 signs the input itself: leave prehashed and hash_algorithm out")
		}
		return m
	}

	// ECDSA signs a hash.
	unnamedPrehash := prehashed && hashName == "none"
	if !known && !unnamedPrehash {
		o.failRequest("hash_algorithm must be sha2 or sha3 with 224, 256, 384 or 512 bits, such as sha2-256")
		return m
	}
	if !prehashed {
		h := hash.New()
		h.Write(m.input)
		m.input = h.Sum(nil)
		return m
	}
	if len(m.input) < minHashSize || len(m.input) > maxHashSize { // ECDSA would sign only the start of a longer text
		o.fail("prehashed input must be a hash, of 20 to 64 bytes")
	}
	return m
}

func (m message) encoding() *base64.Encoding {
	if m.jws {
		return base64.RawURLEncoding
	}
	return base64.StdEncoding
}

func (s *signer) sign(m message) ([]byte, error) {
	switch {
	case s.ed != nil:
		return ed25519.Sign(s.ed, m.input), nil
	case !m.jws:
		return ecdsa.SignASN1(rand.Reader, s.p256, m.input)
	}
	sigR, sigS, err := ecdsa.Sign(rand.Reader, s.p256, m.input)
	if err != nil {
		return nil, err
	}
	// A JWS signature is r followed by s, each padded to a fixed size.
	return append(sigR.FillBytes(make([]byte, p256Size)), sigS.FillBytes(make([]byte, p256Size))...), nil
}

func (s *signer) verify(m message, signature []byte) bool {
	switch {
	case s.ed != nil:
		return ed25519.Verify(s.ed.Public().(ed25519.PublicKey), m.input, signature)
	case !m.jws:
		return ecdsa.VerifyASN1(&s.p256.PublicKey, m.input, signature)
	}
	if len(signature) != 2*p256Size {
		return false
	}
	sigR := new(big.Int).SetBytes(signature[:p256Size])
	sigS := new(big.Int).SetBytes(signature[p256Size:])
	return ecdsa.Verify(&s.p256.PublicKey, m.input, sigR, sigS)
}

func (k *transitKey) sign(ctx context.Context, o *options, pathHash string) (object, error) {
	m := k.readMessage(o, pathHash)
	version := o.takeNumber("key_version")
	if err := o.finish(); err != nil {
		return nil, err
	}
	var key *signer
	version, err := k.loadForWriting(ctx, version, func(version uint64) (err error) {
		key, err = k.loadSigner(ctx, version)
		return err
	})
	if err != nil {
		return nil, err
	}
	signature, err := key.sign(m)
	return object{"signature": withVersion(version, m.encoding().EncodeToString(signature)), "key_version": version}, err
}

func (k *transitKey) verify(ctx context.Context, o *options, pathHash string) (object, error) {
	if o.takeText("hmac") != "" {
		o.failRequest("the Claviger agent does not support the option hmac")
	}
	o.ignore("key_version") // the signature names its version
	m := k.readMessage(o, pathHash)
	version, text := o.takeVersioned("signature")
	signature, err := m.encoding().DecodeString(text)
	if err != nil {
		o.fail("invalid signature: it is not base64")
	}
	// Only a P-256 signature that is not in the JWS format must be ASN.1.
	if _, err := asn1.Unmarshal(signature, new(struct{ R, S *big.Int })); err != nil && k.typ == typeP256 && !m.jws {
		o.fail("invalid signature: it is not ASN.1; see marshaling_algorithm")
	}
	if err := o.finish(); err != nil {
		return nil, err
	}
	if err := k.checkVersion(ctx, version); err != nil {
		return nil, err
	}
	key, err := k.loadSigner(ctx, version)
	if err != nil {
		return nil, err
	}
	return object{"valid": key.verify(m, signature)}, nil
}
