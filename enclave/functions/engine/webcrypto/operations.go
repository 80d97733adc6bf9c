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

func sign(r *Request, der, data []byte) ([]byte, error) {
	private, err := readPrivate(r, der)
	if err != nil {
		return nil, err
	}
	if key, ok := private.(ed25519.PrivateKey); ok {
		return ed25519.Sign(key, data), nil
	}
	digest, hash, err := r.digest(data)
	if err != nil {
		return nil, err
	}
	switch key := private.(type) {
	case *ecdsa.PrivateKey:
		if r.Algorithm != "ECDSA" {
			break
		}
		a, b, err := ecdsa.Sign(rand.Reader, key, digest)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrOperation, err)
		}
		n := scalarSize(&key.PublicKey)
		return append(a.FillBytes(make([]byte, n)), b.FillBytes(make([]byte, n))...), nil
	case *rsa.PrivateKey:
		var out []byte
		switch r.Algorithm {
		case "RSASSA-PKCS1-v1_5":
			out, err = rsa.SignPKCS1v15(rand.Reader, key, hash, digest)
		case "RSA-PSS":
			options, oerr := r.pss()
			if oerr != nil {
				return nil, oerr
			}
			out, err = rsa.SignPSS(rand.Reader, key, hash, digest, options)
		default:
			return nil, r.unsupported()
		}
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrOperation, err)
		}
		return out, nil
	}
	return nil, r.unsupported()
}

// pss says how long the salt is. Go takes 0 for any length, and makes a salt of any other before it finds that the signature has no
// room for it.
func (r *Request) pss() (*rsa.PSSOptions, error) {
	if r.Salt < 1 || r.Salt > maxModulus/8 {
		return nil, fmt.Errorf("%w: RSA-PSS takes a saltLength of 1 to %d bytes, not %d", ErrUnsupported, maxModulus/8, r.Salt)
	}
	return &rsa.PSSOptions{SaltLength: r.Salt}, nil
}

// verify returns one byte: whether the signature is the key's.
func verify(r *Request, der, data, signature []byte) ([]byte, error) {
	public, err := readPublic(r, der)
	if err != nil {
		return nil, err
	}
	good := false
	switch key := public.(type) {
	case ed25519.PublicKey:
		good = len(signature) == ed25519.SignatureSize && ed25519.Verify(key, data, signature)
	case *ecdsa.PublicKey:
		digest, _, err := r.digest(data)
		if err != nil {
			return nil, err
		}
		if r.Algorithm != "ECDSA" {
			return nil, r.unsupported()
		}
		if n := scalarSize(key); len(signature) == 2*n {
			good = ecdsa.Verify(key, digest, new(big.Int).SetBytes(signature[:n]), new(big.Int).SetBytes(signature[n:]))
		}
	case *rsa.PublicKey:
		digest, hash, err := r.digest(data)
		if err != nil {
			return nil, err
		}
		switch r.Algorithm {
		case "RSASSA-PKCS1-v1_5":
			good = rsa.VerifyPKCS1v15(key, hash, digest, signature) == nil
		case "RSA-PSS":
			options, err := r.pss()
			if err != nil {
				return nil, err
			}
			good = rsa.VerifyPSS(key, hash, digest, signature, options) == nil
		default:
			return nil, r.unsupported()
		}
	default:
		return nil, r.unsupported()
	}
	if good {
		return []byte{1}, nil
	}
	return []byte{0}, nil
}

// crypt encrypts or decrypts. The third input is an initialisation vector, a counter or a label.
func crypt(r *Request, key, data, third []byte) ([]byte, error) {
	if r.Algorithm == "RSA-OAEP" {
		return oaep(r, key, data, third)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrData, err)
	}
	if r.Algorithm == "AES-KW" {
		return wrap(r, block, data)
	}
	if len(third) != aes.BlockSize {
		return nil, fmt.Errorf("%w: the initialisation vector has %d bytes, not 16", ErrOperation, len(third))
	}
	switch r.Algorithm {
	case "AES-CBC":
		return cbc(r, block, data, third)
	case "AES-CTR":
		return r.ctr(block, third, data)
	}
	return nil, r.unsupported()
}

// ctr counts in the last bits of the counter, which begin again with zero behind their greatest value. It refuses data for which
// they would reach their first value again: the same key stream twice tells both texts.
func (r *Request) ctr(block cipher.Block, counter, data []byte) ([]byte, error) {
	bits := r.Length
	if bits < 1 || bits > 128 {
		return nil, fmt.Errorf("%w: the counter length must be 1 to 128 bits", ErrOperation)
	}
	period := new(big.Int).Lsh(big.NewInt(1), uint(bits))
	if big.NewInt(int64((len(data)+aes.BlockSize-1)/aes.BlockSize)).Cmp(period) > 0 {
		return nil, fmt.Errorf("%w: the data is longer than a counter of %d bits can count", ErrOperation, bits)
	}
	at := new(big.Int).SetBytes(counter)
	low := new(big.Int).Mod(at, period)
	out, first := make([]byte, len(data)), len(data) // bytes until the counter begins again
	if left := new(big.Int).Sub(period, low); left.IsInt64() && left.Int64() < int64(len(data)) {
		first = min(first, int(left.Int64())*aes.BlockSize)
	}
	r.inPieces(out[:first], data[:first], cipher.NewCTR(block, counter).XORKeyStream)
	again := at.Sub(at, low).FillBytes(make([]byte, aes.BlockSize))
	r.inPieces(out[first:], data[first:], cipher.NewCTR(block, again).XORKeyStream)
	return out, nil
}

// errPadding is one error for all faults of the padding, so that its text tells an attacker nothing more.
var errPadding = fmt.Errorf("%w: the padding is wrong: the key or iv is wrong, or the ciphertext is damaged", ErrOperation)

func cbc(r *Request, block cipher.Block, data, iv []byte) ([]byte, error) {
	if r.Do == "encrypt" {
		n := aes.BlockSize - len(data)%aes.BlockSize
		out := make([]byte, len(data)+n)
		copy(out, data)
		for i := len(data); i < len(out); i++ {
			out[i] = byte(n)
		}
		r.inPieces(out, out, cipher.NewCBCEncrypter(block, iv).CryptBlocks)
		return out, nil
	}
	if len(data) == 0 || len(data)%aes.BlockSize != 0 {
		return nil, fmt.Errorf("%w: an AES-CBC ciphertext must be a multiple of 16 bytes, but this one has %d bytes", ErrOperation, len(data))
	}
	out := make([]byte, len(data))
	r.inPieces(out, data, cipher.NewCBCDecrypter(block, iv).CryptBlocks)
	n := int(out[len(out)-1])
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

func oaep(r *Request, der, data, label []byte) ([]byte, error) {
	newHash, _, err := r.newHash()
	if err != nil {
		return nil, err
	}
	var out []byte
	if r.Do == "encrypt" {
		public, rerr := readPublic(r, der)
		if rerr != nil {
			return nil, rerr
		}
		out, err = rsa.EncryptOAEP(newHash(), rand.Reader, public.(*rsa.PublicKey), data, label)
	} else {
		private, rerr := readPrivate(r, der)
		if rerr != nil {
			return nil, rerr
		}
		out, err = rsa.DecryptOAEP(newHash(), nil, private.(*rsa.PrivateKey), data, label)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return out, nil
}

// derive returns Length bytes, or with a key agreement the whole secret. For HKDF, data is the info and third the salt.
func derive(r *Request, key, data, third []byte) ([]byte, error) {
	switch r.Algorithm {
	case "ECDH", "X25519":
		return agree(r, key, third)
	}
	newHash, _, err := r.newHash()
	if err != nil {
		return nil, err
	}
	if r.Length < 0 || r.Length > maxDerived {
		return nil, fmt.Errorf("%w: at most %d bytes can be derived", ErrOperation, maxDerived)
	}
	var out []byte
	switch r.Algorithm {
	case "HKDF":
		out, err = hkdf.Key(newHash, key, third, string(data), r.Length)
	case "PBKDF2":
		if r.Iterations < 1 || r.Iterations > MaxIterations/max(1, (r.Length+31)/32) {
			return nil, fmt.Errorf("%w: PBKDF2 allows 1 to %d iterations for each 32 bytes", ErrOperation, MaxIterations)
		}
		out, err = pbkdf2.Key(newHash, string(key), third, r.Iterations, r.Length)
	default:
		return nil, r.unsupported()
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOperation, err)
	}
	return out, nil
}

func agree(r *Request, der, peer []byte) ([]byte, error) {
	private, err := readPrivate(r, der)
	if err != nil {
		return nil, err
	}
	public, err := readPublic(r, peer)
	if err != nil {
		return nil, err
	}
	mine, err := exchanger(private)
	if err != nil {
		return nil, err
	}
	theirs, ok := public.(*ecdh.PublicKey)
	if key, is := public.(*ecdsa.PublicKey); is {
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

func exchanger(key crypto.PrivateKey) (*ecdh.PrivateKey, error) {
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
