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

// A letter is an end-to-end encrypted message with an authenticated sender and a sequence number. Its envelope is the part
// that is not encrypted, and its answers are the responses to it.

const (
	// MaxEnvelope is the maximum size of an envelope, in bytes.
	MaxEnvelope = 4 << 10
	// MaxTopic is the maximum length of a topic, in bytes. A topic must not be empty.
	MaxTopic = 255

	letterVersion = 3 // version 2 is lineVersion
	letterLabel   = "claviger/mail/letter/v2"
	headLabel     = "claviger/mail/head/v2"

	// HPKE exporter contexts; see exportedSecrets.
	payloadName = "claviger/mail/payload/v2"
	binderName  = "claviger/mail/binder/v2"
	answerName  = "claviger/mail/answer-secret/v2"
)

// LetterID is the random identifier of a letter.
type LetterID [16]byte

// String returns the id in hexadecimal.
func (id LetterID) String() string { return hex.EncodeToString(id[:]) }

// Heading holds a letter's routing and ordering information. Everything except the envelope is encrypted. See NewHeading.
type Heading struct {
	// Envelope is up to MaxEnvelope bytes of authenticated plaintext, for example for routing. Anyone on the way can read
	// it, but cannot change it.
	Envelope []byte
	// Topic is a name that the app chooses. The letters of one sender on one topic are ordered.
	Topic string
	// Sequence is the letter's position in that order, starting at 1.
	Sequence uint64
	// ID identifies this letter. Previous is the ID of the preceding letter on the topic, or zero for the first letter.
	ID, Previous LetterID
}

// NewHeading returns the heading of a sender's first letter on a topic.
func NewHeading(topic string) Heading {
	h := Heading{Topic: topic, Sequence: 1}
	_, _ = rand.Read(h.ID[:]) // never fails
	return h
}

// Next returns the heading of the letter after h, with the same envelope. A sender must keep the last heading of each topic.
func (h Heading) Next() Heading {
	next := NewHeading(h.Topic)
	next.Envelope = h.Envelope
	next.Sequence = h.Sequence + 1
	next.Previous = h.ID
	return next
}

func (h *Heading) validate() error {
	isFirst := h.Sequence == 1
	hasPrevious := h.Previous != LetterID{}
	switch {
	case len(h.Envelope) > MaxEnvelope:
		return fmt.Errorf("%w: an envelope can have at most %d bytes, not %d", ErrTooLarge, MaxEnvelope, len(h.Envelope))
	case len(h.Topic) == 0 || len(h.Topic) > MaxTopic || !utf8.ValidString(h.Topic):
		return fmt.Errorf("%w: a topic must have 1 to %d bytes of UTF-8", ErrFormat, MaxTopic)
	case h.Sequence == 0 || h.ID == LetterID{} || isFirst == hasPrevious: // every letter but the first has a predecessor
		return fmt.Errorf("%w: the heading was not made by NewHeading and Next", ErrFormat)
	}
	return nil
}

// LetterWriter encrypts the contents of a letter. If Close is not called, the letter is truncated, and its receiver detects
// that.
type LetterWriter struct {
	redacted
	chunks  *stream.Writer
	answers *Answers
}

// Write implements io.Writer.
func (w *LetterWriter) Write(p []byte) (int, error) { return w.chunks.Write(p) }

// Close ends the letter. It does not close the underlying writer.
func (w *LetterWriter) Close() error { return w.chunks.Close() }

// Answers returns the opener for the answers to this letter.
func (w *LetterWriter) Answers() *Answers { return w.answers }

// Write begins a letter of any length. The letter is streamed to out as its contents are written to the LetterWriter. info
// names the letter's purpose and may be nil. The receiver must use the same info. A nil padding means PowersOfTwo.
func (s *Sender) Write(out io.Writer, to *Recipient, info []byte, h Heading, padding Padding) (*LetterWriter, error) {
	suite := to.Suite()
	if suite == 0 || s == nil || s.key == nil {
		return nil, ErrKey
	}
	if err := h.validate(); err != nil {
		return nil, err
	}

	replyKey, err := knownSuites[suite].kem.GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("mail: generating a response key: %w", err)
	}
	hpkeInfo := letterInfo(info)(suite, h.Envelope)
	enc, sender, err := hpke.NewSender(to.key, kdf(), hpke.ExportOnly(), hpkeInfo)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	keys, err := exportSecrets(sender)
	if err != nil {
		return nil, err
	}
	signature, err := s.sign(signingInput(suite, to.Bytes(), keys.binder))
	if err != nil {
		return nil, fmt.Errorf("mail: signing a message: %w", err)
	}

	head := framing.Fields(headLabel,
		h.ID[:],
		h.Previous[:],
		binary.BigEndian.AppendUint64(nil, h.Sequence),
		[]byte(h.Topic),
		[]byte(s.public.raw),
		signature,
		replyKey.PublicKey().Bytes(),
	)
	chunks, err := beginMessage(out, letterVersion, suite, h.Envelope, enc, keys.payload, head, padding)
	if err != nil {
		return nil, err
	}
	return &LetterWriter{chunks: chunks, answers: &Answers{key: replyKey, secret: keys.answer, next: 1}}, nil
}

// Seal returns a complete letter with the given body, and the opener for its answers.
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

// beginMessage starts a letter or an answer. It writes the plaintext header and the encapsulated key enc to out. It then
// starts the stream of chunks, encrypted with key, and writes headFields to it.
func beginMessage(out io.Writer, version byte, s Suite, envelope, enc, key, headFields []byte, padding Padding) (*stream.Writer, error) {
	unencrypted := binary.BigEndian.AppendUint16([]byte{version, byte(s)}, uint16(len(envelope)))
	unencrypted = append(append(unencrypted, envelope...), enc...)
	chunks, err := newWriter(out, key, padding)
	if err != nil {
		return nil, err
	}
	if _, err := out.Write(unencrypted); err != nil {
		return nil, err
	}
	_, err = chunks.Write(headFields)
	return chunks, err
}

// exportedSecrets are the secrets that both sides export from the HPKE context of a message.
type exportedSecrets struct {
	redacted
	payload []byte // the key that encrypts the chunks
	binder  []byte // the value that the sender signs
	answer  []byte // binds answers to the letter
}

// exporter is an *hpke.Sender or an *hpke.Recipient.
type exporter interface {
	Export(name string, size int) ([]byte, error)
}

func exportSecrets(c exporter) (s exportedSecrets, err error) {
	exports := []struct {
		dst  *[]byte
		name string
	}{
		{&s.payload, payloadName},
		{&s.binder, binderName},
		{&s.answer, answerName},
	}
	for _, e := range exports {
		*e.dst, err = c.Export(e.name, exportSize)
		if err != nil {
			return s, fmt.Errorf("mail: exporting a secret: %w", err)
		}
	}
	return s, nil
}

// Letter is an opened letter whose sender has been verified. Read its contents from it. Every byte that Read returns is
// authentic, but only io.EOF proves that the contents are complete, so do not act on them earlier. Use an Order to check
// that it is the sender's next letter.
type Letter struct {
	redacted
	Heading
	Sender SenderKey

	chunks     *stream.Reader
	returnAddr ReturnAddress
}

// Read implements io.Reader.
func (l *Letter) Read(p []byte) (int, error) { return l.chunks.Read(p) }

// Body reads the contents to their end. It returns ErrTooLarge if there are more than limit bytes.
func (l *Letter) Body(limit int64) ([]byte, error) { return readAll(l.chunks, limit) }

func readAll(r io.Reader, limit int64) ([]byte, error) {
	// Read one byte more than the limit, to detect longer contents. That sum must not overflow.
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

// ReturnAddress returns the address for answers to the letter.
func (l *Letter) ReturnAddress() *ReturnAddress { return &l.returnAddr }

// ReadEnvelope reads the envelope of a letter or an answer without a key, for example in a proxy. The envelope is not
// authenticated until the message is opened.
func ReadEnvelope(in io.Reader) (Suite, []byte, error) {
	_, s, envelope, err := readPlainHeader(in)
	return s, envelope, err
}

// readPlainHeader reads the unencrypted beginning of a letter or an answer, up to the end of the envelope.
func readPlainHeader(in io.Reader) (version byte, s Suite, envelope []byte, err error) {
	var header [4]byte
	if _, err := io.ReadFull(in, header[:]); err != nil {
		return 0, 0, nil, headerReadError(err)
	}
	version = header[0]
	s = Suite(header[1])
	size := binary.BigEndian.Uint16(header[2:])
	_, knownSuite := knownSuites[s]
	knownVersion := version == letterVersion || version == answerVersion
	if !knownSuite || !knownVersion || size > MaxEnvelope {
		return 0, 0, nil, ErrFormat
	}
	envelope = make([]byte, size)
	if _, err := io.ReadFull(in, envelope); err != nil {
		return 0, 0, nil, headerReadError(err)
	}
	return version, s, envelope, nil
}

// headerReadError returns ErrFormat if the input ended too early, and otherwise wraps the reader's error.
func headerReadError(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return ErrFormat
	}
	return fmt.Errorf("mail: reading a message: %w", err)
}

// infoFunc returns the HPKE info of a message with the given suite and envelope.
type infoFunc func(s Suite, envelope []byte) []byte

// readAgreement reads everything before the chunks of a message, which must have the format wantVersion. It completes the key
// agreement with the private key, and returns the exported secrets.
func readAgreement(in io.Reader, wantVersion byte, key hpke.PrivateKey, info infoFunc) (s Suite, envelope []byte, _ exportedSecrets, _ error) {
	version, s, envelope, err := readPlainHeader(in)
	if err != nil {
		return 0, nil, exportedSecrets{}, err
	}
	if version != wantVersion {
		return 0, nil, exportedSecrets{}, ErrFormat
	}
	if s != suiteOf(key.KEM()) {
		return 0, nil, exportedSecrets{}, fmt.Errorf("%w: it is encrypted to a key of type %v", ErrOpen, s)
	}
	enc := make([]byte, knownSuites[s].encapsulatedSize)
	if _, err := io.ReadFull(in, enc); err != nil {
		return 0, nil, exportedSecrets{}, headerReadError(err)
	}
	receiver, err := hpke.NewRecipient(enc, key, kdf(), hpke.ExportOnly(), info(s, envelope))
	if err != nil {
		return 0, nil, exportedSecrets{}, ErrOpen
	}
	keys, err := exportSecrets(receiver)
	return s, envelope, keys, err
}

// letterInfo returns the infoFunc for letters with the caller's info.
func letterInfo(info []byte) infoFunc {
	return func(s Suite, envelope []byte) []byte {
		return framing.Fields(letterLabel, []byte{byte(s)}, info, envelope)
	}
}

// OpenLetter opens a letter that was sealed with the same info, and verifies its sender's signature. It reads at most the
// first chunk from in. The rest is read through the returned Letter.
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
	l := &Letter{chunks: chunks, returnAddr: ReturnAddress{suite: suite, secret: keys.answer}}
	if err := l.readHead(knownSuites[suite].publicKeySize); err != nil {
		return nil, err
	}
	l.Envelope = envelope
	message := signingInput(suite, i.key.PublicKey().Bytes(), keys.binder)
	if !l.Sender.verify(message, l.returnAddr.signature) {
		return nil, fmt.Errorf("%w: its signature does not verify", ErrSender)
	}
	return l, nil
}

// readHead reads the encrypted fields that precede the contents, in the order in which Sender.Write writes them.
func (l *Letter) readHead(answerKeySize int) error {
	const idSize, sequenceSize = len(LetterID{}), 8
	fields, err := readFields(l.chunks, headLabel, idSize, idSize, sequenceSize, MaxTopic, p256PublicKeySize, signatureSize, answerKeySize)
	if err != nil {
		return err
	}
	if len(fields[0]) != idSize || len(fields[1]) != idSize || len(fields[2]) != sequenceSize {
		return ErrFormat
	}

	l.ID = LetterID(fields[0])
	l.Previous = LetterID(fields[1])
	l.Sequence = binary.BigEndian.Uint64(fields[2])
	l.Topic = string(fields[3])
	if l.validate() != nil {
		return ErrFormat
	}

	l.Sender, err = ParseSenderKey(fields[4])
	if err != nil {
		return ErrFormat
	}
	l.returnAddr.signature = fields[5]
	l.returnAddr.to, err = ParseRecipientOf(l.returnAddr.suite, fields[6])
	if err != nil {
		return ErrFormat
	}
	return nil
}

// readFields reads a label and one framed field for each of maxSizes. It returns ErrFormat for malformed input.
func readFields(in io.Reader, label string, maxSizes ...int) ([][]byte, error) {
	fields, err := framing.ReadFields(in, label, maxSizes...)
	if framing.IsMalformed(err) {
		return nil, ErrFormat
	}
	return fields, err
}
