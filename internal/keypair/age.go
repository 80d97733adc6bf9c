package keypair

import (
	"bytes"
	"errors"
	"fmt"

	"filippo.io/age"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/refusal"
)

// maxRecipients bounds the work for a file from anybody, because each recipient costs a key exchange with each version.
const maxRecipients = 16

// Encrypt returns a binary age file for one X25519 recipient.
func Encrypt(recipient string, plaintext []byte) ([]byte, error) {
	parsed, err := age.ParseX25519Recipient(recipient)
	if err != nil {
		return nil, err
	}
	const header, bytesPerTagByte = 256, 4096
	file := bytes.NewBuffer(make([]byte, 0, header+len(plaintext)+len(plaintext)/bytesPerTagByte))
	w, err := age.Encrypt(file, parsed)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(plaintext); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return file.Bytes(), nil
}

// Search offers identities to try, until that reports a match. It returns an error if none matches.
type Search func(try func(age.Identity) (matches bool)) error

// Decrypt opens a binary age file. It calls search only for a well-formed header. An error is that of search, or matches
// seal.ErrFormat or seal.ErrDamaged. It does not quote the input, which may be a plaintext that was sent by mistake.
func Decrypt(file []byte, search Search) ([]byte, error) {
	s := &searcher{search: search}
	r, err := age.Decrypt(bytes.NewReader(file), s)
	switch {
	case s.err != nil:
		return nil, s.err
	case s.fileKey == nil:
		return nil, refusal.Reword(seal.ErrFormat, "claviger: not a binary age file, or its header is incomplete; send it without ASCII armor")
	}
	plaintext := bytes.NewBuffer(make([]byte, 0, len(file)+bytes.MinRead))
	if err == nil {
		_, err = plaintext.ReadFrom(r)
	}
	if err != nil {
		clear(plaintext.Bytes())
		return nil, refusal.Reword(seal.ErrDamaged, "claviger: the age file was altered, truncated or extended")
	}
	return plaintext.Bytes(), nil
}

// searcher is the age.Identity of one file.
type searcher struct {
	search  Search
	fileKey []byte
	err     error
}

func (s *searcher) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	if len(stanzas) == 0 || len(stanzas) > maxRecipients {
		s.err = refusal.Reword(seal.ErrFormat, fmt.Sprintf("claviger: the age file has %d recipients, want 1 to %d", len(stanzas), maxRecipients))
		return nil, s.err
	}
	isMalformed := false
	s.err = s.search(func(identity age.Identity) bool {
		var err error
		s.fileKey, err = identity.Unwrap(stanzas)
		isMalformed = err != nil && !errors.Is(err, age.ErrIncorrectIdentity)
		return err == nil || isMalformed
	})
	if isMalformed {
		s.err = refusal.Reword(seal.ErrFormat, "claviger: the age file has a malformed X25519 recipient")
	}
	return s.fileKey, s.err
}
