package mailbox_test

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"crypto/hpke"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
)

// forgeWithOldKey forges a message from a recorded one, using only the receiver's old private key. It keeps the key agreement and the sender's
// signature, and replaces the heading, the answer key and the body.
func forgeWithOldKey(t *testing.T, old secret.Key, recorded []byte, info string, h mail.Heading, body []byte) ([]byte, *mail.Answers) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	kem, suite, front := hpke.DHKEM(ecdh.X25519()), []byte{byte(mail.X25519)}, recorded[:4+32] // without an envelope
	private, err := kem.NewPrivateKey(old.Reveal())
	check(err)
	agreed, err := hpke.NewRecipient(front[4:], private, hpke.HKDFSHA256(), hpke.ExportOnly(), framing.Fields("claviger/mail/letter/v2", suite, []byte(info), nil))
	check(err)
	payload, err := agreed.Export("claviger/mail/payload/v2", 32)
	check(err)
	answerSecret, err := agreed.Export("claviger/mail/answer-secret/v2", 32)
	check(err)
	box, err := stream.NewBox(payload)
	check(err)
	head, err := framing.ReadFields(stream.NewReader(bytes.NewReader(recorded[len(front):]), box, true, func(err error) error { return err }),
		"claviger/mail/head/v2", 16, 16, 8, 255, 65, 64, 32)
	check(err)

	answerKey, err := kem.GenerateKey()
	check(err)
	out := bytes.NewBuffer(bytes.Clone(front))
	box, err = stream.NewBox(payload)
	check(err)
	w := stream.NewPaddedWriter(out, box, mail.PowersOfTwo{}.Size)
	_, err = w.Write(append(framing.Fields("claviger/mail/head/v2", h.ID[:], h.Previous[:], binary.BigEndian.AppendUint64(nil, h.Sequence), []byte(h.Topic),
		head[4], head[5], answerKey.PublicKey().Bytes()), body...))
	check(err)
	check(w.Close())
	raw, err := answerKey.Bytes()
	check(err)
	answers, err := mail.ParseAnswers(framing.Fields("claviger/mail/answers/v2", suite, raw, answerSecret, binary.BigEndian.AppendUint64(nil, 1)))
	check(err)
	return out.Bytes(), answers
}

// A revoked build has an old key of the app, and a recorded message. Once the sender has used the new key, that build cannot write or poll in
// the sender's name.
func TestAnOldKeyOfTheAppForgesNoSender(t *testing.T) {
	t.Parallel()
	oldKey := randomKey(t)
	old, err := mail.NewIdentity(oldKey)
	if err != nil {
		t.Fatal(err)
	}
	live := []*mail.Identity{old}
	var paid []string
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Identity, c.Versions = nil, func(context.Context, bool) ([]*mail.Identity, error) { return live, nil }
		c.Topics["pay"] = mailbox.Topic{Handle: func(_ context.Context, _ *mailbox.Tx, l *mailbox.Letter) error {
			paid = append(paid, l.Sender.String()[:8]+": "+string(l.Body))
			return nil
		}}
	})
	o.id = old

	// Ada writes once and polls once. The host keeps both messages.
	ada := o.newSender()
	emptyPoll, err := wire.Marshal(&wire.Poll{})
	if err != nil {
		t.Fatal(err)
	}
	letter, _ := ada.sealMessage(mail.NewHeading("later"), wire.LetterInfo, ada.encodeFront()+"hello")
	poll, _ := ada.sealMessage(mail.NewHeading(wire.PollTopic), wire.PollInfo, string(emptyPoll))
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); err != nil {
		t.Fatal(err)
	}

	// A build is revoked, and the keys are rotated. Ada uses the new key.
	newest := newTestApp(t, nil).id
	live, o.id = []*mail.Identity{newest, old}, newest
	ada.sendPoll(wire.Poll{})
	if err := o.postTo(ada, "written after the rotation"); err != nil {
		t.Fatal(err)
	}

	var out bytes.Buffer
	again, answers := forgeWithOldKey(t, oldKey, poll, wire.PollInfo, mail.NewHeading(wire.PollTopic), emptyPoll)
	if o.Poll(t.Context(), bytes.NewReader(again), &out) == nil {
		if got := joinBodies(ada.openReply(answers, out.Bytes()).Posts); got != "" {
			t.Errorf("the holder of the old key reads Ada's posts: %q", got)
		}
	}
	again, _ = forgeWithOldKey(t, oldKey, letter, wire.LetterInfo, mail.NewHeading("pay"), []byte(ada.encodeFront()+"100 to Mallory"))
	_ = o.Deliver(t.Context(), bytes.NewReader(again), io.Discard)
	if len(paid) > 0 {
		t.Errorf("Ada (%.8s) never wrote on this topic, and the app acted on %q", ada.Key(), paid)
	}
}

// newRotatedApp returns an app with two live versions of its key. Its senders use the older one.
func newRotatedApp(t *testing.T) (o *testApp, newest *mail.Identity) {
	newest = newTestApp(t, nil).id
	return newTestApp(t, func(c *mailbox.Config) {
		live := []*mail.Identity{newest, c.Identity}
		c.Identity, c.Versions = nil, func(context.Context, bool) ([]*mail.Identity, error) { return live, nil }
		c.Topics["refused"] = mailbox.Topic{Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { return &mailbox.Refusal{Text: "no"} }}
	}), newest
}

// The host withholds a sender's message to the old key, so the app first hears of that sender under the new key.
// The withheld message must then be rejected, even if the handler has refused the newer one.
func TestFirstMessageExcludesOlderKeys(t *testing.T) {
	t.Parallel()
	for _, topic := range []string{"echo", "refused"} {
		o, newest := newRotatedApp(t)
		ada := o.newSender()
		withheld, _ := ada.sealMessage(mail.NewHeading("later"), wire.LetterInfo, ada.encodeFront()+"forged")
		o.id = newest
		ada.deliverMessage(mail.NewHeading(topic), "hello")
		if err := o.Deliver(t.Context(), bytes.NewReader(withheld), io.Discard); !errors.Is(err, mail.ErrOpen) {
			t.Errorf("a message to the old key, after one on the topic %q: %v", topic, err)
		}
	}
}

// The host begins a poll and a message under the old key, and keeps both open until the sender has used the new key.
// Both must then be rejected.
func TestPendingMessagesToAnOlderKeyAreRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o, newest := newRotatedApp(t)
		ada := o.newSender()
		ada.mustSend("later", "hello")
		waiting, err := wire.Marshal(&wire.Poll{Wait: 50})
		if err != nil {
			t.Fatal(err)
		}
		poll, _ := ada.sealMessage(mail.NewHeading(wire.PollTopic), wire.PollInfo, string(waiting))
		letter, _ := ada.sealMessage(ada.nextHeading("later"), wire.LetterInfo, ada.encodeFront()+strings.Repeat("x", 200<<10))
		held, release := io.Pipe()
		slow := io.MultiReader(bytes.NewReader(letter[:len(letter)-1]), held, bytes.NewReader(letter[len(letter)-1:]))
		polled, delivered := make(chan error, 1), make(chan error, 1)
		go func() { polled <- o.Poll(t.Context(), bytes.NewReader(poll), io.Discard) }()
		go func() { delivered <- o.Deliver(t.Context(), slow, io.Discard) }()
		synctest.Wait()

		o.id = newest
		ada.deliverMessage(mail.NewHeading("echo"), "a secret")
		release.Close()
		if err := <-polled; !errors.Is(err, mail.ErrOpen) {
			t.Errorf("the poll: %v", err)
		}
		if err := <-delivered; !errors.Is(err, mail.ErrOpen) {
			t.Fatalf("the message: %v", err)
		}
		ada.mustSend("later", "the refused letter has not used up this sequence number")
	})
}
