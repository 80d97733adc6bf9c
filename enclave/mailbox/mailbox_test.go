package mailbox_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// testApp is an app with a mailbox, on files that a test can roll back.
type testApp struct {
	*mailbox.Box
	t     testing.TB
	key   secret.Key
	id    *mail.Identity
	files *persisttest.Files
	store *persist.Map
	cfg   mailbox.Config
	now   time.Time
}

func randomKey(t testing.TB) secret.Key {
	t.Helper()
	k, err := secret.Random(32)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// echoBody answers each message with its contents.
func echoBody(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
	return tx.Answer(l, l.Body)
}

// newTestApp starts an app with two topics. "echo" answers at once. "later" has no handler, so its messages wait for Next.
func newTestApp(t testing.TB, change func(*mailbox.Config)) *testApp {
	t.Helper()
	id, err := mail.NewIdentity(randomKey(t))
	if err != nil {
		t.Fatal(err)
	}
	o := &testApp{t: t, key: randomKey(t), id: id, files: persisttest.NewFiles(), now: time.Unix(1_800_000_000, 0)}
	o.cfg = mailbox.Config{
		Identity: id, Topics: map[string]mailbox.Topic{"echo": {Handle: echoBody}, "later": {}}, Clock: func() time.Time { return o.now },
	}
	if change != nil {
		change(&o.cfg)
	}
	if o.store, err = persist.Create(t.Context(), o.storeOptions()); err != nil {
		t.Fatal(err)
	}
	o.openBox()
	return o
}

func (o *testApp) storeOptions() persist.Options {
	return persist.Options{Files: o.files, Name: "app", Key: o.key, NoFreshnessUnsafe: true}
}

func (o *testApp) openBox() {
	o.t.Helper()
	o.cfg.Store = o.store
	var err error
	if o.Box, err = mailbox.New(o.cfg); err != nil {
		o.t.Fatal(err)
	}
	o.t.Cleanup(o.Box.Close)
}

// restartOn starts the app again, on these files.
func (o *testApp) restartOn(files *persisttest.Files) {
	o.t.Helper()
	o.Box.Close()
	if err := o.store.Close(); err != nil {
		o.t.Fatal(err)
	}
	var err error
	o.files = files
	if o.store, err = persist.Open(o.t.Context(), o.storeOptions()); err != nil {
		o.t.Fatal(err)
	}
	o.openBox()
}

// testSender speaks the mailbox protocol directly, as a client would.
type testSender struct {
	*mail.Sender
	o    *testApp
	last mail.Heading
	had  wire.Front
}

// encodeFront returns the encoded wire.Front that precedes a message's body.
func (p *testSender) encodeFront() string {
	var out bytes.Buffer
	p.had.At = p.o.now.Unix()
	if err := wire.Write(&out, &p.had); err != nil {
		panic(err) // it is in memory
	}
	return out.String()
}

func (o *testApp) newSender() *testSender {
	o.t.Helper()
	s, err := mail.NewRandomSender()
	if err != nil {
		o.t.Fatal(err)
	}
	return &testSender{Sender: s, o: o}
}

// nextHeading returns the heading that follows the sender's last message, or a first heading if the topic differs.
func (p *testSender) nextHeading(topic string) mail.Heading {
	if p.last.Topic != topic {
		return mail.NewHeading(topic)
	}
	return p.last.Next()
}

func (p *testSender) sealMessage(h mail.Heading, info, body string) ([]byte, *mail.Answers) {
	p.o.t.Helper()
	letter, answers, err := p.Seal(p.o.id.Recipient(), []byte(info), h, []byte(body))
	if err != nil {
		p.o.t.Fatal(err)
	}
	return letter, answers
}

func (p *testSender) openReply(answers *mail.Answers, raw []byte) *wire.Reply {
	p.o.t.Helper()
	a, err := answers.Open(bytes.NewReader(raw))
	if err != nil {
		p.o.t.Fatal(err)
	}
	reply, err := wire.ReadReply(a)
	if err != nil {
		p.o.t.Fatal(err)
	}
	return reply
}

func (p *testSender) deliverMessage(h mail.Heading, body string) *wire.Reply {
	p.o.t.Helper()
	letter, answers := p.sealMessage(h, wire.LetterInfo, p.encodeFront()+body)
	var out bytes.Buffer
	if err := p.o.Deliver(p.o.t.Context(), bytes.NewReader(letter), &out); err != nil {
		p.o.t.Fatal(err)
	}
	return p.openReply(answers, out.Bytes())
}

// mustSend delivers the sender's next message, and fails the test unless it is accepted.
func (p *testSender) mustSend(topic, body string) *wire.Reply {
	p.o.t.Helper()
	h := p.nextHeading(topic)
	reply := p.deliverMessage(h, body)
	if reply.Code != wire.OK || reply.Last != h.Sequence || reply.LastID != wire.ID(h.ID) {
		p.o.t.Fatalf("message %d on %s: %+v", h.Sequence, topic, reply)
	}
	p.last = h
	return reply
}

func (p *testSender) sendPoll(q wire.Poll) *wire.Reply {
	p.o.t.Helper()
	raw, err := wire.Marshal(&q)
	if err != nil {
		p.o.t.Fatal(err)
	}
	letter, answers := p.sealMessage(mail.NewHeading(wire.PollTopic), wire.PollInfo, string(raw))
	var out bytes.Buffer
	if err := p.o.Poll(p.o.t.Context(), bytes.NewReader(letter), &out); err != nil {
		p.o.t.Fatal(err)
	}
	return p.openReply(answers, out.Bytes())
}

func joinBodies(posts []wire.Post) string {
	var all []string
	for _, p := range posts {
		all = append(all, string(p.Body))
	}
	return strings.Join(all, " ")
}

// A handler's response commits together with its message. If the handler refuses or fails, its changes are undone, and the message is recorded
// as void, so that the host cannot deliver it again.
func TestHandlersAnswerInTheirTransaction(t *testing.T) {
	t.Parallel()
	refuse, fail := &mailbox.Refusal{Text: "we sell no chairs"}, errors.New("secret detail")
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Topics["moody"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			if err := tx.Put([]byte("last"), l.Body); err != nil {
				return err
			}
			return map[string]error{"refuse": refuse, "fail": fail, "borrow": mail.ErrDuplicate, "open": mail.ErrOpen}[string(l.Body)]
		}}
	})
	ada := o.newSender()
	if reply := ada.mustSend("echo", "one"); joinBodies(reply.Posts) != "one" || reply.Posts[0].Answers != wire.ID(ada.last.ID) {
		t.Errorf("echo reply = %+v, want the response \"one\" to that message", reply)
	}
	ada.mustSend("moody", "good")
	// A handler may return an error of package mail, such as ErrDuplicate. The sender must not take that for an acceptance.
	for body, want := range map[string]wire.Code{"refuse": wire.Refused, "fail": wire.Failed, "borrow": wire.Failed, "open": wire.Failed} {
		ada.last = ada.last.Next()
		reply := ada.deliverMessage(ada.last, body)
		switch {
		case reply.Code != want:
			t.Errorf("%s: code = %q, want %q", body, reply.Code, want)
		case reply.LastID != wire.ID(ada.last.ID) || !reply.LastVoid:
			t.Errorf("%s: reply = %+v, want the message recorded as void", body, reply)
		case strings.Contains(reply.Detail, "secret"):
			t.Errorf("%s: the reply reveals the handler's error: %q", body, reply.Detail)
		case want == wire.Refused && reply.Detail != refuse.Text:
			t.Errorf("%s: detail = %q, want %q", body, reply.Detail, refuse.Text)
		}
		// The host delivers it again when the app would take it.
		if reply := ada.deliverMessage(ada.last, "good"); reply.Code != wire.Void {
			t.Errorf("%s, delivered again: %+v", body, reply)
		}
	}
	if err := o.store.View(t.Context(), func(tx *persist.Tx) error {
		if v, _, err := tx.Get([]byte("last")); err != nil || string(v) != "good" {
			t.Errorf("a refused message has changed something: %q, %v", v, err)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	ada.mustSend("moody", "better")
}

// The mailbox detects genuine messages that the host reorders, replays or drops.
func TestHostCannotReplayOrReorderMessages(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Topics["other"] = mailbox.Topic{}
	})
	ada, bob := o.newSender(), o.newSender()
	first := ada.nextHeading("echo")
	second := first.Next()
	third := second.Next()
	twin := first.Next()
	for _, step := range []struct {
		name string
		from *testSender
		h    mail.Heading
		want wire.Code
	}{
		{"held back: the second comes first", ada, second, wire.Gap},
		{"the first", ada, first, wire.OK},
		{"replayed", ada, first, wire.Duplicate},
		{"dropped: the third without the second", ada, third, wire.Gap},
		{"the second", ada, second, wire.OK},
		{"an old one again", ada, first, wire.Duplicate},
		{"another second one", ada, twin, wire.Forked},
		{"a third one that does not follow", ada, twin.Next(), wire.Forked},
		{"the third", ada, third, wire.OK},
		{"from somebody else", bob, third.Next(), wire.Gap},
		{"on another topic", ada, mail.Heading{Topic: "other", Sequence: 4, ID: mail.LetterID{1}, Previous: third.ID}, wire.Gap},
		{"on no topic", ada, mail.NewHeading("nothing"), wire.NoTopic},
	} {
		if reply := step.from.deliverMessage(step.h, "x"); reply.Code != step.want {
			t.Errorf("%s: %+v, want %q", step.name, reply, step.want)
		}
	}
	// A poll cannot be delivered as a message, nor a message as a poll.
	letter, _ := ada.sealMessage(mail.NewHeading("echo"), wire.PollInfo, "x")
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mail.ErrOpen) {
		t.Errorf("a poll as a message: %v", err)
	}
	letter, answers := ada.sealMessage(mail.NewHeading("later"), wire.LetterInfo, "no message in front")
	var out bytes.Buffer
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), &out); err != nil {
		t.Error(err)
	} else if reply := ada.openReply(answers, out.Bytes()); reply.Code != wire.Refused {
		t.Errorf("contents of something else: %+v", reply)
	}
	letter, _ = ada.sealMessage(mail.NewHeading("echo"), wire.LetterInfo, "x")
	if err := o.Poll(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mail.ErrOpen) {
		t.Errorf("a message as a poll: %v", err)
	}
	if err := o.Deliver(t.Context(), bytes.NewReader(letter[:len(letter)-7]), io.Discard); !errors.Is(err, mail.ErrOpen) {
		t.Errorf("half a message: %v", err)
	}
}

// Next returns the oldest waiting message, but only one of each sender at a time. Unacknowledged messages and unfetched responses survive a
// restart.
func TestLettersWaitAndSurviveRestarts(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada, bob := o.newSender(), o.newSender()
	long := strings.Repeat("long ", 250_000)
	ada.mustSend("later", long)
	ada.mustSend("later", "2")
	bob.mustSend("later", "b")
	l := o.claimNext()
	if string(l.Body) != long || l.Sender != ada.Key() || l.Topic != "later" || !l.Received.Equal(o.now) {
		t.Fatalf("the oldest message: %d bytes from %v", len(l.Body), l.Sender)
	}
	other := o.claimNext()
	if string(other.Body) != "b" {
		t.Fatalf("ada's second message was handed out beside her first: %q", other.Body)
	}
	fail := errors.New("no")
	if err := l.Acknowledge(t.Context(), func(*mailbox.Tx) error { return fail }); !errors.Is(err, fail) {
		t.Fatalf("Acknowledge = %v, want the error of its callback", err)
	}
	if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("done")) }); err != nil {
		t.Fatal(err)
	}
	if err := l.Acknowledge(t.Context(), nil); !errors.Is(err, mailbox.ErrDone) {
		t.Errorf("acknowledged twice: %v", err)
	}
	if l = o.claimNext(); string(l.Body) != "2" {
		t.Fatalf("the next message has the body %q, want \"2\"", l.Body)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := o.Next(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("nothing is left: %v", err)
	}
	other.GiveBack()
	if other = o.claimNext(); string(other.Body) != "b" {
		t.Errorf("given back: %q", other.Body)
	}
	o.restartOn(o.files.Clone())
	if a, b := o.claimNext(), o.claimNext(); string(a.Body) != "2" || string(b.Body) != "b" {
		t.Errorf("after a restart: %q, %q", a.Body, b.Body)
	}
	if reply := ada.sendPoll(wire.Poll{}); joinBodies(reply.Posts) != "done" {
		t.Errorf("a post after a restart: %+v", reply)
	}
}

func (o *testApp) claimNext() *mailbox.Letter {
	o.t.Helper()
	l, err := o.Next(o.t.Context())
	if err != nil {
		o.t.Fatal(err)
	}
	return l
}

// A rollback of the store is detected by each sender that has written or read anything since.
func TestSendersDetectAStoreRollback(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada := o.newSender()
	ada.mustSend("echo", "1")
	old := o.files.Clone()
	second := ada.last.Next()
	letter, _ := ada.sealMessage(second, wire.LetterInfo, ada.encodeFront()+"2")
	deliver := func() {
		if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); err != nil {
			t.Fatal(err)
		}
	}
	deliver()
	posts := ada.sendPoll(wire.Poll{}).Posts
	if joinBodies(posts) != "1 2" {
		t.Fatalf("responses = %+v, want the bodies 1 and 2", posts)
	}
	o.restartOn(old)
	if reply := ada.deliverMessage(second.Next(), "3"); reply.Code != wire.Gap || reply.Last != 1 {
		t.Errorf("the next message: %+v", reply)
	}
	if reply := ada.sendPoll(wire.Poll{After: 2, AfterID: posts[1].ID}); reply.Code != wire.Forked {
		t.Errorf("the next poll: %+v", reply)
	}
	// The host replays the message to hide the rollback, but the new response has another ID.
	deliver()
	if reply := ada.sendPoll(wire.Poll{After: 2, AfterID: posts[1].ID}); reply.Code != wire.Forked {
		t.Errorf("after a replay: %+v", reply)
	}
	if reply := ada.sendPoll(wire.Poll{After: 1, AfterID: posts[0].ID}); reply.Code != wire.OK || joinBodies(reply.Posts) != "2" {
		t.Errorf("a poll from before the lost response = %+v, want OK and the response 2", reply)
	}
}

// After two rotations, the mailbox accepts messages to both its first and its newest key, in one sequence.
func TestKeysAreRotated(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada, long := o.newSender(), strings.Repeat("long ", 100_000)
	ada.mustSend("later", "1")
	before := o.id
	for range 2 {
		id, err := mail.NewIdentity(randomKey(t))
		if err != nil {
			t.Fatal(err)
		}
		o.cfg.Others, o.cfg.Identity = append([]*mail.Identity{o.cfg.Identity}, o.cfg.Others...), id
	}
	o.restartOn(o.files.Clone())
	ada.mustSend("later", long)
	ada.sendPoll(wire.Poll{})
	if o.id = o.cfg.Identity; o.id == before {
		t.Fatal("the key is the same")
	}
	ada.mustSend("later", "3")
	for _, want := range []string{"1", long, "3"} {
		l := o.claimNext()
		if string(l.Body) != want {
			t.Errorf("%d bytes, want %d", len(l.Body), len(want))
		}
		if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
	}
	otherAppSender := newTestApp(t, nil).newSender()
	letter, _ := otherAppSender.sealMessage(mail.NewHeading("echo"), wire.LetterInfo, "x")
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mail.ErrOpen) {
		t.Errorf("a message to none of the keys: %v", err)
	}
}

// A sender can cancel a message that has not arrived, and a late delivery is then refused. An accepted message cannot be cancelled.
func TestCancelledMessageIsRefused(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada := o.newSender()
	ada.mustSend("echo", "1")
	lost := ada.last.Next()
	place := wire.Letter{Sequence: lost.Sequence, ID: wire.ID(lost.ID), Previous: wire.ID(lost.Previous)}
	for range 2 {
		if reply := ada.sendPoll(wire.Poll{Topic: "echo", GiveUp: &place}); reply.Last != 2 || reply.LastID != place.ID || !reply.LastVoid {
			t.Errorf("given up: %+v", reply)
		}
	}
	if reply := ada.deliverMessage(lost, "late"); reply.Code != wire.Void {
		t.Errorf("it comes all the same: %+v", reply)
	}
	ada.last = lost
	ada.mustSend("echo", "3")
	taken := wire.Letter{Sequence: 3, ID: wire.ID(ada.last.ID), Previous: wire.ID(lost.ID)}
	if reply := ada.sendPoll(wire.Poll{Topic: "echo", GiveUp: &taken}); reply.Last != 3 || reply.LastVoid {
		t.Errorf("given up after it was taken: %+v", reply)
	}
}

// After the mailbox has forgotten a sender, the host cannot replay that sender's messages, however it sets the clock.
func TestReplayOfAForgottenSenderIsRefused(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(c *mailbox.Config) { c.Limits.Remembered = 1 })
	ada := o.newSender()
	first := ada.nextHeading("later")
	letter, answers := ada.sealMessage(first, wire.LetterInfo, ada.encodeFront()+"once")
	deliver := func() wire.Code {
		var out bytes.Buffer
		if err := o.Deliver(t.Context(), bytes.NewReader(letter), &out); err != nil {
			t.Fatal(err)
		}
		a, err := answers.Open(&out)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := wire.ReadReply(a)
		if err != nil {
			t.Fatal(err)
		}
		return reply.Code
	}
	state, err := answers.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	again := func() wire.Code {
		if answers, err = mail.ParseAnswers(state); err != nil {
			t.Fatal(err)
		}
		return deliver()
	}
	if code := again(); code != wire.OK {
		t.Fatalf("the first delivery = %q, want OK", code)
	}
	if code := again(); code != wire.Duplicate {
		t.Fatalf("the second delivery = %q, want Duplicate", code)
	}
	born := o.now
	// Nine days later Ada counts as idle, and Bob's message evicts her.
	o.now = born.AddDate(0, 0, 9)
	bob := o.newSender()
	bob.mustSend("later", "bob")
	for _, day := range []int{9, 0, -9, 400} {
		o.now = born.AddDate(0, 0, day)
		if code := again(); code == wire.OK || code == wire.Duplicate {
			t.Errorf("day %d: the forgotten message: %q", day, code)
		}
	}
	o.now = born.AddDate(0, 0, 9)
	if reply := o.newSender().deliverMessage(mail.NewHeading("later"), "x"); reply.Code != wire.Full {
		t.Errorf("a new sender while no other is idle gets %+v, want Full", reply)
	}
	for _, want := range []string{"once", "bob"} {
		if l := o.claimNext(); string(l.Body) != want {
			t.Errorf("%q, want %q", l.Body, want)
		} else if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSendersAndLimits(t *testing.T) {
	t.Parallel()
	var ada *testSender
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Senders = func(k mail.SenderKey) bool { return ada == nil || k == ada.Key() }
		c.Limits = mailbox.Limits{Letter: 100, Waiting: 2, Remembered: 3}
	})
	friend := o.newSender()
	ada = o.newSender()
	if reply := friend.deliverMessage(friend.nextHeading("echo"), "x"); reply.Code != wire.NoSender {
		t.Errorf("a sender that is not allowed gets %+v, want NoSender", reply)
	}
	ada.mustSend("later", "1")
	ada.mustSend("later", "2")
	for body, want := range map[string]wire.Code{"3": wire.Full, strings.Repeat("x", 101): wire.TooLarge} {
		ada.last = ada.last.Next()
		if reply := ada.deliverMessage(ada.last, body); reply.Code != want {
			t.Errorf("a message of %d bytes: %+v", len(body), reply)
		}
	}
	ada.mustSend("echo", "x")
	crowded := newTestApp(t, func(c *mailbox.Config) { c.Limits.Arriving = 10_000 })
	newcomer := crowded.newSender()
	letter, _ := newcomer.sealMessage(mail.NewHeading("echo"), wire.LetterInfo, newcomer.encodeFront()+strings.Repeat("x", 20_000))
	if err := crowded.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrBusy) {
		t.Errorf("no memory for a message: %v", err)
	}
	ada = nil // from now on, all senders are allowed
	if reply := friend.deliverMessage(friend.nextHeading("echo"), "x"); reply.Code != wire.Full {
		t.Errorf("a third thread: %+v", reply)
	}
	if _, err := mailbox.New(mailbox.Config{}); !errors.Is(err, mailbox.ErrConfig) {
		t.Errorf("the zero Config: %v", err)
	}
	o.Close()
	if err := o.Deliver(t.Context(), nil, nil); !errors.Is(err, mailbox.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
	if _, err := o.Next(t.Context()); !errors.Is(err, mailbox.ErrClosed) {
		t.Errorf("Next after Close: %v", err)
	}
}
