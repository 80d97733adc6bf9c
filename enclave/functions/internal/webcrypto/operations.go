package webcrypto

import (
	"crypto"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/rsa"
	"fmt"
	"math/big"
)

// sign signs data with a PKCS #8 key. An ECDSA signature is the concatenation of its two scalars, each of fixed size.
func sign(r *Request, der, data []byte) ([]byte, error) {
	private, err := readPrivate(r, der)
	if err != nil {
		return nil, err
	}
	if key, ok := private.(ed25519.PrivateKey); ok {
		return ed25519.Sign(key, data), nil
	}
	digest, hash, err := r.hashData(data)
	if err != nil {
		return nil, err
	}
	switch key := private.(type) {
	case *ecdsa.PrivateKey:
		if r.Algorithm != "ECDSA" {
			break
		}
		sigR, sigS, err := ecdsa.Sign(rand.Reader, key, digest)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrOperation, err)
		}
		n := scalarSize(&key.PublicKey)
		return append(sigR.FillBytes(make([]byte, n)), sigS.FillBytes(make([]byte, n))...), nil
	case *rsa.PrivateKey:
		return signRSA(r, key, hash, digest)
	}
	return nil, r.unsupportedError()
}

func signRSA(r *Request, key *rsa.PrivateKey, hash crypto.Hash, digest []byte) ([]byte, error) {
	var signature []byte
	var err error
	switch r.Algorithm {
	case "RSASSA-PKCS1-v1_5":
		signature, err = rsa.SignPKCS1v15(rand.Reader, key, hash, digest)
	case "RSA-PSS":
		options, optionsErr := r.pssOptions()
		if optionsErr != nil {
			return nil, optionsErr
		}
		signature, err = rsa.SignPSS(rand.Reader, key, hash, digest, options)
	default:
		return nil, r.unsupportedError()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return signature, nil
}

// pssOptions returns the options for RSA-PSS, after checking the salt length. It refuses 0, which Go interprets as "any
// length". It also refuses large values, because Go generates the salt before it checks that the salt fits into the
// signature.
func (r *Request) pssOptions() (*rsa.PSSOptions, error) {
	if r.Salt < 1 || r.Salt > maxModulus/8 {
		return nil, fmt.Errorf("%w: RSA-PSS takes a saltLength of 1 to %d bytes, not %d", ErrUnsupported, maxModulus/8, r.Salt)
	}
	return &rsa.PSSOptions{SaltLength: r.Salt}, nil
}

// verify checks a signature. It returns a single byte, which is 1 if the signature is valid, and 0 otherwise.
func verify(r *Request, der, data, signature []byte) ([]byte, error) {
	public, err := readPublic(r, der)
	if err != nil {
		return nil, err
	}
	valid := false
	switch key := public.(type) {
	case ed25519.PublicKey:
		valid = len(signature) == ed25519.SignatureSize && ed25519.Verify(key, data, signature)
	case *ecdsa.PublicKey:
		digest, _, err := r.hashData(data)
		if err != nil {
			return nil, err
		}
		if r.Algorithm != "ECDSA" {
			return nil, r.unsupportedError()
		}
		if n := scalarSize(key); len(signature) == 2*n {
			valid = ecdsa.Verify(key, digest, new(big.Int).SetBytes(signature[:n]), new(big.Int).SetBytes(signature[n:]))
		}
	case *rsa.PublicKey:
		digest, hash, err := r.hashData(data)
		if err != nil {
			return nil, err
		}
		switch r.Algorithm {
		case "RSASSA-PKCS1-v1_5":
			valid = rsa.VerifyPKCS1v15(key, hash, digest, signature) == nil
		case "RSA-PSS":
			options, err := r.pssOptions()
			if err != nil {
				return nil, err
			}
			valid = rsa.VerifyPSS(key, hash, digest, signature, options) == nil
		default:
			return nil, r.unsupportedError()
		}
	default:
		return nil, r.unsupportedError()
	}
	if valid {
		return []byte{1}, nil
	}
	return []byte{0}, nil
}

// encryptOrDecrypt implements the operations "encrypt" and "decrypt". ivOrLabel is the IV for AES-CBC, the counter
// block for AES-CTR, or the label for RSA-OAEP.
func encryptOrDecrypt(r *Request, key, data, ivOrLabel []byte) ([]byte, error) {
	if r.Algorithm == "RSA-OAEP" {
		return cryptOAEP(r, key, data, ivOrLabel)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	if r.Algorithm == "AES-KW" {
		return cryptKW(r, block, data)
	}
	if len(ivOrLabel) != aes.BlockSize {
		return nil, fmt.Errorf("%w: the initialisation vector has %d bytes, not 16", ErrOperation, len(ivOrLabel))
	}
	switch r.Algorithm {
	case "AES-CBC":
		return cryptCBC(r, block, data, ivOrLabel)
	case "AES-CTR":
		return r.cryptCTR(block, ivOrLabel, data)
	}
	return nil, r.unsupportedError()
}

// cryptCTR encrypts or decrypts with AES-CTR. Only the last r.Length bits of the counter block are incremented, and they
// wrap around to zero. It refuses data so long that a counter value would repeat, because a reused key stream reveals the
// plaintexts.
func (r *Request) cryptCTR(block cipher.Block, counter, data []byte) ([]byte, error) {
	bits := r.Length
	if bits < 1 || bits > 128 {
		return nil, fmt.Errorf("%w: the counter length must be 1 to 128 bits", ErrOperation)
	}
	period := new(big.Int).Lsh(big.NewInt(1), uint(bits)) // the number of distinct counter values
	blocks := (len(data) + aes.BlockSize - 1) / aes.BlockSize
	if big.NewInt(int64(blocks)).Cmp(period) > 0 {
		return nil, fmt.Errorf("%w: the data is longer than a counter of %d bits can count", ErrOperation, bits)
	}

	// Go's CTR mode increments the whole block, so split the data where the counter wraps around.
	start := new(big.Int).SetBytes(counter)
	count := new(big.Int).Mod(start, period) // the counter's own bits, without the nonce above them
	blocksUntilWrap := new(big.Int).Sub(period, count)
	split := len(data)
	// A wrap that is len(data) or more blocks away lies beyond the data. Skipping that case keeps the conversion from
	// blocks to bytes from overflowing.
	if blocksUntilWrap.IsInt64() && blocksUntilWrap.Int64() < int64(len(data)) {
		split = min(split, int(blocksUntilWrap.Int64())*aes.BlockSize)
	}
	out := make([]byte, len(data))
	r.cryptInPieces(out[:split], data[:split], cipher.NewCTR(block, counter).XORKeyStream)
	wrapped := start.Sub(start, count).FillBytes(make([]byte, aes.BlockSize)) // the same nonce, with a counter of zero
	r.cryptInPieces(out[split:], data[split:], cipher.NewCTR(block, wrapped).XORKeyStream)
	return out, nil
}

// errPadding is the one error for every kind of invalid padding, so that the message gives an attacker no further
// information.
var errPadding = fmt.Errorf("%w: the padding is wrong: the key or iv is wrong, or the ciphertext is damaged", ErrOperation)

// cryptCBC encrypts or decrypts with AES-CBC and PKCS #7 padding.
func cryptCBC(r *Request, block cipher.Block, data, iv []byte) ([]byte, error) {
	if r.Do == "encrypt" {
		n := aes.BlockSize - len(data)%aes.BlockSize // the length of the padding, which is also the value of each of its bytes
		out := make([]byte, len(data)+n)
		copy(out, data)
		for i := len(data); i < len(out); i++ {
			out[i] = byte(n)
		}
		r.cryptInPieces(out, out, cipher.NewCBCEncrypter(block, iv).CryptBlocks)
		return out, nil
	}

	if len(data) == 0 || len(data)%aes.BlockSize != 0 {
		return nil, fmt.Errorf("%w: an AES-CBC ciphertext must be a multiple of 16 bytes, but this one has %d bytes", ErrOperation, len(data))
	}
	out := make([]byte, len(data))
	r.cryptInPieces(out, data, cipher.NewCBCDecrypter(block, iv).CryptBlocks)
	n := int(out[len(out)-1]) // the length of the padding
	if n == 0 || n > aes.BlockSize {
		return nil, errPadding
	}
	for _, b := range out[len(out)-n:] {
		if int(b) != n {
			return nil, errPadding
		}
	}
	return out[:len(out)-n], nil
}

func cryptOAEP(r *Request, der, data, label []byte) ([]byte, error) {
	newHash, _, err := r.hashConstructor()
	if err != nil {
		return nil, err
	}
	var out []byte
	if r.Do == "encrypt" {
		public, keyErr := readPublic(r, der)
		if keyErr != nil {
			return nil, keyErr
		}
		out, err = rsa.EncryptOAEP(newHash(), rand.Reader, public.(*rsa.PublicKey), data, label)
	} else {
		private, keyErr := readPrivate(r, der)
		if keyErr != nil {
			return nil, keyErr
		}
		out, err = rsa.DecryptOAEP(newHash(), nil, private.(*rsa.PrivateKey), data, label)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return out, nil
}

// deriveBits implements the operation "derive". HKDF and PBKDF2 take a salt and return r.Length bytes, and only HKDF uses
// info. ECDH and X25519 take the peer's public key instead of a salt, and return the whole shared secret.
func deriveBits(r *Request, key, info, saltOrPeerKey []byte) ([]byte, error) {
	switch r.Algorithm {
	case "ECDH", "X25519":
		return agreeOnSecret(r, key, saltOrPeerKey)
	}
	newHash, _, err := r.hashConstructor()
	if err != nil {
		return nil, err
	}
	if r.Length < 0 || r.Length > maxDerived {
		return nil, fmt.Errorf("%w: at most %d bytes can be derived", ErrOperation, maxDerived)
	}
	var out []byte
	switch r.Algorithm {
	case "HKDF":
		out, err = hkdf.Key(newHash, key, saltOrPeerKey, string(info), r.Length)
	case "PBKDF2":
		outputBlocks := max(1, (r.Length+31)/32) // blocks of 32 bytes, rounded up; each repeats all iterations
		if r.Iterations < 1 || r.Iterations > MaxIterations/outputBlocks {
			return nil, fmt.Errorf("%w: PBKDF2 allows 1 to %d iterations for each 32 bytes", ErrOperation, MaxIterations)
		}
		out, err = pbkdf2.Key(newHash, string(key), saltOrPeerKey, r.Iterations, r.Length)
	default:
		return nil, r.unsupportedError()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return out, nil
}

// agreeOnSecret computes the shared secret of a private key and a peer's public key, with ECDH or X25519.
func agreeOnSecret(r *Request, der, peer []byte) ([]byte, error) {
	private, err := readPrivate(r, der)
	if err != nil {
		return nil, err
	}
	public, err := readPublic(r, peer)
	if err != nil {
		return nil, err
	}
	mine, err := toECDH(private)
	if err != nil {
		return nil, err
	}
	theirs, ok := public.(*ecdh.PublicKey)
	if key, isNIST := public.(*ecdsa.PublicKey); isNIST { // x509 parses keys on the NIST curves as ECDSA keys
		theirs, err = key.ECDH()
		ok = err == nil
	}
	if !ok {
		return nil, fmt.Errorf("%w: the public key is not valid for %.40s", ErrData, r.Algorithm)
	}
	secret, err := mine.ECDH(theirs)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return secret, nil
}

func toECDH(key crypto.PrivateKey) (*ecdh.PrivateKey, error) {
	switch key := key.(type) {
	case *ecdh.PrivateKey:
		return key, nil
	case *ecdsa.PrivateKey:
		k, err := key.ECDH()
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrData, err)
		}
		return k, nil
	}
	return nil, fmt.Errorf("%w: the private key is not an ECDH or X25519 key", ErrData)
}
