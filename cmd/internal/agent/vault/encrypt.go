package vault

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"slices"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/secret"
)

// Ciphertext is a random salt and the output of AES-256-GCM. Guests share a key and cannot count its uses, so each message has a key of
// its own: HKDF-Expand (SHA-512) of the label, the salt and the context. Only the last of these varies in length. The nonce can then be zero.
const (
	messageLabel = "claviger/transit/v1\x00"
	saltSize     = 24
)

var zeroNonce [12]byte

// binding is what ciphertext is bound to, beside its key.
type binding struct{ context, associated []byte }

// readBinding also checks that the key encrypts.
func (k *transitKey) readBinding(o *options) binding {
	b := binding{o.bytes("context"), o.bytes("associated_data")}
	switch {
	case k.typ != typeAES:
		o.fail("key type %s does not support encryption", k.typ)
	case k.derived && len(b.context) == 0:
		o.fail("missing 'context' for key derivation")
	}
	return b
}

func (k *transitKey) messageCipher(ctx context.Context, version uint64, salt []byte, b binding) (cipher.AEAD, error) {
	key, err := agent.Key(ctx, k.agent, k.id(), "aes-256", version, func(key secret.Key) (secret.Key, error) { return key, nil })
	if err != nil {
		return nil, err
	}
	own, err := key.Expand(slices.Concat([]byte(messageLabel), salt, b.context), 32)
	if err != nil {
		return nil, err
	}
	defer own.Destroy()
	raw := own.Reveal()
	defer clear(raw)
	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// seal encrypts under a version, or under the newest for 0.
func (k *transitKey) seal(ctx context.Context, version uint64, plaintext []byte, b binding) (object, error) {
	version, err := k.writing(ctx, version)
	if err != nil {
		return nil, err
	}
	salt := make([]byte, saltSize, saltSize+len(plaintext)+16)
	rand.Read(salt)
	aead, err := k.messageCipher(ctx, version, salt, b)
	if err != nil {
		return nil, err
	}
	sealed := aead.Seal(salt, zeroNonce[:], plaintext, b.associated)
	return object{"ciphertext": withVersion(version, base64.StdEncoding.EncodeToString(sealed)), "key_version": version}, nil
}

// open decrypts the member ciphertext. All other options must have been read.
func (k *transitKey) open(ctx context.Context, o *options, b binding) ([]byte, error) {
	version, text := o.versioned("ciphertext")
	sealed, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(sealed) < saltSize {
		o.fail("invalid ciphertext: it is truncated, or not base64")
	}
	if err := o.done(); err != nil {
		return nil, err
	}
	if err := k.usable(ctx, version); err != nil {
		return nil, err
	}
	aead, err := k.messageCipher(ctx, version, sealed[:saltSize], b)
	if err != nil {
		return nil, err
	}
	plaintext, err := aead.Open([]byte{}, zeroNonce[:], sealed[saltSize:], b.associated)
	if err != nil {
		return nil, badRequest("cipher: message authentication failed: the ciphertext is damaged, or belongs to another key, context, policy or Vault")
	}
	return plaintext, nil
}

func (k *transitKey) encrypt(ctx context.Context, o *options) (object, error) {
	b, plaintext, version := k.readBinding(o), o.required("plaintext"), o.number("key_version")
	if typ := o.text("type"); typ != "" && typ != typeAES {
		o.fail("the option type must be %s", typeAES)
	}
	if err := o.done(); err != nil {
		return nil, err
	}
	return k.seal(ctx, version, plaintext, b)
}

func (k *transitKey) decrypt(ctx context.Context, o *options) (object, error) {
	o.ignore("key_version") // programs send a result of encrypt back whole, and the ciphertext names its version
	plaintext, err := k.open(ctx, o, k.readBinding(o))
	return object{"plaintext": plaintext}, err
}

func (k *transitKey) rewrap(ctx context.Context, o *options) (object, error) {
	b, version := k.readBinding(o), o.number("key_version")
	plaintext, err := k.open(ctx, o, b)
	if err == nil {
		err = k.agent.Refresh(ctx) // people rewrap right after a rotation
	}
	if err != nil {
		return nil, err
	}
	defer clear(plaintext)
	return k.seal(ctx, version, plaintext, b)
}

func (k *transitKey) dataKey(ctx context.Context, o *options, withPlaintext bool) (object, error) {
	b, version, bits := k.readBinding(o), o.number("key_version"), o.number("bits")
	switch bits {
	case 0:
		bits = 256
	case 128, 256, 512:
	default:
		o.fail("bits must be 128, 256 or 512")
	}
	if err := o.done(); err != nil {
		return nil, err
	}
	key := make([]byte, bits/8)
	rand.Read(key)
	result, err := k.seal(ctx, version, key, b)
	if err == nil && withPlaintext {
		result["plaintext"] = key
	}
	return result, err
}
