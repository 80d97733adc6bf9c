package mail

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hpke"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/testing/ratiotest"
)

var suites = []Suite{X25519, P256, MLKEM768X25519}

func mustGet[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func identityOf(t testing.TB, s Suite) *Identity {
	t.Helper()
	return mustGet[*Identity](t)(NewIdentityOf(s, mustGet[secret.Key](t)(secret.Random(32))))
}

func newTestSender(t testing.TB) *Sender {
	t.Helper()
	return mustGet[*Sender](t)(NewRandomSender())
}

func letterOf(t testing.TB, s *Sender, to *Identity, h Heading, body string) ([]byte, *Answers) {
	t.Helper()
	letter, answers, err := s.Seal(to.Recipient(), info, h, []byte(body))
	if err != nil {
		t.Fatal(err)
	}
	return letter, answers
}

func openLetter(id *Identity, letter []byte) (*Letter, []byte, error) {
	l, err := id.OpenLetter(bytes.NewReader(letter), info)
	if err != nil {
		return nil, nil, err
	}
	body, err := l.Body(math.MaxInt64)
	if err != nil {
		return nil, body, err // callers check that no body comes with an error
	}
	return l, body, nil
}

func TestLettersAndAnswers(t *testing.T) {
	t.Parallel()
	p256 := mustGet[*ecdsa.PrivateKey](t)(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	for _, suite := range suites {
		for name, from := range map[string]*Sender{"ed25519": newTestSender(t), "p256": mustGet[*Sender](t)(NewSender(p256))} {
			id := identityOf(t, suite)
			h := NewHeading("orders")
			h.Envelope = []byte("to the second floor")
			letter, answers := letterOf(t, from, id, h, "two chairs")
			if s, envelope, err := ReadEnvelope(bytes.NewReader(letter)); err != nil || s != suite || string(envelope) != "to the second floor" {
				t.Errorf("%v: the host reads %v %q, %v", suite, s, envelope, err)
			}
			l, body, err := openLetter(id, letter)
			if err != nil {
				t.Fatalf("%v from %s: open the message: %v", suite, name, err)
			}
			if string(body) != "two chairs" {
				t.Fatalf("%v from %s: body = %q, want two chairs", suite, name, body)
			}
			if l.Sender != from.Key() {
				t.Fatalf("%v from %s: sender = %v, want %v", suite, name, l.Sender, from.Key())
			}
			if l.Topic != "orders" || l.ID != h.ID || string(l.Envelope) != string(h.Envelope) {
				t.Fatalf("%v from %s: heading = %+v, want %+v", suite, name, l.Heading, h)
			}
			// Both sides are started again before there is an answer.
			back := mustGet[*ReturnAddress](t)(ParseReturnAddress(l.ReturnAddress().Bytes()))
			answers = mustGet[*Answers](t)(ParseAnswers(mustGet[[]byte](t)(answers.Bytes())))
			for number, want := range []string{"one is broken", strings.Repeat("long ", 40_000)} {
				answer := mustGet[[]byte](t)(back.Seal([]byte("back"), uint64(number+1), []byte(want)))
				a, err := answers.Open(bytes.NewReader(answer))
				if err != nil || string(a.Envelope) != "back" {
					t.Fatalf("%v: answer: %v", suite, err)
				}
				if got, err := a.Body(1 << 20); err != nil || string(got) != want {
					t.Fatalf("%v: answer: %.20q, %v", suite, got, err)
				}
			}
		}
	}
}

func TestEveryChangedByteOfAMessageIsRefused(t *testing.T) {
	t.Parallel()
	id, from := identityOf(t, X25519), newTestSender(t)
	h := NewHeading("orders")
	h.Envelope = []byte("envelope")
	var out bytes.Buffer
	w := mustGet[*LetterWriter](t)(from.Write(&out, id.Recipient(), info, h, Fixed(600)))
	if _, err := w.Write([]byte("body")); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	letter, answers := out.Bytes(), w.Answers()
	l, _, err := openLetter(id, letter)
	if err != nil {
		t.Fatal(err)
	}
	answer := mustGet[[]byte](t)(l.ReturnAddress().sealPadded([]byte("envelope"), 1, []byte("answer"), Fixed(100)))
	state := mustGet[[]byte](t)(answers.Bytes())
	for i := range letter {
		bad := slices.Clone(letter)
		bad[i] ^= 0x81
		if _, body, err := openLetter(id, bad); len(body) != 0 || (!errors.Is(err, ErrOpen) && !errors.Is(err, ErrFormat)) {
			t.Fatalf("message byte %d: %q, %v", i, body, err)
		}
	}
	for i := range answer {
		bad := slices.Clone(answer)
		bad[i] ^= 0x81
		a, err := mustGet[*Answers](t)(ParseAnswers(state)).Open(bytes.NewReader(bad))
		if a != nil || (!errors.Is(err, ErrOpen) && !errors.Is(err, ErrFormat)) {
			t.Fatalf("answer byte %d: %v", i, err)
		}
	}
	if _, err := id.OpenLetter(bytes.NewReader(letter), []byte("another use")); !errors.Is(err, ErrOpen) {
		t.Errorf("with another info: %v", err)
	}
	if _, err := identityOf(t, X25519).OpenLetter(bytes.NewReader(letter), info); !errors.Is(err, ErrOpen) {
		t.Errorf("with another key: %v", err)
	}
	if _, err := identityOf(t, P256).OpenLetter(bytes.NewReader(letter), info); !errors.Is(err, ErrOpen) {
		t.Errorf("with a key of another suite: %v", err)
	}
	if _, err := id.OpenLetter(bytes.NewReader(answer), info); !errors.Is(err, ErrFormat) {
		t.Errorf("an answer as a message: %v", err)
	}
	if _, err := answers.Open(bytes.NewReader(letter)); !errors.Is(err, ErrFormat) {
		t.Errorf("a message as an answer: %v", err)
	}
}

// sealLongMessage returns a message of several chunks without padding, and where its chunks begin.
func sealLongMessage(t testing.TB, from *Sender, id *Identity) (letter []byte, front int, body []byte) {
	t.Helper()
	body = bytes.Repeat([]byte("0123456789abcdef"), 3*stream.ChunkSize/16)
	var out bytes.Buffer
	w := mustGet[*LetterWriter](t)(from.Write(&out, id.Recipient(), info, NewHeading("film"), Fixed(1)))
	if _, err := w.Write(body); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(body); err == nil {
		t.Error("a closed message takes more")
	}
	return out.Bytes(), 4 + 32, body
}

func TestChunksAreNotCutMovedOrSpliced(t *testing.T) {
	t.Parallel()
	id, from := identityOf(t, X25519), newTestSender(t)
	letter, front, body := sealLongMessage(t, from, id)
	other, _, _ := sealLongMessage(t, from, id)
	const size = stream.ChunkSize + tagSize
	if l, got, err := openLetter(id, letter); err != nil || !bytes.Equal(got, body) || l.Topic != "film" {
		t.Fatalf("%d bytes, %v", len(got), err)
	}
	for name, tc := range map[string]struct {
		letter []byte
		want   error
	}{
		"the last chunk is gone":    {letter[:front+3*size], ErrCut},
		"all chunks are gone":       {letter[:front], ErrCut},
		"cut within the last chunk": {letter[:len(letter)-1], ErrOpen},
		"the end of another letter": {slices.Concat(letter[:front+size], other[front+size:]), ErrOpen},
	} {
		_, got, err := openLetter(id, tc.letter)
		if !errors.Is(err, tc.want) || got != nil {
			t.Errorf("%s: %d bytes, %v; want %v", name, len(got), err, tc.want)
		}
	}
}

// A recipient knows all secrets of a message except the sender's key. It still cannot write to others in the sender's name.
func TestMessagesCannotBeForgedOrForwarded(t *testing.T) {
	t.Parallel()
	id, evil, from := identityOf(t, X25519), identityOf(t, X25519), newTestSender(t)
	letter, _ := letterOf(t, from, evil, NewHeading("vote"), "yes")
	l, _, err := openLetter(evil, letter)
	if err != nil {
		t.Fatal(err)
	}
	stolen := l.returnAddr.signature
	for name, key := range map[string]crypto.Signer{
		"with a signature for another recipient": fixedSigner{from.key.Public(), stolen},
		"with a signature of zeros":              fixedSigner{from.key.Public(), make([]byte, signatureSize)},
		"with a short signature":                 fixedSigner{from.key.Public(), stolen[:63]},
	} {
		forger := mustGet[*Sender](t)(NewSender(key))
		forged, _ := letterOf(t, forger, id, NewHeading("vote"), "yes")
		if _, body, err := openLetter(id, forged); !errors.Is(err, ErrSender) || body != nil {
			t.Errorf("a forgery %s opens as %q, %v; want ErrSender", name, body, err)
		}
	}
}

type fixedSigner struct {
	public    crypto.PublicKey
	signature []byte
}

func (f fixedSigner) Public() crypto.PublicKey { return f.public }

func (f fixedSigner) Sign(io.Reader, []byte, crypto.SignerOpts) ([]byte, error) {
	return f.signature, nil
}

// Answers to a message open only once and in order, and only for that message.
func TestAnswersHaveAnOrder(t *testing.T) {
	t.Parallel()
	id, from := identityOf(t, X25519), newTestSender(t)
	letter, answers := letterOf(t, from, id, NewHeading("a"), "")
	other, otherAnswers := letterOf(t, from, id, NewHeading("a"), "")
	l, _, err := openLetter(id, letter)
	if err != nil {
		t.Fatal(err)
	}
	var sealed [3][]byte
	for i := range sealed {
		sealed[i] = mustGet[[]byte](t)(l.ReturnAddress().Seal(nil, uint64(i+1), []byte{byte(i)}))
	}
	open := func(a *Answers, i int) error {
		_, err := a.Open(bytes.NewReader(sealed[i]))
		return err
	}
	if err := open(otherAnswers, 0); !errors.Is(err, ErrOpen) {
		t.Errorf("an answer to another message: %v", err)
	}
	for _, step := range []struct {
		answer int
		want   error
	}{{1, ErrGap}, {0, nil}, {0, ErrDuplicate}, {2, ErrGap}, {1, nil}, {2, nil}} {
		err := open(answers, step.answer)
		if !errors.Is(err, step.want) {
			t.Errorf("answer %d: %v, want %v", step.answer+1, err, step.want)
		}
	}
	// This forger knows the public key for responses, but could not open the message.
	l2, _, err := openLetter(id, other)
	if err != nil {
		t.Fatal(err)
	}
	l2.returnAddr.secret = make([]byte, exportSize)
	forged := mustGet[[]byte](t)(l2.ReturnAddress().Seal(nil, 1, []byte("forged")))
	if _, err := otherAnswers.Open(bytes.NewReader(forged)); !errors.Is(err, ErrOpen) {
		t.Errorf("a forged answer: %v", err)
	}
}

func TestLimitsOfLetters(t *testing.T) {
	t.Parallel()
	id, from := identityOf(t, X25519), newTestSender(t)
	h := NewHeading("t")
	for name, tc := range map[string]struct {
		change func(h *Heading)
		want   error
	}{
		"a large envelope": {func(h *Heading) { h.Envelope = make([]byte, MaxEnvelope+1) }, ErrTooLarge},
		"no topic":         {func(h *Heading) { h.Topic = "" }, ErrFormat},
		"a long topic":     {func(h *Heading) { h.Topic = strings.Repeat("x", MaxTopic+1) }, ErrFormat},
		"not a text":       {func(h *Heading) { h.Topic = "\xff" }, ErrFormat},
		"number 0":         {func(h *Heading) { h.Sequence = 0 }, ErrFormat},
		"no id":            {func(h *Heading) { h.ID = LetterID{} }, ErrFormat},
		"nothing before":   {func(h *Heading) { h.Sequence = 2 }, ErrFormat},
		"a first after it": {func(h *Heading) { h.Previous = LetterID{1} }, ErrFormat},
	} {
		bad := h
		tc.change(&bad)
		if _, _, err := from.Seal(id.Recipient(), nil, bad, nil); !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
	}
	h.Envelope, h.Topic = make([]byte, MaxEnvelope), strings.Repeat("x", MaxTopic)
	letter, _ := letterOf(t, from, id, h, "body")
	l, err := id.OpenLetter(bytes.NewReader(letter), info)
	if err != nil {
		t.Fatal(err)
	}
	if body, err := l.Body(3); !errors.Is(err, ErrTooLarge) || body != nil {
		t.Errorf("a body over the limit: %q, %v", body, err)
	}
	// Each of these lengths ends within the header, the envelope or the encapsulated key.
	for _, n := range []int{0, 1, 3, 4, 100, 4 + MaxEnvelope, 4 + MaxEnvelope + 31} {
		if _, _, err := openLetter(id, letter[:n]); !errors.Is(err, ErrFormat) {
			t.Errorf("%d bytes of a message: %v", n, err)
		}
	}
	broken := errors.New("broken")
	if _, err := id.OpenLetter(io.MultiReader(bytes.NewReader(letter[:5000]), brokenReader{broken}), info); !errors.Is(err, broken) {
		t.Errorf("a reader that fails: %v", err)
	}
}

type brokenReader struct{ error }

func (b brokenReader) Read([]byte) (int, error) { return 0, b.error }

func TestZeroValuesOfLettersDeny(t *testing.T) {
	t.Parallel()
	id, from := identityOf(t, X25519), newTestSender(t)
	low := mustGet[*Recipient](t)(ParseRecipientOf(X25519, make([]byte, 32))) // a point of low order
	_, err1 := NewSender(nil)
	_, _, err2 := new(Sender).Seal(id.Recipient(), nil, NewHeading("t"), nil)
	_, _, err3 := from.Seal(nil, nil, NewHeading("t"), nil)
	_, _, err4 := from.Seal(new(Recipient), nil, NewHeading("t"), nil)
	_, err5 := new(Identity).OpenLetter(bytes.NewReader(nil), nil)
	_, err6 := new(ReturnAddress).Seal(nil, 1, nil)
	_, err7 := new(Answers).Open(bytes.NewReader(nil))
	_, err8 := new(Answers).Bytes()
	_, _, err9 := from.Seal(low, nil, NewHeading("t"), nil)
	_, err10 := NewIdentityOf(0, mustGet[secret.Key](t)(secret.Random(32)))
	_, err11 := NewIdentityOf(P256, secret.Key{})
	_, err12 := ParseRecipientOf(P256, make([]byte, 65))
	_, err13 := ParseSenderKey(nil)
	_, err14 := ParseSenderKey(make([]byte, 65))
	// Format 1 has one suite.
	_, _, err15 := SealRequest(identityOf(t, P256).Recipient(), nil, nil, nil)
	_, _, err16 := identityOf(t, MLKEM768X25519).OpenRequest(nil, nil, nil)
	_, err17 := NewLine(identityOf(t, P256).Recipient())
	for i, err := range []error{err1, err2, err3, err4, err5, err6, err7, err8, err9, err10, err11, err12, err13, err14, err15, err16, err17} {
		if !errors.Is(err, ErrKey) {
			t.Errorf("case %d: %v, want ErrKey", i+1, err)
		}
	}
	_, answers := letterOf(t, from, id, NewHeading("t"), "")
	for _, v := range []any{from, answers, new(ReturnAddress), new(Letter), new(LetterWriter)} {
		if got := fmt.Sprintf("%v %+v %x", v, v, v); got != "mail(redacted) mail(redacted) mail(redacted)" {
			t.Errorf("%T prints %q", v, got)
		}
	}
	for _, raw := range [][]byte{nil, {1}, framing.Fields(returnLabel, nil, nil, nil), framing.Fields(openerLabel, []byte{9}, nil, make([]byte, 32), make([]byte, 8))} {
		if _, err := ParseReturnAddress(raw); !errors.Is(err, ErrFormat) {
			t.Errorf("%x as a return address: %v", raw, err)
		}
		if _, err := ParseAnswers(raw); !errors.Is(err, ErrFormat) {
			t.Errorf("%x as an opener: %v", raw, err)
		}
	}
}

func TestPaddingPolicies(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		p          Padding
		size, want int64
	}{
		{PowersOfTwo{}, 0, 1 << 10}, {PowersOfTwo{}, 1<<10 + 1, 2 << 10}, {PowersOfTwo{}, 4 << 20, 4 << 20},
		{PowersOfTwo{}, 4<<20 + 1, 4<<20 + 512<<10}, {PowersOfTwo{}, 2 << 30, 2 << 30}, {PowersOfTwo{}, 2<<30 - 1, 2 << 30},
		{Fixed(1000), 1, 1000}, {Fixed(1000), 1000, 1000}, {Fixed(1000), 1001, 2000}, {Fixed(0), 7, 7}, {Fixed(-5), 7, 7},
	} {
		if got := tc.p.Size(tc.size); got != tc.want {
			t.Errorf("%T(%v): %d for %d, want %d", tc.p, tc.p, got, tc.size, tc.want)
		}
	}
	m, last := NewMovingMaximum(3), int64(0)
	for i, size := range []int64{10, 5000, 10, 10, 10, 10} {
		last = m.Size(size)
		if want := []int64{1024, 5000, 5000, 5000, 1024, 1024}[i]; last != want {
			t.Errorf("moving maximum: message %d has %d, want %d", i, last, want)
		}
	}
	id, from := identityOf(t, X25519), newTestSender(t)
	for _, p := range []Padding{PowersOfTwo{}, Fixed(stream.ChunkSize + 1), Fixed(3 * stream.ChunkSize), Fixed(1), NewMovingMaximum(2)} {
		for _, n := range []int{0, 1, 700, stream.ChunkSize - 4, stream.ChunkSize, 2*stream.ChunkSize + 1} {
			var out bytes.Buffer
			w := mustGet[*LetterWriter](t)(from.Write(&out, id.Recipient(), info, NewHeading("t"), p))
			if _, err := w.Write(make([]byte, n)); err != nil {
				t.Fatal(err)
			}
			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			if _, body, err := openLetter(id, out.Bytes()); err != nil || len(body) != n {
				t.Errorf("%T, %d bytes: %d, %v", p, n, len(body), err)
			}
		}
	}
}

// BenchmarkLetters seals and opens messages beside plain HPKE with the same algorithms, which has no sender, order, answer or
// padding. A message of 1 KiB needs three more operations on curves than the three of HPKE: a key for answers, a signature and its check.
//
//	go test -run '^$' -bench Letters/ratio -benchtime 1x ./enclave/mail
func BenchmarkLetters(b *testing.B) {
	id, from := identityOf(b, X25519), newTestSender(b)
	to, h := id.Recipient(), NewHeading("t")
	for _, size := range []int{1 << 10, 1 << 20} {
		body := make([]byte, size)
		plain := func() error {
			sealed, err := hpke.Seal(to.key, kdf(), hpke.AES256GCM(), info, body)
			if err != nil {
				return err
			}
			_, err = hpke.Open(id.key, kdf(), hpke.AES256GCM(), info, sealed)
			return err
		}
		letter := func() error {
			var out bytes.Buffer
			w, err := from.Write(&out, to, info, h, Fixed(1))
			if err != nil {
				return err
			}
			if _, err := w.Write(body); err != nil {
				return err
			}
			if err := w.Close(); err != nil {
				return err
			}
			l, err := id.OpenLetter(&out, info)
			if err != nil {
				return err
			}
			if n, err := io.Copy(io.Discard, l); err != nil || n != int64(size) {
				return fmt.Errorf("%d bytes: %w", n, err)
			}
			return nil
		}
		for name, run := range map[string]func() error{"hpke": plain, "letter": letter} {
			b.Run(fmt.Sprintf("%s/%d", name, size), func(b *testing.B) {
				b.SetBytes(int64(size))
				b.ReportAllocs()
				for b.Loop() {
					if err := run(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
		b.Run(fmt.Sprintf("ratio/%d", size), func(b *testing.B) { ratiotest.Compare(b, "letter", plain, letter) })
	}
}

func TestZeroMovingMaximumRemembers100Letters(t *testing.T) {
	var m MovingMaximum
	m.Size(5000)
	for i := range 99 {
		if got := m.Size(3000); got != 5000 {
			t.Fatalf("message %d is padded to %d, want 5000", i+2, got)
		}
	}
	if got := m.Size(10); got != 3000 {
		t.Errorf("message 101 is padded to %d, want the next largest size, 3000", got)
	}
}
