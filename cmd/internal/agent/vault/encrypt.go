package vault

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload"
)

// A ciphertext is a random salt, followed by the output of AES-256-GCM. Several guests share a key and cannot count how often it
// is used, so each message gets its own key, and the nonce can be zero. The message key is derived by HKDF-Expand (SHA-512) from
// the label, the salt and the context. That input is unambiguous, because only its last part varies in length.
const (
	messageLabel = "claviger/transit/v1\x00"
	saltSize     = 24
	tagSize      = 16 // of GCM
)

var zeroNonce [12]byte

// binding holds the inputs, other than the key, that a ciphertext is bound to.
type binding struct{ context, associated []byte }

// readBinding reads the context and the associated data from the options. It also checks that the key supports encryption.
func (k *transitKey) readBinding(o *options) binding {
	b := binding{context: o.takeBytes("context"), associated: o.takeBytes("associated_data")}
	switch {
	case k.typ != typeAES:
		o.fail("key type %s does not support encryption", k.typ)
	case k.derived && len(b.context) == 0:
		o.fail("missing 'context' for key derivation")
	}
	return b
}

// messageCipher derives the key of one message, and returns its cipher.
func (k *transitKey) messageCipher(ctx context.Context, version uint64, salt []byte, b binding) (cipher.AEAD, error) {
	unchanged := func(key secret.Key) (secret.Key, error) { return key, nil }
	key, err := agent.Key(ctx, k.agent, k.clusterName(), "aes-256", version, unchanged)
	if err != nil {
		return nil, err
	}
	const messageKeySize = 32 // bytes, for AES-256
	messageKey, err := key.Expand(slices.Concat([]byte(messageLabel), salt, b.context), messageKeySize)
	if err != nil {
		return nil, err
	}
	defer messageKey.Destroy()
	raw := messageKey.Reveal()
	defer clear(raw)
	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

// encryptMessage encrypts plaintext with the given key version, or with the newest one if version is 0.
func (k *transitKey) encryptMessage(ctx context.Context, version uint64, plaintext []byte, b binding) (object, error) {
	if err := k.agent.AwaitWriting(ctx, time.Now().Add(-workload.Lease)); err != nil {
		return nil, err
	}
	salt := make([]byte, saltSize, saltSize+len(plaintext)+tagSize) // with capacity for Seal to append
	rand.Read(salt)
	var aead cipher.AEAD
	version, err := k.loadForWriting(ctx, version, func(version uint64) (err error) {
		aead, err = k.messageCipher(ctx, version, salt, b)
		return err
	})
	if err != nil {
		return nil, err
	}
	sealed := aead.Seal(salt, zeroNonce[:], plaintext, b.associated)
	return object{"ciphertext": withVersion(version, base64.StdEncoding.EncodeToString(sealed)), "key_version": version}, nil
}

// decryptMessage decrypts the request's "ciphertext" option. It calls o.finish, so the caller must have read all other options.
func (k *transitKey) decryptMessage(ctx context.Context, o *options, b binding) ([]byte, error) {
	version, text := o.takeVersioned("ciphertext")
	sealed, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(sealed) < saltSize {
		o.fail("invalid ciphertext: it is truncated, or not base64")
	}
	if err := o.finish(); err != nil {
		return nil, err
	}
	if err := k.checkVersion(ctx, version); err != nil {
		return nil, err
	}
	aead, err := k.messageCipher(ctx, version, sealed[:saltSize], b)
	if err != nil {
		return nil, err
	}
	// Append to an empty slice, because JSON would encode a nil plaintext as null.
	plaintext, err := aead.Open([]byte{}, zeroNonce[:], sealed[saltSize:], b.associated)
	if err != nil {
		return nil, badRequest("cipher: message authentication failed: the ciphertext is damaged, or belongs to another key, context, policy or Vault")
	}
	return plaintext, nil
}

func (k *transitKey) encrypt(ctx context.Context, o *options) (object, error) {
	b := k.readBinding(o)
	plaintext := o.takeRequiredBytes("plaintext")
	version := o.takeNumber("key_version")
	if typ := o.takeText("type"); typ != "" && typ != typeAES {
		o.fail("the option type must be %s", typeAES)
	}
	if err := o.finish(); err != nil {
		return nil, err
	}
	return k.encryptMessage(ctx, version, plaintext, b)
}

func (k *transitKey) decrypt(ctx context.Context, o *options) (object, error) {
	o.ignore("key_version") // programs send the whole result of encrypt back; the ciphertext names its own version
	plaintext, err := k.decryptMessage(ctx, o, k.readBinding(o))
	return object{"plaintext": plaintext}, err
}

func (k *transitKey) rewrap(ctx context.Context, o *options) (object, error) {
	b := k.readBinding(o)
	version := o.takeNumber("key_version")
	plaintext, err := k.decryptMessage(ctx, o, b)
	if err != nil {
		return nil, err
	}
	defer clear(plaintext)

	// A rewrap usually follows right after a rotation, which the agent may not have seen yet.
	if err := k.agent.AwaitWriting(ctx, k.agent.RefreshTime()); err != nil {
		return nil, err
	}
	return k.encryptMessage(ctx, version, plaintext, b)
}

func (k *transitKey) dataKey(ctx context.Context, o *options, withPlaintext bool) (object, error) {
	b := k.readBinding(o)
	version := o.takeNumber("key_version")
	bits := o.takeNumber("bits")
	switch bits {
	case 0:
		bits = 256
	case 128, 256, 512:
	default:
		o.fail("bits must be 128, 256 or 512")
	}
	if err := o.finish(); err != nil {
		return nil, err
	}
	key := make([]byte, bits/8)
	rand.Read(key)
	result, err := k.encryptMessage(ctx, version, key, b)
	if err != nil || !withPlaintext {
		clear(key)
		return result, err
	}
	result["plaintext"] = key
	return result, nil
}
