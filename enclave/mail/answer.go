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

// ReturnAddress seals answers to one letter, now or much later. It refuses to print itself.
type ReturnAddress struct {
	redacted
	suite     Suite
	to        *Recipient
	secret    []byte
	signature []byte // of the letter, until it is verified
}

// Bytes encodes the address, to be kept until there is an answer. It is secret: who has it can answer in the receiver's name.
func (r *ReturnAddress) Bytes() []byte {
	return framing.Fields(returnLabel, []byte{byte(r.suite)}, r.to.Bytes(), r.secret)
}

// ParseReturnAddress decodes what Bytes returns.
func ParseReturnAddress(raw []byte) (*ReturnAddress, error) {
	in := bytes.NewReader(raw)
	fields, err := readFields(in, returnLabel, 1, 4<<10, exportSize)
	if err != nil || in.Len() != 0 || len(fields[0]) != 1 || len(fields[2]) != exportSize {
		return nil, fmt.Errorf("%w: not a return address", ErrFormat)
	}
	to, err := ParseRecipientOf(Suite(fields[0][0]), fields[1])
	if err != nil {
		return nil, err
	}
	return &ReturnAddress{suite: to.Suite(), to: to, secret: fields[2]}, nil
}

// Write begins an answer of any length. Answers to one letter are numbered from 1, and opened in that order. The envelope is
// plain, as that of a letter; a nil padding is PowersOfTwo.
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
	keys, err := exportAll(sender)
	if err != nil {
		return nil, err
	}
	head := framing.Fields(answerHeadLabel, binary.BigEndian.AppendUint64(nil, number))
	return begin(out, answerVersion, r.suite, envelope, enc, keys.payload, head, padding)
}

// Seal returns a whole answer.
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

func answerInfo(s Suite, secret, envelope []byte) []byte {
	return framing.Fields(answerLabel, []byte{byte(s)}, secret, envelope)
}

// Answers opens the answers to one letter, in their order. Only who could open the letter can have written them. It refuses
// to print itself, and is for one goroutine.
type Answers struct {
	redacted
	key    hpke.PrivateKey
	secret []byte
	next   uint64
}

// Answer is one that Answers opened. Its contents are read as those of a Letter.
type Answer struct {
	Envelope []byte
	Number   uint64
	chunks   *stream.Reader
}

// Read implements io.Reader.
func (a *Answer) Read(p []byte) (int, error) { return a.chunks.Read(p) }

// Body reads the contents to their end, up to limit bytes.
func (a *Answer) Body(limit int64) ([]byte, error) { return readAll(a.chunks, limit) }

// Open opens the next answer. One of another number is an OrderError. An answer counts as soon as it is open: who is
// interrupted while reading it opens it again with what Bytes returned before.
func (a *Answers) Open(in io.Reader) (*Answer, error) {
	if a == nil || a.key == nil {
		return nil, ErrKey
	}
	_, envelope, keys, err := readAgreement(in, answerVersion, a.key, func(s Suite, envelope []byte) []byte { return answerInfo(s, a.secret, envelope) })
	if err != nil {
		return nil, err
	}
	chunks, err := newReader(in, keys.payload)
	if err != nil {
		return nil, err
	}
	fields, err := readFields(chunks, answerHeadLabel, 8)
	if err != nil {
		return nil, err
	}
	if len(fields[0]) != 8 {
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

// Bytes encodes the opener, for a caller that may be started again before the answer comes. It is secret.
func (a *Answers) Bytes() ([]byte, error) {
	if a == nil || a.key == nil {
		return nil, ErrKey
	}
	private, err := a.key.Bytes()
	if err != nil {
		return nil, err
	}
	return framing.Fields(openerLabel, []byte{byte(suiteOf(a.key.KEM()))}, private, a.secret, binary.BigEndian.AppendUint64(nil, a.next)), nil
}

// ParseAnswers decodes what Bytes returns.
func ParseAnswers(raw []byte) (*Answers, error) {
	in := bytes.NewReader(raw)
	fields, err := readFields(in, openerLabel, 1, 4<<10, exportSize, 8)
	if err != nil || in.Len() != 0 || len(fields[0]) != 1 || len(fields[2]) != exportSize || len(fields[3]) != 8 {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	k, ok := kinds[Suite(fields[0][0])]
	if !ok {
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	key, err := k.kem.NewPrivateKey(fields[1])
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrKey, err)
	}
	a := &Answers{key: key, secret: fields[2], next: binary.BigEndian.Uint64(fields[3])}
	if again, err := a.Bytes(); err != nil || !bytes.Equal(again, raw) { // a private key has several forms
		return nil, fmt.Errorf("%w: invalid response opener", ErrFormat)
	}
	return a, nil
}
