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

var hashes = map[string]crypto.Hash{
	"sha2-224": crypto.SHA224, "sha2-256": crypto.SHA256, "sha2-384": crypto.SHA384, "sha2-512": crypto.SHA512,
	"sha3-224": crypto.SHA3_224, "sha3-256": crypto.SHA3_256, "sha3-384": crypto.SHA3_384, "sha3-512": crypto.SHA3_512,
}

// signer is one version of a signing key. It has p256 or ed.
type signer struct {
	p256          *ecdsa.PrivateKey
	ed            ed25519.PrivateKey
	curve, public string // as Vault writes them
}

func (k *transitKey) signer(ctx context.Context, version uint64) (*signer, error) {
	if k.typ == typeP256 {
		return agent.Key(ctx, k.agent, k.id(), "p256", version, newP256)
	}
	return agent.Key(ctx, k.agent, k.id(), "ed25519", version, newEd25519)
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
	return &signer{p256: private, curve: "P-256", public: string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))}, err
}

func newEd25519(key secret.Key) (*signer, error) {
	defer key.Destroy()
	seed := key.Reveal()
	defer clear(seed)
	private := ed25519.NewKeyFromSeed(seed)
	return &signer{ed: private, curve: "ed25519", public: base64.StdEncoding.EncodeToString(private.Public().(ed25519.PublicKey))}, nil
}

// message is what a request signs or verifies.
type message struct {
	input []byte // for ECDSA, its hash
	jws   bool   // the signature is r and s in base64url, not DER in base64
}

// readMessage also checks that the key signs. The path can name the hash, and old clients call it algorithm.
func (k *transitKey) readMessage(o *options, pathHash string) message {
	m := message{input: o.required("input")}
	hashName, prehashed := cmp.Or(pathHash, o.text("hash_algorithm"), o.text("algorithm"), defaultHash), o.flag("prehashed")
	o.ignore("signature_algorithm", "salt_length") // Vault reads them for RSA only
	hash, known := hashes[hashName]
	form := o.text("marshaling_algorithm")
	m.jws = form == "jws"
	switch {
	case k.typ == typeAES:
		o.failWhole("key type %s does not support signing: start the agent with --vault-key %s=%s or %[2]s=%[4]s", k.typ, k.name, typeP256, typeEd25519)
	case form != "" && form != "asn1" && !m.jws:
		o.failWhole("marshaling_algorithm must be asn1 or jws")
	case k.typ == typeEd25519:
		if prehashed || hashName != defaultHash {
			o.failWhole("ed25519 signs the input itself: leave prehashed and hash_algorithm out")
		}
	case !known && (hashName != "none" || !prehashed):
		o.failWhole("hash_algorithm must be sha2 or sha3 with 224, 256, 384 or 512 bits, such as sha2-256")
	case !prehashed:
		h := hash.New()
		h.Write(m.input)
		m.input = h.Sum(nil)
	case len(m.input) < 20 || len(m.input) > 64: // ECDSA would sign only the start of a longer text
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
	first, second, err := ecdsa.Sign(rand.Reader, s.p256, m.input)
	if err != nil {
		return nil, err
	}
	return append(first.FillBytes(make([]byte, 32)), second.FillBytes(make([]byte, 32))...), nil
}

func (s *signer) verify(m message, signature []byte) bool {
	switch {
	case s.ed != nil:
		return ed25519.Verify(s.ed.Public().(ed25519.PublicKey), m.input, signature)
	case !m.jws:
		return ecdsa.VerifyASN1(&s.p256.PublicKey, m.input, signature)
	}
	return len(signature) == 64 && ecdsa.Verify(&s.p256.PublicKey, m.input, new(big.Int).SetBytes(signature[:32]), new(big.Int).SetBytes(signature[32:]))
}

func (k *transitKey) sign(ctx context.Context, o *options, pathHash string) (object, error) {
	m, version := k.readMessage(o, pathHash), o.number("key_version")
	if err := o.done(); err != nil {
		return nil, err
	}
	version, err := k.writing(ctx, version)
	if err != nil {
		return nil, err
	}
	key, err := k.signer(ctx, version)
	if err != nil {
		return nil, err
	}
	signature, err := key.sign(m)
	return object{"signature": withVersion(version, m.encoding().EncodeToString(signature)), "key_version": version}, err
}

func (k *transitKey) verify(ctx context.Context, o *options, pathHash string) (object, error) {
	if o.text("hmac") != "" {
		o.failWhole("the Claviger agent does not support the option hmac")
	}
	o.ignore("key_version") // the signature names its version
	m := k.readMessage(o, pathHash)
	version, text := o.versioned("signature")
	signature, err := m.encoding().DecodeString(text)
	if err != nil {
		o.fail("invalid signature: it is not base64")
	}
	if _, err := asn1.Unmarshal(signature, new(struct{ R, S *big.Int })); err != nil && k.typ == typeP256 && !m.jws {
		o.fail("invalid signature: it is not ASN.1; see marshaling_algorithm")
	}
	if err := o.done(); err != nil {
		return nil, err
	}
	if err := k.usable(ctx, version); err != nil {
		return nil, err
	}
	key, err := k.signer(ctx, version)
	if err != nil {
		return nil, err
	}
	return object{"valid": key.verify(m, signature)}, nil
}
