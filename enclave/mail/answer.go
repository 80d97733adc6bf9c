package mail

import (
	"bytes"
	"crypto/hpke"
	"encoding/binary"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/internal/framing"
)

const (
	answerVersion   = 4
	answerLabel     = "claviger/mail/answer/v2"
	answerHeadLabel = "claviger/mail/answer-head/v2"
	returnLabel     = "claviger/mail/return-address/v2"
	openerLabel     = "claviger/mail/answers/v2"
)

// maxStoredKeySize bounds the key in an encoded ReturnAddress or Answers.
const maxStoredKeySize = 4 << 10

// Sizes in bytes of an encoded Suite, and of an answer's number.
const (
	suiteSize  = 1
	numberSize = 8
)

// ReturnAddress encrypts answers to the sender of one letter, immediately or much later. A letter is an end-to-end encrypted
// message, and an answer is a response to it. A ReturnAddress is redacted when formatted.
type ReturnAddress struct {
	redacted
	suite     Suite
	to        *Recipient
	secret    []byte
	signature []byte // the letter's signature, which OpenLetter verifies
}

// Bytes encodes the address, so that it can be stored until there is an answer. The result is secret: anyone who has it can
// answer in the name of the letter's receiver.
func (r *ReturnAddress) Bytes() []byte {
	return framing.Fields(returnLabel, []byte{byte(r.suite)}, r.to.Bytes(), r.secret)
}

// ParseReturnAddress decodes what Bytes returns.
func ParseReturnAddress(raw []byte) (*ReturnAddress, error) {
	in := bytes.NewReader(raw)
	fields, err := readFields(in, returnLabel, suiteSize, maxStoredKeySize, exportSize)
	if err != nil || in.Len() != 0 {
		return nil, fmt.Errorf("%w: not a return address", ErrFormat)
	}
	suite, publicKey, secret := fields[0], fields[1], fields[2]
	if len(suite) != suiteSize || len(secret) != exportSize {
		return nil, fmt.Errorf("%w: not a return address", ErrFormat)
	}
	to, err := ParseRecipientOf(Suite(suite[0]), publicKey)
	if err != nil {
		return nil, err
	}
	return &ReturnAddress{suite: to.Suite(), to: to, secret: secret}, nil
}

// Write begins an answer of any length. The answers to one letter are numbered from 1, and must be opened in that order.
// As in a letter, the envelope is authenticated but not encrypted. A nil padding means PowersOfTwo.
func (r *ReturnAddress) Write(out io.Writer, envelope []byte, number uint64, padding Padding) (io.WriteCloser, error) {
	if r == nil || r.to == nil {
		return nil, ErrKey
	}
	if len(envelope) > MaxEnvelope {
		return nil, fmt.Errorf("%w: an envelope can have at most %d bytes", ErrTooLarge, MaxEnvelope)
	}
	if number == 0 {
		return nil, fmt.Errorf("%w: responses are numbered from 1", ErrFormat)
	}
	enc, sender, err := hpke.NewSender(r.to.key, kdf(), hpke.ExportOnly(), answerInfo(r.suite, r.secret, envelope))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	keys, err := exportSecrets(sender)
	if err != nil {
		return nil, err
	}
	head := framing.Fields(answerHeadLabel, binary.BigEndian.AppendUint64(nil, number))
	return beginMessage(out, answerVersion, r.suite, envelope, enc, keys.payload, head, padding)
}

// Seal returns a complete answer with the given body.
func (r *ReturnAddress) Seal(envelope []byte, number uint64, body []byte) ([]byte, error) {
	return r.sealPadded(envelope, number, body, nil)
}

func (r *ReturnAddress) sealPadded(envelope []byte, number uint64, body []byte, padding Padding) ([]byte, error) {
	var out bytes.Buffer
	w, err := r.Write(&out, envelope, number, padding)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(body); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// answerInfo returns the HPKE info of an answer. It includes the secret that binds the answer to its letter.
func answerInfo(s Suite, secret, envelope []byte) []byte {
	return framing.Fields(answerLabel, []byte{byte(s)}, secret, envelope)
}

// Answers opens the answers to one letter, in order. Only a party that could open the letter can have written them. Answers
// is redacted when formatted, and is not safe for concurrent use.
type Answers struct {
	redacted
	key    hpke.PrivateKey
	secret []byte
	next   uint64 // number of the next expected answer
}

// Answer is an answer that Answers has opened. Read its contents in the same way as those of a Letter.
type Answer struct {
	Envelope []byte
	Number   uint64
	chunks   *stream.Reader
}

// Read implements io.Reader.
func (a *Answer) Read(p []byte) (int, error) { return a.chunks.Read(p) }

// Body reads the contents to their end. It returns ErrTooLarge if there are more than limit bytes.
func (a *Answer) Body(limit int64) ([]byte, error) { return readAll(a.chunks, limit) }

// Open opens the next answer. It returns an OrderError if the answer has any other number.
//
// An answer counts as received as soon as it is open. To be able to open it again after an interrupted read, save the
// result of Bytes before calling Open.
func (a *Answers) Open(in io.Reader) (*Answer, error) {
	if a == nil || a.key == nil {
		return nil, ErrKey
	}
	info := func(s Suite, envelope []byte) []byte { return answerInfo(s, a.secret, envelope) }
	_, envelope, keys, err := readAgreement(in, answerVersion, a.key, info)
	if err != nil {
		return nil, err
	}
	chunks, err := newReader(in, keys.payload)
	if err != nil {
		return nil, err
	}
	fields, err := readFields(chunks, answerHeadLabel, numberSize)
	if err != nil {
		return nil, err
	}
	if len(fields[0]) != numberSize {
		return nil, ErrFormat
	}
	number := binary.BigEndian.Uint64(fields[0])
	switch {
	case number > a.next:
		return nil, &OrderError{Got: number, Want: a.next, Err: ErrGap}
	case number < a.next:
		return nil, &OrderError{Got: number, Want: a.next, Err: ErrDuplicate}
	}
	a.next++
	return &Answer{Envelope: envelope, Number: number, chunks: chunks}, nil
}

// Bytes encodes a, for a caller that may be restarted before the answer arrives. The result is secret.
func (a *Answers) Bytes() ([]byte, error) {
	if a == nil || a.key == nil {
		return nil, ErrKey
	}
	private, err := a.key.Bytes()
	if err != nil {
		return nil, err
	}
	suite := []byte{byte(suiteOf(a.key.KEM()))}
	next := binary.BigEndian.AppendUint64(nil, a.next)
	return framing.Fields(openerLabel, suite, private, a.secret, next), nil
}

// ParseAnswers decodes what Bytes returns.
func ParseAnswers(raw []byte) (*Answers, error) {
	in := bytes.NewReader(raw)
	fields, err := readFields(in, openerLabel, suiteSize, maxStoredKeySize, exportSize, numberSize)
	if err != nil || in.Len() != 0 {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	suite, private, secret, next := fields[0], fields[1], fields[2], fields[3]
	if len(suite) != suiteSize || len(secret) != exportSize || len(next) != numberSize {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	params, ok := knownSuites[Suite(suite[0])]
	if !ok {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	key, err := params.kem.NewPrivateKey(private)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	a := &Answers{key: key, secret: secret, next: binary.BigEndian.Uint64(next)}

	// A private key can have several encodings. Accept only the one that Bytes produces.
	canonical, err := a.Bytes()
	if err != nil || !bytes.Equal(canonical, raw) {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	return a, nil
}
