package mail

import (
	"crypto/hpke"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/internal/framing"
)

// A key agreement costs more than all else about a small message. A Line makes one for many: each message then has a key of
// its own, derived from the secret that both sides export, and what was encapsulated stands in front of it. So who opens a
// message needs no memory of others, and who remembers saves the work.
const (
	version2 = 2
	saltSize = 32

	agreementLabel = "claviger/mail/agreement/v2"
	agreementName  = "claviger/mail/agreement-secret/v2"
	requestLabel2  = "claviger/mail/request/v2"
	replyLabel2    = "claviger/mail/reply/v2"

	// LineTime is how long an enclave remembers the agreements of a Line, by which replies stay secret when its key leaks
	// later. Callers should begin another Line as often.
	LineTime = time.Minute
	// remembered is how many agreements an enclave remembers in each direction.
	remembered = 4096
)

// agreement is a secret for messages in one direction, and what its recipient derives it from.
type agreement struct {
	redacted
	enc, secret [keySize]byte
}

func agree(to hpke.PublicKey) (*agreement, error) {
	enc, sender, err := hpke.NewSender(to, kdf(), aead(), []byte(agreementLabel))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	secret, err := sender.Export(agreementName, keySize)
	if err != nil {
		return nil, fmt.Errorf("mail: exporting a secret: %w", err)
	}
	return &agreement{enc: [keySize]byte(enc), secret: [keySize]byte(secret)}, nil
}

// recall is what the recipient of an agreement has of it.
func recall(key hpke.PrivateKey, enc [keySize]byte) (*agreement, error) {
	receiver, err := hpke.NewRecipient(enc[:], key, kdf(), aead(), []byte(agreementLabel))
	if err != nil {
		return nil, ErrOpen
	}
	secret, err := receiver.Export(agreementName, keySize)
	if err != nil {
		return nil, ErrOpen
	}
	return &agreement{enc: enc, secret: [keySize]byte(secret)}, nil
}

// keys derives a message's key, and a mark by which its reply is bound to it.
func (a *agreement) keys(salt, info []byte) (key, mark []byte) {
	both := derive(a.secret[:], salt, info)
	return both[:keySize], both[keySize:]
}

// seal returns version ‖ encapsulated key ‖ salt ‖ ciphertext of a plaintext that is padded with a key.
func (a *agreement) seal(info, aad, padKey, plaintext []byte) (sealed, mark []byte, err error) {
	const front = 1 + keySize + saltSize
	if sealed, err = padBehind(front, padKey, plaintext); err != nil {
		return nil, nil, err
	}
	sealed[0] = version2
	copy(sealed[1:], a.enc[:])
	salt := sealed[1+keySize : front]
	_, _ = rand.Read(salt) // never fails
	key, mark := a.keys(salt, info)
	box, err := chacha20poly1305.New(key)
	if err != nil {
		return nil, nil, err
	}
	// In place. The key is for this message alone.
	return box.Seal(sealed[:front], make([]byte, chacha20poly1305.NonceSize), sealed[front:], aad), mark, nil
}

func (a *agreement) open(info, aad, sealed []byte) (padded, mark []byte, err error) {
	salt, ct := sealed[1+keySize:1+keySize+saltSize], sealed[1+keySize+saltSize:]
	key, mark := a.keys(salt, info)
	box, err := chacha20poly1305.New(key)
	if err != nil {
		return nil, nil, err
	}
	if padded, err = box.Open(nil, make([]byte, chacha20poly1305.NonceSize), ct, aad); err != nil {
		return nil, nil, ErrOpen
	}
	return padded, mark, nil
}

// encOf returns what a message of version 2 has in front.
func encOf(sealed []byte) (enc [keySize]byte, err error) {
	if len(sealed) > MaxSealed+saltSize {
		return enc, ErrTooLarge
	}
	if len(sealed) < 1+keySize+saltSize+minBucket+tagSize || sealed[0] != version2 {
		return enc, ErrFormat
	}
	return [keySize]byte(sealed[1:]), nil
}

// memory is what an enclave remembers of Lines.
type memory struct{ requests, replies agreements }

// agreements remembers some for LineTime.
type agreements struct {
	redacted
	mu    sync.Mutex
	known map[[keySize]byte]timed
}

type timed struct {
	*agreement
	until time.Time
}

// get returns the agreement under a key, made by f if there is none.
func (s *agreements) get(key [keySize]byte, f func() (*agreement, error)) (*agreement, error) {
	s.mu.Lock()
	found, ok := s.known[key]
	s.mu.Unlock()
	if ok && time.Now().Before(found.until) {
		return found.agreement, nil
	}
	a, err := f()
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known == nil {
		s.known = map[[keySize]byte]timed{}
	}
	if len(s.known) == 0 {
		time.AfterFunc(LineTime, s.forget)
	}
	for other := range s.known { // any, if there are too many
		if len(s.known) < remembered {
			break
		}
		delete(s.known, other)
	}
	s.known[key] = timed{a, time.Now().Add(LineTime)}
	return a, nil
}

// forget drops what is old, and looks again as long as something is left.
func (s *agreements) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, a := range s.known {
		if !time.Now().Before(a.until) {
			delete(s.known, key)
		}
	}
	if len(s.known) > 0 {
		time.AfterFunc(LineTime, s.forget)
	}
}

// Line seals requests to one recipient as SealRequest does, with one key agreement for all. Whoever carries them can tell
// that they are of one Line. It is safe for concurrent use, refuses to print itself, and should not be used for longer than
// LineTime.
type Line struct {
	redacted
	to      *agreement
	key     hpke.PrivateKey // for replies
	replies agreements
}

// NewLine makes the key agreement.
func NewLine(to *Recipient) (*Line, error) {
	if to.Suite() != X25519 {
		return nil, ErrKey
	}
	key, err := kem().GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("mail: making a reply key: %w", err)
	}
	a, err := agree(to.key)
	if err != nil {
		return nil, err
	}
	return &Line{to: a, key: key}, nil
}

// SealRequest seals plaintext, up to MaxPlaintext bytes. Identity.OpenRequest opens it.
func (l *Line) SealRequest(info, aad, plaintext []byte) (sealed []byte, reply *ReplyOpener, err error) {
	if l == nil || l.to == nil {
		return nil, nil, ErrKey
	}
	sealed, mark, err := l.to.seal(framing.Fields(requestLabel2, info), aad, l.key.PublicKey().Bytes(), plaintext)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &ReplyOpener{key: l.key, line: l, info: framing.Fields(replyLabel2, mark, info)}, nil
}

// openLine opens a request of a Line.
func (i *Identity) openLine(info, aad, sealed []byte) (plaintext []byte, reply *ReplySealer, err error) {
	enc, err := encOf(sealed)
	if err != nil {
		return nil, nil, err
	}
	a, err := i.lines.requests.get(enc, func() (*agreement, error) { return recall(i.key, enc) })
	if err != nil {
		return nil, nil, err
	}
	padded, mark, err := a.open(framing.Fields(requestLabel2, info), aad, sealed)
	if err != nil {
		return nil, nil, err
	}
	rawKey, plaintext, err := unpad(padded)
	if err != nil {
		return nil, nil, err
	}
	to, err := parsePublic(rawKey)
	if err != nil {
		return nil, nil, ErrFormat
	}
	return plaintext, &ReplySealer{to: to, from: i, info: framing.Fields(replyLabel2, mark, info)}, nil
}

// sealLine seals a reply to a request of a Line.
func (r *ReplySealer) sealLine(aad, plaintext []byte) ([]byte, error) {
	a, err := r.from.lines.replies.get([keySize]byte(r.to.Bytes()), func() (*agreement, error) { return agree(r.to) })
	if err != nil {
		return nil, err
	}
	sealed, _, err := a.seal(r.info, aad, make([]byte, keySize), plaintext)
	return sealed, err
}

func (r *ReplyOpener) openLine(aad, sealed []byte) ([]byte, error) {
	enc, err := encOf(sealed)
	if err != nil {
		return nil, err
	}
	a, err := r.line.replies.get(enc, func() (*agreement, error) { return recall(r.key, enc) })
	if err != nil {
		return nil, err
	}
	padded, _, err := a.open(r.info, aad, sealed)
	return padded, err
}
