package mail

import (
	"bytes"
	"crypto/hpke"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"math"
	"unicode/utf8"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/internal/framing"
)

const (
	// MaxEnvelope is the largest envelope in bytes.
	MaxEnvelope = 4 << 10
	// MaxTopic is the longest topic in bytes; the shortest has one.
	MaxTopic = 255

	letterVersion = 3 // 2 is that of a Line's messages
	letterLabel   = "claviger/mail/letter/v2"
	headLabel     = "claviger/mail/head/v2"
	payloadName   = "claviger/mail/payload/v2"
	binderName    = "claviger/mail/binder/v2"
	answerName    = "claviger/mail/answer-secret/v2"
)

// LetterID tells one letter from another. It is random.
type LetterID [16]byte

// String returns the id in hexadecimal.
func (id LetterID) String() string { return hex.EncodeToString(id[:]) }

// Heading says where a letter belongs. All but the envelope is sealed. See NewHeading.
type Heading struct {
	// Envelope is up to MaxEnvelope bytes that everybody on the way can read, such as for routing, and nobody can change.
	Envelope []byte
	// Topic is a text of the app's. The letters that one sender writes on one topic have an order.
	Topic string
	// Sequence counts them from 1.
	Sequence uint64
	// ID is this letter's, and Previous the one of the letter before it on the topic; zero for the first.
	ID, Previous LetterID
}

// NewHeading returns the heading of a sender's first letter on a topic.
func NewHeading(topic string) Heading {
	h := Heading{Topic: topic, Sequence: 1}
	_, _ = rand.Read(h.ID[:]) // never fails
	return h
}

// Next returns the heading of the letter after h, with the same envelope. A sender keeps the last heading of each topic.
func (h Heading) Next() Heading {
	next := NewHeading(h.Topic)
	next.Envelope, next.Sequence, next.Previous = h.Envelope, h.Sequence+1, h.ID
	return next
}

func (h *Heading) check() error {
	switch {
	case len(h.Envelope) > MaxEnvelope:
		return fmt.Errorf("%w: an envelope can have at most %d bytes, not %d", ErrTooLarge, MaxEnvelope, len(h.Envelope))
	case len(h.Topic) == 0 || len(h.Topic) > MaxTopic || !utf8.ValidString(h.Topic):
		return fmt.Errorf("%w: a topic must have 1 to %d bytes of UTF-8", ErrFormat, MaxTopic)
	case h.Sequence == 0 || h.ID == LetterID{} || (h.Sequence == 1) != (h.Previous == LetterID{}):
		return fmt.Errorf("%w: the heading was not made by NewHeading and Next", ErrFormat)
	}
	return nil
}

// LetterWriter takes the contents of a letter. Without Close the letter is cut off, which its receiver notices.
type LetterWriter struct {
	redacted
	chunks  *stream.Writer
	answers *Answers
}

// Write implements io.Writer.
func (w *LetterWriter) Write(p []byte) (int, error) { return w.chunks.Write(p) }

// Close ends the letter. It does not close what the letter is written to.
func (w *LetterWriter) Close() error { return w.chunks.Close() }

// Answers returns what opens the answers to this letter.
func (w *LetterWriter) Answers() *Answers { return w.answers }

// Write begins a letter of any length, written to out while its contents are given. info says what it is for and may be nil;
// the receiver must know it. A nil padding is PowersOfTwo.
func (s *Sender) Write(out io.Writer, to *Recipient, info []byte, h Heading, padding Padding) (*LetterWriter, error) {
	suite := to.Suite()
	if suite == 0 || s == nil || s.key == nil {
		return nil, ErrKey
	}
	if err := h.check(); err != nil {
		return nil, err
	}
	replyKey, err := kinds[suite].kem.GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("mail: generating a response key: %w", err)
	}
	enc, sender, err := hpke.NewSender(to.key, kdf(), hpke.ExportOnly(), letterInfo(info)(suite, h.Envelope))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	keys, err := exportAll(sender)
	if err != nil {
		return nil, err
	}
	signature, err := s.sign(signed(suite, to.Bytes(), keys.binder))
	if err != nil {
		return nil, fmt.Errorf("mail: signing a message: %w", err)
	}
	head := framing.Fields(headLabel, h.ID[:], h.Previous[:], binary.BigEndian.AppendUint64(nil, h.Sequence), []byte(h.Topic),
		[]byte(s.public.raw), signature, replyKey.PublicKey().Bytes())
	chunks, err := begin(out, letterVersion, suite, h.Envelope, enc, keys.payload, head, padding)
	if err != nil {
		return nil, err
	}
	return &LetterWriter{chunks: chunks, answers: &Answers{key: replyKey, secret: keys.answer, next: 1}}, nil
}

// Seal returns a whole letter with a body, and what opens its answers.
func (s *Sender) Seal(to *Recipient, info []byte, h Heading, body []byte) (letter []byte, answers *Answers, err error) {
	var out bytes.Buffer
	w, err := s.Write(&out, to, info, h, nil)
	if err != nil {
		return nil, nil, err
	}
	if _, err := w.Write(body); err != nil {
		return nil, nil, err
	}
	if err := w.Close(); err != nil {
		return nil, nil, err
	}
	return out.Bytes(), w.answers, nil
}

// begin writes what is in front of the chunks, and the head into them.
func begin(out io.Writer, version byte, s Suite, envelope, enc, key, head []byte, padding Padding) (*stream.Writer, error) {
	front := binary.BigEndian.AppendUint16([]byte{version, byte(s)}, uint16(len(envelope)))
	front = append(append(front, envelope...), enc...)
	chunks, err := newWriter(out, key, padding)
	if err != nil {
		return nil, err
	}
	if _, err := out.Write(front); err != nil {
		return nil, err
	}
	_, err = chunks.Write(head)
	return chunks, err
}

// secrets are what a key agreement gives: a key for the chunks, what the sender signs, and what answers are bound with.
type secrets struct {
	redacted
	payload, binder, answer []byte
}

func exportAll(c interface {
	Export(name string, size int) ([]byte, error)
}) (s secrets, err error) {
	for _, want := range []struct {
		to   *[]byte
		name string
	}{{&s.payload, payloadName}, {&s.binder, binderName}, {&s.answer, answerName}} {
		if *want.to, err = c.Export(want.name, exportSize); err != nil {
			return s, fmt.Errorf("mail: exporting a secret: %w", err)
		}
	}
	return s, nil
}

// Letter is one whose sender was verified. Its contents are read from it: what Read returns is genuine, and io.EOF means that
// nothing is missing. Do not act on contents before that. Whether it is the next letter is for an Order to say.
type Letter struct {
	redacted
	Heading
	Sender SenderKey

	chunks *stream.Reader
	back   ReturnAddress
}

// Read implements io.Reader.
func (l *Letter) Read(p []byte) (int, error) { return l.chunks.Read(p) }

// Body reads the contents to their end, up to limit bytes.
func (l *Letter) Body(limit int64) ([]byte, error) { return readAll(l.chunks, limit) }

func readAll(r io.Reader, limit int64) ([]byte, error) {
	limit = min(limit, math.MaxInt64-1)
	body, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(body)) > limit {
		return nil, fmt.Errorf("%w: more than %d bytes", ErrTooLarge, limit)
	}
	return body, nil
}

// ReturnAddress returns where answers to the letter go.
func (l *Letter) ReturnAddress() *ReturnAddress { return &l.back }

// ReadEnvelope reads the envelope of a letter or an answer, for whoever carries it. Only opening it proves that it is genuine.
func ReadEnvelope(in io.Reader) (Suite, []byte, error) {
	_, s, envelope, err := readFront(in)
	return s, envelope, err
}

func readFront(in io.Reader) (version byte, s Suite, envelope []byte, err error) {
	var front [4]byte
	if _, err := io.ReadFull(in, front[:]); err != nil {
		return 0, 0, nil, unreadable(err)
	}
	version, s = front[0], Suite(front[1])
	size := binary.BigEndian.Uint16(front[2:])
	if _, ok := kinds[s]; !ok || (version != letterVersion && version != answerVersion) || size > MaxEnvelope {
		return 0, 0, nil, ErrFormat
	}
	envelope = make([]byte, size)
	if _, err := io.ReadFull(in, envelope); err != nil {
		return 0, 0, nil, unreadable(err)
	}
	return version, s, envelope, nil
}

// unreadable tells bytes that end too early from a reader that fails.
func unreadable(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return ErrFormat
	}
	return fmt.Errorf("mail: reading a message: %w", err)
}

// readAgreement reads what is in front of the chunks, for a key, and returns what the sender's key agreement gives.
func readAgreement(in io.Reader, want byte, key hpke.PrivateKey, info func(s Suite, envelope []byte) []byte) (s Suite, envelope []byte, _ secrets, _ error) {
	version, s, envelope, err := readFront(in)
	if err != nil {
		return 0, nil, secrets{}, err
	}
	if version != want {
		return 0, nil, secrets{}, ErrFormat
	}
	if s != suiteOf(key.KEM()) {
		return 0, nil, secrets{}, fmt.Errorf("%w: it is encrypted to a key of type %v", ErrOpen, s)
	}
	enc := make([]byte, kinds[s].encoded)
	if _, err := io.ReadFull(in, enc); err != nil {
		return 0, nil, secrets{}, unreadable(err)
	}
	receiver, err := hpke.NewRecipient(enc, key, kdf(), hpke.ExportOnly(), info(s, envelope))
	if err != nil {
		return 0, nil, secrets{}, ErrOpen
	}
	keys, err := exportAll(receiver)
	return s, envelope, keys, err
}

// letterInfo returns what the key agreement of a letter is for.
func letterInfo(info []byte) func(s Suite, envelope []byte) []byte {
	return func(s Suite, envelope []byte) []byte {
		return framing.Fields(letterLabel, []byte{byte(s)}, info, envelope)
	}
}

// OpenLetter opens a letter sealed with the same info, and verifies who wrote it. It reads no more than the first chunk of in;
// the rest is read with the letter.
func (i *Identity) OpenLetter(in io.Reader, info []byte) (*Letter, error) {
	if i == nil || i.key == nil {
		return nil, ErrKey
	}
	suite, envelope, keys, err := readAgreement(in, letterVersion, i.key, letterInfo(info))
	if err != nil {
		return nil, err
	}
	chunks, err := newReader(in, keys.payload)
	if err != nil {
		return nil, err
	}
	l := &Letter{chunks: chunks, back: ReturnAddress{suite: suite, secret: keys.answer}}
	if err := l.readHead(kinds[suite].public); err != nil {
		return nil, err
	}
	l.Envelope = envelope
	if !l.Sender.verify(signed(suite, i.key.PublicKey().Bytes(), keys.binder), l.back.signature) {
		return nil, fmt.Errorf("%w: its signature does not verify", ErrSender)
	}
	return l, nil
}

// readHead reads the fields in front of the contents.
func (l *Letter) readHead(replyKey int) error {
	fields, err := readFields(l.chunks, headLabel, len(LetterID{}), len(LetterID{}), 8, MaxTopic, p256Size, signatureSize, replyKey)
	if err != nil {
		return err
	}
	if len(fields[0]) != len(LetterID{}) || len(fields[1]) != len(LetterID{}) || len(fields[2]) != 8 {
		return ErrFormat
	}
	l.ID, l.Previous = LetterID(fields[0]), LetterID(fields[1])
	l.Sequence, l.Topic = binary.BigEndian.Uint64(fields[2]), string(fields[3])
	if l.check() != nil {
		return ErrFormat
	}
	if l.Sender, err = ParseSenderKey(fields[4]); err != nil {
		return ErrFormat
	}
	l.back.signature = fields[5]
	if l.back.to, err = ParseRecipientOf(l.back.suite, fields[6]); err != nil {
		return ErrFormat
	}
	return nil
}

// readFields reads what is in front of contents, or a key that was kept.
func readFields(in io.Reader, label string, most ...int) ([][]byte, error) {
	fields, err := framing.ReadFields(in, label, most...)
	if framing.IsMalformed(err) {
		return nil, ErrFormat
	}
	return fields, err
}
