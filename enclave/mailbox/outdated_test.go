package mailbox_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/clonetest"
)

// clonedApp stores the body of each message on the topic "set", and posts it to one reader. The handler of "leak" has an external effect.
type clonedApp struct {
	*testApp
	reader *testSender
	leaked sync.Map // the stored value, by the id of the message
}

func startClonedApp(t *testing.T, machine *clonetest.Machine, id *mail.Identity, reader *mail.Sender) *clonedApp {
	store, err := machine.OpenMap(t.Context(), "app")
	if err != nil {
		t.Fatal(err)
	}
	a := &clonedApp{testApp: &testApp{t: t, id: id, store: store, now: time.Now()}}
	a.reader = &testSender{Sender: reader, o: a.testApp}
	set := func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
		if err := tx.Put([]byte("value"), l.Body); err != nil {
			return err
		}
		return tx.Post(reader.Key(), "value", l.Body)
	}
	leak := func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
		value, _, err := tx.Get([]byte("value"))
		a.leaked.Store(l.ID, string(value))
		return err
	}
	a.cfg = mailbox.Config{Identity: id, Topics: map[string]mailbox.Topic{"set": {Handle: set, Grouped: true}, "leak": {Handle: leak}}}
	a.openBox()
	return a
}

// exchange returns an error unless the reply has the code wire.OK.
func (p *testSender) exchange(
	serve func(context.Context, io.Reader, io.Writer) error, h mail.Heading, info, body string,
) (*wire.Reply, error) {
	letter, answers := p.sealMessage(h, info, body)
	var out bytes.Buffer
	if err := serve(p.o.t.Context(), bytes.NewReader(letter), &out); err != nil {
		return nil, err
	}
	reply := p.openReply(answers, out.Bytes())
	if reply.Code != wire.OK {
		return nil, fmt.Errorf("refused with %v: %s", reply.Code, reply.Detail)
	}
	return reply, nil
}

func (a *clonedApp) send(h mail.Heading, body string) error {
	sender := a.newSender()
	_, err := sender.exchange(a.Deliver, h, wire.LetterInfo, sender.encodeFront()+body)
	return err
}

func (a *clonedApp) readByHandler() (string, error) {
	h := mail.NewHeading("leak")
	err := a.send(h, "")
	if value, ran := a.leaked.Load(h.ID); ran {
		return value.(string), nil
	}
	return "", err
}

func (a *clonedApp) readByPoll() (string, error) {
	poll, err := wire.Marshal(&wire.Poll{})
	if err != nil {
		return "", err
	}
	reader := *a.reader
	reply, err := reader.exchange(a.Poll, mail.NewHeading(wire.PollTopic), wire.PollInfo, string(poll))
	if err != nil {
		return "", err
	}
	return string(reply.Posts[len(reply.Posts)-1].Body), nil
}

func TestNoAnswerFromAnOutdatedCopy(t *testing.T) {
	t.Parallel()
	keys := newTestApp(t, nil)
	reader := keys.newSender().Sender
	for name, read := range map[string]func(*clonedApp) (string, error){"handler": (*clonedApp).readByHandler, "poll": (*clonedApp).readByPoll} {
		start := func(t *testing.T, machine *clonetest.Machine) clonetest.Process {
			a := startClonedApp(t, machine, keys.id, reader)
			return clonetest.Process{
				Write: func(value string) error { return a.send(mail.NewHeading("set"), value) },
				Read:  func() (string, error) { return read(a) },
				Stop:  func() { a.Box.Close(); a.store.Close() },
			}
		}
		t.Run(name+" on files", func(t *testing.T) { clonetest.Run(t, start) })
		t.Run(name+" in a database", func(t *testing.T) { clonetest.RunOnTable(t, start) })
	}
}

// An outdated copy does not know the sender's last message. It must not tell the sender that this message is missing.
func TestOutdatedCopyRefusesNoMessage(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(c *mailbox.Config) { c.Topics["set"] = mailbox.Topic{} })
	options := o.storeOptions()
	options.Files, options.Register, options.NoFreshnessUnsafe = persisttest.NewFiles(), new(persisttest.Register), false
	open := func() *mailbox.Box {
		var err error
		if o.store, err = persist.OpenOrCreate(t.Context(), options); err != nil {
			t.Fatal(err)
		}
		o.openBox()
		return o.Box
	}
	outdated := open()
	options.Files = options.Files.(*persisttest.Files).Clone()
	open()
	ada := o.newSender()
	ada.mustSend("set", "first")

	_, err := ada.exchange(outdated.Deliver, ada.nextHeading("set"), wire.LetterInfo, ada.encodeFront()+"second")
	if !errors.Is(err, mailbox.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}
