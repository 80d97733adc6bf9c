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

	"github.com/claviger/claviger/enclave/functions/internal/webcrypto"
)

// maxCrypto bounds the data of one crypto.subtle operation, in bytes, so that it takes only a few milliseconds. Digests
// and HMACs yield while they work, and so accept more.
const maxCrypto = 8 << 20

// maxIV bounds an initialisation vector of AES-GCM, in bytes.
const maxIV = 128

// runCrypto implements the digest, HMAC and AES-GCM operations of crypto.subtle. It uses Go's implementations, which
// run in constant time, and are so fast that their duration is negligible compared with the deadline.
func (c *hostCall) runCrypto(op int32) value {
	var out []byte
	var r refusal // 0 means success
	switch op {
	case opDigest:
		out, r = c.computeDigest()
	case opHMAC:
		out, r = c.computeHMAC()
	default:
		out, r = c.runGCM(op == opSeal)
	}
	if r != 0 {
		return c.refuse(r)
	}
	return c.newBytes(out)
}

// hashOf returns the hash function with the given ID, or nil. The ID is the number in the algorithm's name.
func hashOf(id int32) func() hash.Hash {
	switch id {
	case 5: // only Cloudflare-style workers can use MD5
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

// computeDigest implements opDigest. The arguments are the hash ID and the data.
func (c *hostCall) computeDigest() ([]byte, refusal) {
	newHash := hashOf(c.intArg(1))
	data := c.bytesArg(2, c.st.limits.HostBytes)
	if c.badArgs || newHash == nil {
		return nil, refuseInvalid
	}
	if !c.st.chargeHostCall(len(data)) {
		return nil, refuseQuota
	}
	return c.hashInPieces(newHash(), data), 0
}

// hashInPieces hashes data, and yields to other calls after each piece, because Go cannot interrupt the hashing of a
// piece.
func (c *hostCall) hashInPieces(h hash.Hash, data []byte) []byte {
	for piece := range slices.Chunk(data, 64<<10) {
		h.Write(piece)
		c.st.checkpoint()
	}
	return h.Sum(nil)
}

// computeHMAC implements opHMAC. The arguments are the hash ID, the key and the data.
func (c *hostCall) computeHMAC() ([]byte, refusal) {
	newHash := hashOf(c.intArg(1))
	const maxHMACKey = 1024 // bytes
	key := c.copyBytesArg(2, maxHMACKey)
	data := c.bytesArg(3, c.st.limits.HostBytes)
	if c.badArgs || newHash == nil {
		return nil, refuseInvalid
	}
	if !c.st.chargeHostCall(len(data)) {
		return nil, refuseQuota
	}
	defer clear(key)
	return c.hashInPieces(hmac.New(newHash, key), data), 0
}

// copyBytesArg is like bytesArg, but returns a copy instead of a view of the instance's memory. Reading a later argument
// runs the JavaScript engine, which would invalidate a view.
func (c *hostCall) copyBytesArg(i uint32, limit int) []byte {
	return append([]byte(nil), c.bytesArg(i, limit)...)
}

// runGCM implements opSeal and opOpen with AES-GCM. The arguments are the key, the IV, the additional data and the data.
func (c *hostCall) runGCM(seal bool) ([]byte, refusal) {
	tagSize := 0
	if !seal {
		tagSize = 16 // allow for the tag, so that the largest plaintext can be decrypted again
	}
	const maxAESKey = 32 // bytes
	key := c.copyBytesArg(1, maxAESKey)
	iv := c.copyBytesArg(2, maxIV)
	aad := c.copyBytesArg(3, maxCrypto)
	data := c.bytesArg(4, maxCrypto+tagSize)
	defer clear(key)
	if c.badArgs || len(iv) == 0 {
		return nil, refuseInvalid
	}
	if !c.st.chargeHostCall(len(data) + len(aad)) {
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

// pauser implements webcrypto.Pauser. It yields to other calls, and halts a call that is overdue.
type pauser struct{ st *callState }

func (p pauser) Pause() { p.st.checkpoint() }

// exception describes a DOMException for the JavaScript side of crypto.subtle to throw.
type exception struct {
	Name    string `json:"name"`
	Message string `json:"message"`
}

// cryptoFailure maps an error of package webcrypto to the exception that the Web Crypto API specifies.
func cryptoFailure(err error) exception {
	name := "OperationError"
	switch {
	case errors.Is(err, webcrypto.ErrData):
		name = "DataError"
	case errors.Is(err, webcrypto.ErrUnsupported):
		name = "NotSupportedError"
	}
	return exception{name, strings.TrimPrefix(truncateText(err.Error(), maxErrorMessage), "webcrypto: ")}
}

// webCrypto implements opWebCrypto, which covers the remaining operations of crypto.subtle. Argument 1 is a
// webcrypto.Request as JSON, and the other three are the inputs of webcrypto.Run. The result is bytes or, after a
// failure, an exception as JSON.
func (c *hostCall) webCrypto() value {
	var r webcrypto.Request
	const maxRequestJSON = 1 << 10 // bytes
	text := c.textArg(1, maxRequestJSON)
	if err := json.Unmarshal(text, &r); err != nil && !c.badArgs {
		c.badArgs = true
		c.cause = "an algorithm's length, saltLength and iterations must be integers, and its namedCurve must be a string"
	}
	padding := 0
	if r.Do == "decrypt" && r.Algorithm == "AES-CBC" {
		padding = aes.BlockSize // allow for the padding, so that the largest plaintext can be decrypted again
	}
	key := c.copyBytesArg(2, maxCrypto)
	data := c.copyBytesArg(3, maxCrypto+padding)
	extraInput := c.copyBytesArg(4, maxCrypto) // an IV, a label, a salt, a signature or a peer's key
	defer clear(key)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}

	if r.Do == "generate" {
		c.st.drewRandom = true
	}
	if !c.st.chargeHostCall(len(key) + len(data) + len(extraInput)) {
		return c.refuse(refuseQuota)
	}
	r.Pauser = pauser{c.st}
	out, err := webcrypto.Run(&r, key, data, extraInput)
	if err != nil {
		return c.returnJSON(cryptoFailure(err))
	}
	defer clear(out)
	return c.newBytes(out)
}
