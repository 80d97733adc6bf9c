package mail

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/hpke"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
)

var update = flag.Bool("update", false, "write testdata/v2.json anew: only for a format that was never released")

// vectors freezes the format of messages, for this package and for clients in other languages. Messages are in
// Base64, all other bytes in hexadecimal.
type vectors struct {
	Letters []letterVector  `json:"letters"`
	Refused []refusedVector `json:"refused"`
}

type letterVector struct {
	Name       string `json:"name"`
	Suite      string `json:"suite"`
	PrivateKey string `json:"private_key"` // the 32 bytes of NewIdentityOf
	PublicKey  string `json:"public_key"`
	SenderKey  string `json:"sender_key"`
	SenderSeed string `json:"sender_seed"` // Ed25519: the seed; P-256: the scalar

	Info     string `json:"info"`
	Envelope string `json:"envelope"`
	Topic    string `json:"topic"`
	Sequence uint64 `json:"sequence"`
	ID       string `json:"id"`
	Previous string `json:"previous"`
	Body     string `json:"body"`
	Repeat   int    `json:"repeat"` // the contents are so many times body
	Letter   []byte `json:"letter"`
	Cut      int    `json:"cut,omitempty"` // truncating to this length cuts the message between two chunks

	// What the key agreement gives.
	PayloadKey   string `json:"payload_key"`
	Binder       string `json:"binder"`
	AnswerSecret string `json:"answer_secret"`

	AnswerPrivateKey string         `json:"answer_private_key"` // as SerializePrivateKey of HPKE writes it
	Answers          []answerVector `json:"answers"`
}

type answerVector struct {
	Envelope string `json:"envelope"`
	Number   uint64 `json:"number"`
	Body     string `json:"body"`
	Answer   []byte `json:"answer"`
}

// refusedVector is an invalid message to the key of the first vector, with the name of the expected error.
type refusedVector struct {
	Name   string `json:"name"`
	Why    string `json:"why"` // open, format or sender
	Letter []byte `json:"letter"`
}

func decodeHex(t testing.TB, s string) []byte {
	t.Helper()
	return mustGet[[]byte](t)(hex.DecodeString(s))
}

var errorsByReason = map[string]error{"open": ErrOpen, "format": ErrFormat, "sender": ErrSender}

func TestVectorsOfLetters(t *testing.T) {
	t.Parallel()
	if *update {
		writeVectors(t)
	}
	var all vectors
	if err := json.Unmarshal(mustGet[[]byte](t)(os.ReadFile("testdata/v2.json")), &all); err != nil {
		t.Fatal(err)
	}
	if len(all.Letters) != 6 || len(all.Refused) < 8 {
		t.Fatalf("%d messages, %d refused ones", len(all.Letters), len(all.Refused))
	}
	for _, v := range all.Letters {
		checkVector(t, &v)
	}
	id := vectorIdentity(t, &all.Letters[0])
	for _, v := range all.Refused {
		if _, body, err := openLetter(id, v.Letter); errorsByReason[v.Why] == nil || !errors.Is(err, errorsByReason[v.Why]) || body != nil {
			t.Errorf("%s: %q, %v, want %s", v.Name, body, err, v.Why)
		}
	}
}

func vectorIdentity(t testing.TB, v *letterVector) *Identity {
	t.Helper()
	suite := mustGet[Suite](t)(ParseSuite(v.Suite))
	return mustGet[*Identity](t)(NewIdentityOf(suite, mustGet[secret.Key](t)(secret.New(decodeHex(t, v.PrivateKey)))))
}

func checkVector(t *testing.T, v *letterVector) {
	t.Helper()
	id := vectorIdentity(t, v)
	if got := hex.EncodeToString(id.Recipient().Bytes()); got != v.PublicKey {
		t.Errorf("%s: public key %s", v.Name, got)
	}
	l, err := id.OpenLetter(bytes.NewReader(v.Letter), []byte(v.Info))
	if err != nil {
		t.Fatalf("%s: %v", v.Name, err)
	}
	body, err := l.Body(1 << 20)
	if err != nil || string(body) != strings.Repeat(v.Body, v.Repeat) {
		t.Errorf("%s: body = %.20q, %v; want that of the vector", v.Name, body, err)
	}
	if l.Topic != v.Topic || l.Sequence != v.Sequence {
		t.Errorf("%s: message %d on %q, want %d on %q", v.Name, l.Sequence, l.Topic, v.Sequence, v.Topic)
	}
	if l.ID.String() != v.ID || l.Previous.String() != v.Previous {
		t.Errorf("%s: ID %s after %s, want %s after %s", v.Name, l.ID, l.Previous, v.ID, v.Previous)
	}
	if string(l.Envelope) != v.Envelope {
		t.Errorf("%s: envelope = %q, want %q", v.Name, l.Envelope, v.Envelope)
	}
	if l.Sender.String() != v.SenderKey {
		t.Errorf("%s: sender = %s, want %s", v.Name, l.Sender, v.SenderKey)
	}
	if hex.EncodeToString(l.returnAddr.secret) != v.AnswerSecret {
		t.Errorf("%s: answer secret = %x, want %s", v.Name, l.returnAddr.secret, v.AnswerSecret)
	}
	if v.Cut > 0 {
		if _, _, err := openLetter(id, v.Letter[:v.Cut]); !errors.Is(err, ErrCut) {
			t.Errorf("%s, cut off: %v", v.Name, err)
		}
	}
	suite := knownSuites[mustGet[Suite](t)(ParseSuite(v.Suite))]
	answers := &Answers{key: mustGet[hpke.PrivateKey](t)(suite.kem.NewPrivateKey(decodeHex(t, v.AnswerPrivateKey))), secret: decodeHex(t, v.AnswerSecret), next: 1}
	if !bytes.Equal(answers.key.PublicKey().Bytes(), l.returnAddr.to.Bytes()) {
		t.Errorf("%s: another key for answers", v.Name)
	}
	for _, a := range v.Answers {
		got, err := answers.Open(bytes.NewReader(a.Answer))
		if err != nil {
			t.Fatalf("%s: answer %d: %v", v.Name, a.Number, err)
		}
		if body, err := got.Body(1 << 20); err != nil || string(body) != a.Body || string(got.Envelope) != a.Envelope {
			t.Errorf("%s: answer %d: %q, %v", v.Name, a.Number, body, err)
		}
	}
}

func writeVectors(t *testing.T) {
	t.Helper()
	seed := sha256.Sum256([]byte("claviger test sender"))
	ed := ed25519.NewKeyFromSeed(seed[:])
	p256 := mustGet[*ecdsa.PrivateKey](t)(ecdsa.ParseRawPrivateKey(elliptic.P256(), seed[:]))
	var all vectors
	for _, c := range []struct {
		name   string
		suite  Suite
		key    crypto.Signer
		pad    Padding
		repeat int
	}{
		{"x25519, without padding", X25519, ed, Fixed(1), 1},
		{"x25519, padded as by default", X25519, ed, nil, 1},
		{"p256, from a p256 sender", P256, p256, Fixed(1), 1},
		{"mlkem768-x25519", MLKEM768X25519, ed, Fixed(1), 1},
		{"two chunks", X25519, ed, Fixed(1), 5500},
		{"a chunk of nothing but padding", X25519, ed, Fixed(stream.ChunkSize + 100), 1},
	} {
		all.Letters = append(all.Letters, writeVector(t, c.name, c.suite, c.key, hex.EncodeToString(seed[:]), c.pad, c.repeat))
	}
	all.Letters[4].Cut = 4 + len(all.Letters[4].Envelope) + 32 + stream.ChunkSize + tagSize
	all.Refused = makeRefusedVectors(t, &all.Letters[0])
	raw := mustGet[[]byte](t)(json.MarshalIndent(all, "", " "))
	if err := os.WriteFile("testdata/v2.json", append(raw, '\n'), 0o644); err != nil {
		t.Fatal(err)
	}
}

func writeVector(t *testing.T, name string, suite Suite, key crypto.Signer, seed string, pad Padding, repeat int) letterVector {
	t.Helper()
	private := sha256.Sum256([]byte("claviger test identity"))
	from, h := mustGet[*Sender](t)(NewSender(key)), NewHeading("orders/2").Next()
	h.Envelope = []byte("to the second floor")
	v := letterVector{
		Name: name, Suite: suite.String(), PrivateKey: hex.EncodeToString(private[:]), SenderKey: from.Key().String(), SenderSeed: seed,
		Info: string(info), Envelope: string(h.Envelope), Topic: h.Topic, Sequence: h.Sequence, ID: h.ID.String(), Previous: h.Previous.String(),
		Body: "two chairs, ", Repeat: repeat,
	}
	id := vectorIdentity(t, &v)
	v.PublicKey = hex.EncodeToString(id.Recipient().Bytes())
	var out bytes.Buffer
	w := mustGet[*LetterWriter](t)(from.Write(&out, id.Recipient(), info, h, pad))
	if _, err := w.Write([]byte(strings.Repeat(v.Body, repeat))); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	v.Letter = out.Bytes()
	_, _, keys, err := readAgreement(bytes.NewReader(out.Bytes()), letterVersion, id.key, letterInfo(info))
	if err != nil {
		t.Fatal(err)
	}
	v.PayloadKey, v.Binder, v.AnswerSecret = hex.EncodeToString(keys.payload), hex.EncodeToString(keys.binder), hex.EncodeToString(keys.answer)
	v.AnswerPrivateKey = hex.EncodeToString(mustGet[[]byte](t)(w.answers.key.Bytes()))
	l, _, err := openLetter(id, out.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	for n, body := range []string{"one is broken", ""} {
		answer := mustGet[[]byte](t)(l.ReturnAddress().sealPadded([]byte("back"), uint64(n+1), []byte(body), Fixed(1)))
		v.Answers = append(v.Answers, answerVector{"back", uint64(n + 1), body, answer})
	}
	return v
}

// makeRefusedVectors returns messages that a host has changed, and one with a forged signature.
func makeRefusedVectors(t *testing.T, short *letterVector) []refusedVector {
	t.Helper()
	good := short.Letter
	edit := func(i int) []byte { b := bytes.Clone(good); b[i] ^= 1; return b }
	front := 4 + len(short.Envelope) + 32
	id := vectorIdentity(t, short)
	from := mustGet[*Sender](t)(NewSender(ed25519.NewKeyFromSeed(decodeHex(t, short.SenderSeed))))
	forger := mustGet[*Sender](t)(NewSender(fixedSigner{from.key.Public(), make([]byte, signatureSize)}))
	forged, _ := letterOf(t, forger, id, NewHeading("t"), "forged")
	var all []refusedVector
	for _, c := range []struct {
		name, why string
		letter    []byte
	}{
		{"nothing", "format", nil}, {"another version", "format", edit(0)}, {"another suite", "format", append([]byte{3, 9}, good[2:]...)},
		{"another envelope", "open", edit(4)}, {"another key agreement", "open", edit(front - 1)}, {"a changed chunk", "open", edit(front)},
		{"a changed tag", "open", edit(len(good) - 1)}, {"something behind it", "open", append(bytes.Clone(good), 0)},
		{"a signature of nobody", "sender", forged},
	} {
		all = append(all, refusedVector{c.name, c.why, c.letter})
	}
	return all
}
