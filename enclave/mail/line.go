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

// For a small message, the key agreement costs more than everything else together. A Line is therefore a session that uses
// one agreement for many messages. Each message has its own key, which is derived from the secret that both sides export from
// the agreement. Each message also carries the agreement's encapsulated key. So a receiver can open any message without state,
// and can cache the agreement to save work.
const (
	lineVersion = 2
	saltSize    = 32

	agreementLabel   = "claviger/mail/agreement/v2"
	agreementName    = "claviger/mail/agreement-secret/v2"
	lineRequestLabel = "claviger/mail/request/v2"
	lineReplyLabel   = "claviger/mail/reply/v2"

	// LineTime is how long an enclave caches the key agreements of a Line. Once they are dropped, the replies stay secret
	// even if the enclave's key leaks. Callers should start a new Line at the same interval.
	LineTime = time.Minute
	// maxCachedAgreements is the number of agreements that an enclave caches for each direction.
	maxCachedAgreements = 4096
)

// agreement is a key agreement for messages in one direction: the shared secret, and the encapsulated key from which the
// recipient derives it.
type agreement struct {
	redacted
	enc, secret [keySize]byte
}

// newAgreement makes the sender's side of an agreement with the given public key.
func newAgreement(to hpke.PublicKey) (*agreement, error) {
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

// decapsulateAgreement makes the recipient's side of the agreement with the encapsulated key enc.
func decapsulateAgreement(key hpke.PrivateKey, enc [keySize]byte) (*agreement, error) {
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

// messageKeys derives the encryption key of one message, and the secret that binds a reply to that message.
func (a *agreement) messageKeys(salt, info []byte) (key, replyBinder []byte) {
	both := deriveKeys(a.secret[:], salt, info)
	return both[:keySize], both[keySize:]
}

// seal pads plaintext together with replyKey (see pad) and encrypts it. It returns version ‖ encapsulated key ‖ salt ‖
// ciphertext.
func (a *agreement) seal(info, aad, replyKey, plaintext []byte) (sealed, replyBinder []byte, err error) {
	const headerSize = 1 + keySize + saltSize // version, encapsulated key and salt
	sealed, err = padWithHeadroom(headerSize, replyKey, plaintext)
	if err != nil {
		return nil, nil, err
	}
	sealed[0] = lineVersion
	copy(sealed[1:], a.enc[:])
	salt := sealed[1+keySize : headerSize]
	_, _ = rand.Read(salt) // never fails
	key, replyBinder := a.messageKeys(salt, info)
	box, err := chacha20poly1305.New(key)
	if err != nil {
		return nil, nil, err
	}
	// Encrypt in place. A zero nonce is safe, because the key is used for this message only.
	nonce := make([]byte, chacha20poly1305.NonceSize)
	return box.Seal(sealed[:headerSize], nonce, sealed[headerSize:], aad), replyBinder, nil
}

// open decrypts what seal has returned, and leaves the padding in place. encapsulatedKeyOf must have accepted sealed.
func (a *agreement) open(info, aad, sealed []byte) (padded, replyBinder []byte, err error) {
	const headerSize = 1 + keySize + saltSize // version, encapsulated key and salt
	salt := sealed[1+keySize : headerSize]
	key, replyBinder := a.messageKeys(salt, info)
	box, err := chacha20poly1305.New(key)
	if err != nil {
		return nil, nil, err
	}
	nonce := make([]byte, chacha20poly1305.NonceSize)
	padded, err = box.Open(nil, nonce, sealed[headerSize:], aad)
	if err != nil {
		return nil, nil, ErrOpen
	}
	return padded, replyBinder, nil
}

// encapsulatedKeyOf checks the size and the version of a Line's message, and returns its encapsulated key.
func encapsulatedKeyOf(sealed []byte) (enc [keySize]byte, err error) {
	if len(sealed) > MaxSealed+saltSize {
		return enc, ErrTooLarge
	}
	const minSealed = 1 + keySize + saltSize + minBucket + tagSize // the 1 is the version byte
	if len(sealed) < minSealed || sealed[0] != lineVersion {
		return enc, ErrFormat
	}
	return [keySize]byte(sealed[1:]), nil
}

// lineCache holds the agreements that an enclave has cached for the Lines of its callers.
type lineCache struct{ requests, replies agreementCache }

// agreementCache keeps up to maxCachedAgreements agreements, each for LineTime.
type agreementCache struct {
	redacted
	mu    sync.Mutex
	known map[[keySize]byte]cachedAgreement
}

type cachedAgreement struct {
	*agreement
	expires time.Time
}

// getOrCreate returns the cached agreement for key. If there is none, or it has expired, it calls create and caches the
// result.
func (c *agreementCache) getOrCreate(key [keySize]byte, create func() (*agreement, error)) (*agreement, error) {
	c.mu.Lock()
	found, ok := c.known[key]
	c.mu.Unlock()
	if ok && time.Now().Before(found.expires) {
		return found.agreement, nil
	}

	a, err := create()
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil {
		c.known = map[[keySize]byte]cachedAgreement{}
	}
	if len(c.known) == 0 { // dropExpired schedules itself only while the cache has entries
		time.AfterFunc(LineTime, c.dropExpired)
	}
	for other := range c.known { // if the cache is full, evict an arbitrary entry
		if len(c.known) < maxCachedAgreements {
			break
		}
		delete(c.known, other)
	}
	c.known[key] = cachedAgreement{a, time.Now().Add(LineTime)}
	return a, nil
}

// dropExpired deletes the expired agreements, and schedules itself again if any agreements remain.
func (c *agreementCache) dropExpired() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, a := range c.known {
		if !time.Now().Before(a.expires) {
			delete(c.known, key)
		}
	}
	if len(c.known) > 0 {
		time.AfterFunc(LineTime, c.dropExpired)
	}
}

// Line seals requests to one recipient like SealRequest, but uses one key agreement for all of them. An observer can see
// that the requests belong to the same Line. A Line should not be used for longer than LineTime. It is safe for concurrent
// use, and is redacted when formatted.
type Line struct {
	redacted
	requests *agreement      // the agreement for all requests
	key      hpke.PrivateKey // the private key to which replies are sealed
	replies  agreementCache
}

// NewLine makes the key agreement with the recipient, whose suite must be X25519.
func NewLine(to *Recipient) (*Line, error) {
	if to.Suite() != X25519 {
		return nil, ErrKey
	}
	key, err := kem().GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("mail: making a reply key: %w", err)
	}
	a, err := newAgreement(to.key)
	if err != nil {
		return nil, err
	}
	return &Line{requests: a, key: key}, nil
}

// SealRequest seals plaintext, up to MaxPlaintext bytes. Identity.OpenRequest opens it.
func (l *Line) SealRequest(info, aad, plaintext []byte) (sealed []byte, reply *ReplyOpener, err error) {
	if l == nil || l.requests == nil {
		return nil, nil, ErrKey
	}
	sealed, replyBinder, err := l.requests.seal(framing.Fields(lineRequestLabel, info), aad, l.key.PublicKey().Bytes(), plaintext)
	if err != nil {
		return nil, nil, err
	}
	return sealed, &ReplyOpener{key: l.key, line: l, info: framing.Fields(lineReplyLabel, replyBinder, info)}, nil
}

// openLine opens a request that was sent on a Line.
func (i *Identity) openLine(info, aad, sealed []byte) (plaintext []byte, reply *ReplySealer, err error) {
	enc, err := encapsulatedKeyOf(sealed)
	if err != nil {
		return nil, nil, err
	}
	a, err := i.lines.requests.getOrCreate(enc, func() (*agreement, error) { return decapsulateAgreement(i.key, enc) })
	if err != nil {
		return nil, nil, err
	}
	padded, replyBinder, err := a.open(framing.Fields(lineRequestLabel, info), aad, sealed)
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
	return plaintext, &ReplySealer{to: to, from: i, info: framing.Fields(lineReplyLabel, replyBinder, info)}, nil
}

// sealLine seals the reply to a request that was sent on a Line.
func (r *ReplySealer) sealLine(aad, plaintext []byte) ([]byte, error) {
	replyKey := [keySize]byte(r.to.Bytes())
	a, err := r.from.lines.replies.getOrCreate(replyKey, func() (*agreement, error) { return newAgreement(r.to) })
	if err != nil {
		return nil, err
	}
	sealed, _, err := a.seal(r.info, aad, make([]byte, keySize), plaintext) // a reply has zeros in place of a reply key
	return sealed, err
}

// openLine decrypts the reply to a request that was sent on a Line, and leaves the padding in place.
func (r *ReplyOpener) openLine(aad, sealed []byte) ([]byte, error) {
	enc, err := encapsulatedKeyOf(sealed)
	if err != nil {
		return nil, err
	}
	a, err := r.line.replies.getOrCreate(enc, func() (*agreement, error) { return decapsulateAgreement(r.key, enc) })
	if err != nil {
		return nil, err
	}
	padded, _, err := a.open(r.info, aad, sealed)
	return padded, err
}
