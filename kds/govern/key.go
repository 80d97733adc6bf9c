package govern

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/hiddeco/sshsig"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/internal/textfile"
)

// Namespace is the namespace of all SSH signatures, as in 'ssh-keygen -Y sign -n claviger-v1'.
const Namespace = "claviger-v1"

// Limits of keys and signatures, in bytes.
const (
	MaxSignature     = 1 << 10
	maxSignatureFile = 8 * MaxSignature // leaves room for the armor and for other text encodings
	maxKey           = 1 << 10
	maxComment       = 64
)

// ErrSignature means that a signature is malformed or invalid.
var ErrSignature = errors.New("signature refused")

// allowedKeyTypes leaves out RSA, because nobody needs a new RSA key and its signatures are long.
var allowedKeyTypes = []string{
	ssh.KeyAlgoED25519, ssh.KeyAlgoSKED25519,
	ssh.KeyAlgoECDSA256, ssh.KeyAlgoECDSA384, ssh.KeyAlgoECDSA521, ssh.KeyAlgoSKECDSA256,
}

// Key is a public SSH key.
type Key struct {
	Wire    []byte // the binary form, which identifies the key
	Comment string // may be empty
	key     ssh.PublicKey
}

// ParseKey reads a public key as in a .pub file.
func ParseKey(text string) (Key, error) {
	text = strings.TrimSpace(text)
	if strings.Contains(text, "PRIVATE KEY") {
		return Key{}, errors.New("this is a secret key; write the public one, from the .pub file beside it")
	}
	if len(text) > maxKey {
		return Key{}, fmt.Errorf("a key of %d characters, the limit is %d", len(text), maxKey)
	}
	if strings.ContainsAny(text, "\r\n") {
		return Key{}, errors.New("more than one line; write one key, as in a .pub file")
	}
	key, comment, options, _, err := ssh.ParseAuthorizedKey([]byte(text))
	switch {
	case err != nil:
		return Key{}, fmt.Errorf("%.60q is not a public SSH key; write one as in a .pub file, which begins with ssh-ed25519 or the like", text)
	case len(options) > 0:
		return Key{}, errors.New("options before the key are not supported; leave them out")
	case !slices.Contains(allowedKeyTypes, key.Type()):
		return Key{}, fmt.Errorf("a key of type %s; make one with 'ssh-keygen -t ed25519', or ed25519-sk for a security key", key.Type())
	case len(comment) > maxComment || !isPrintable(comment):
		return Key{}, fmt.Errorf("the comment %.80q must be printable, with at most %d bytes", comment, maxComment)
	}
	return Key{Wire: key.Marshal(), Comment: strings.Join(strings.Fields(comment), " "), key: key}, nil
}

// isPrintable reports whether s is valid UTF-8, and has no characters that an approver could not see.
func isPrintable(s string) bool {
	return utf8.ValidString(s) && strings.IndexFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) < 0
}

// String returns the key in canonical form.
func (k Key) String() string {
	text := k.key.Type() + " " + base64.StdEncoding.EncodeToString(k.Wire)
	if k.Comment != "" {
		text += " " + k.Comment
	}
	return text
}

// Fingerprint returns the same fingerprint as ssh-keygen -l.
func (k Key) Fingerprint() string { return ssh.FingerprintSHA256(k.key) }

// ParseWire reads a key in its binary form.
func ParseWire(wire []byte) (Key, error) {
	if len(wire) > maxKey {
		return Key{}, fmt.Errorf("a key of %d bytes", len(wire))
	}
	key, err := ssh.ParsePublicKey(wire)
	if err != nil || !bytes.Equal(key.Marshal(), wire) || !slices.Contains(allowedKeyTypes, key.Type()) {
		return Key{}, errors.New("not a supported public SSH key")
	}
	return Key{Wire: wire, key: key}, nil
}

// ParseSignature parses a signature file of ssh-keygen, or the binary content of such a file. It returns the binary form.
func ParseSignature(raw []byte) ([]byte, error) {
	if len(raw) > maxSignatureFile {
		return nil, fmt.Errorf("%w: %d bytes", ErrSignature, len(raw))
	}
	if !bytes.HasPrefix(raw, []byte("SSHSIG")) { // without this magic prefix of the binary form, the input is armored text
		text, err := textfile.Text(raw)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrSignature, err)
		}
		sig, err := sshsig.Unarmor(bytes.TrimSpace(text))
		if err != nil {
			return nil, fmt.Errorf("%w: %w; a signature is what 'ssh-keygen -Y sign' writes, into a .sig file", ErrSignature, err)
		}
		raw = sig.Marshal()
	}
	_, err := decodeSignature(raw)
	return raw, err
}

func decodeSignature(raw []byte) (*sshsig.Signature, error) {
	if len(raw) > MaxSignature {
		return nil, fmt.Errorf("%w: %d bytes", ErrSignature, len(raw))
	}
	sig, err := sshsig.ParseSignature(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSignature, err)
	}
	if !bytes.Equal(sig.Marshal(), raw) {
		return nil, fmt.Errorf("%w: trailing data", ErrSignature)
	}
	return sig, nil
}

// Verify checks an SSH signature of text in Namespace, and returns the signer's key. The signature of a hardware security key must
// show that the user has touched the key.
func Verify(text, signature []byte) (Key, error) {
	sig, err := decodeSignature(signature)
	if err != nil {
		return Key{}, err
	}
	key, err := ParseWire(sig.PublicKey.Marshal())
	if err != nil {
		return Key{}, fmt.Errorf("%w: %w", ErrSignature, err)
	}
	if sig.Namespace != Namespace {
		return Key{}, fmt.Errorf("%w: it was made for namespace %.40q; sign with 'ssh-keygen -Y sign -n %s'", ErrSignature, sig.Namespace, Namespace)
	}
	if err := sshsig.Verify(bytes.NewReader(text), sig, key.key, sig.HashAlgorithm, Namespace); err != nil {
		return Key{}, fmt.Errorf("%w: %s has not signed this text: %w", ErrSignature, key.Fingerprint(), err)
	}
	return key, nil
}
