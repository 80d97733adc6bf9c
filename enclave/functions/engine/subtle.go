package engine

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/json"
	"errors"
	"hash"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/engine/webcrypto"
)

// maxCrypto bounds the data of one crypto.subtle operation, in bytes: a few milliseconds of work. Digests and HMACs pause, and take more.
const maxCrypto = 8 << 20

// maxIV bounds an initialisation vector of AES-GCM, in bytes.
const maxIV = 128

// crypto answers the operations behind crypto.subtle with Go's own implementations: constant-time, and fast enough that
// their time is negligible beside the deadline.
func (c *hostCall) crypto(op int32) value {
	var out []byte
	var r refusal
	switch op {
	case opDigest:
		out, r = c.digest()
	case opHMAC:
		out, r = c.hmac()
	default:
		out, r = c.gcm(op == opSeal)
	}
	if r != 0 {
		return c.refuse(r)
	}
	return c.give(out)
}

func hashOf(bits int32) func() hash.Hash {
	switch bits {
	case 5: // for workers
		return md5.New
	case 1:
		return sha1.New
	case 256:
		return sha256.New
	case 384:
		return sha512.New384
	case 512:
		return sha512.New
	}
	return nil
}

func (c *hostCall) digest() ([]byte, refusal) {
	newHash, data := hashOf(c.integer(1)), c.bytes(2, c.st.limits.HostBytes)
	if c.bad || newHash == nil {
		return nil, refuseInvalid
	}
	if !c.st.charge(len(data)) {
		return nil, refuseQuota
	}
	return c.hash(newHash(), data), 0
}

// hash gives way to others between two pieces of data. Go cannot interrupt the hashing of one.
func (c *hostCall) hash(h hash.Hash, data []byte) []byte {
	for piece := range slices.Chunk(data, 64<<10) {
		h.Write(piece)
		c.st.pause()
	}
	return h.Sum(nil)
}

func (c *hostCall) hmac() ([]byte, refusal) {
	newHash, key, data := hashOf(c.integer(1)), c.copied(2, 1024), c.bytes(3, c.st.limits.HostBytes)
	if c.bad || newHash == nil {
		return nil, refuseInvalid
	}
	if !c.st.charge(len(data)) {
		return nil, refuseQuota
	}
	defer clear(key)
	return c.hash(hmac.New(newHash, key), data), 0
}

// copied is bytes for an argument that is needed while later ones are read.
func (c *hostCall) copied(i uint32, max int) []byte { return append([]byte(nil), c.bytes(i, max)...) }

func (c *hostCall) gcm(seal bool) ([]byte, refusal) {
	tag := 0
	if !seal {
		tag = 16 // the largest plaintext can be decrypted again
	}
	key, iv, aad, data := c.copied(1, 32), c.copied(2, maxIV), c.copied(3, maxCrypto), c.bytes(4, maxCrypto+tag)
	defer clear(key)
	if c.bad || len(iv) == 0 {
		return nil, refuseInvalid
	}
	if !c.st.charge(len(data) + len(aad)) {
		return nil, refuseQuota
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, refuseInvalid
	}
	aead, err := cipher.NewGCMWithNonceSize(block, len(iv))
	if err != nil {
		return nil, refuseInvalid
	}
	if seal {
		return aead.Seal(nil, iv, data, aad), 0
	}
	plain, err := aead.Open(nil, iv, data, aad)
	if err != nil {
		return nil, refuseDecrypt
	}
	return plain, 0
}

// pauser gives way to other calls, and ends a call whose time is over.
type pauser struct{ st *state }

func (p pauser) Pause() { p.st.pause() }

// exception is what the prelude throws, as a DOMException.
type exception struct {
	Name    string `json:"name"`
	Message string `json:"message"`
}

func cryptoFailure(err error) exception {
	name := "OperationError"
	switch {
	case errors.Is(err, webcrypto.ErrData):
		name = "DataError"
	case errors.Is(err, webcrypto.ErrUnsupported):
		name = "NotSupportedError"
	}
	return exception{name, strings.TrimPrefix(clip(err.Error(), maxErrorMessage), "webcrypto: ")}
}

// webCrypto does what needs more than the operations above: its first argument says what, in JSON.
func (c *hostCall) webCrypto() value {
	var r webcrypto.Request
	text := c.text(1, 1<<10)
	if err := json.Unmarshal(text, &r); err != nil && !c.bad {
		c.bad, c.cause = true, "an algorithm's length, saltLength and iterations must be integers, and its namedCurve must be a string"
	}
	padding := 0
	if r.Do == "decrypt" && r.Algorithm == "AES-CBC" {
		padding = aes.BlockSize
	}
	key, data, third := c.copied(2, maxCrypto), c.copied(3, maxCrypto+padding), c.copied(4, maxCrypto)
	defer clear(key)
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	c.st.drawn = c.st.drawn || r.Do == "generate"
	if !c.st.charge(len(key) + len(data) + len(third)) {
		return c.refuse(refuseQuota)
	}
	r.Pauser = pauser{c.st}
	out, err := webcrypto.Run(&r, key, data, third)
	if err != nil {
		return c.json(cryptoFailure(err))
	}
	defer clear(out)
	return c.give(out)
}
