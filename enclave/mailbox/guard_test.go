package mailbox_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The host reads the log, and many errors and panics of Go's own packages quote their input. So a handler's failure must be logged without the
// message's body or sender.
func TestLogHasNoContents(t *testing.T) {
	t.Parallel()
	const contents = "(4711-my-secret"
	number := func(l *mailbox.Letter) error {
		_, err := strconv.Atoi(string(l.Body))
		return fmt.Errorf("reading the number of %v: %w", l.Sender, err)
	}
	for name, c := range map[string]struct {
		topic mailbox.Topic
		says  string // a text that the log must contain, to identify the failure
	}{
		"an error": {mailbox.Topic{Handle: func(_ context.Context, _ *mailbox.Tx, l *mailbox.Letter) error { return number(l) }}, "*strconv.NumError"},
		"a full store": {mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			return fmt.Errorf("keeping %s: %w", l.Body, tx.Put(l.Body, make([]byte, persist.MaxValue+1)))
		}}, persist.ErrTooLarge.Error()},
		"a panic": {mailbox.Topic{Handle: func(_ context.Context, _ *mailbox.Tx, l *mailbox.Letter) error {
			regexp.MustCompile(string(l.Body))
			return nil
		}}, "regexp.go:"},
		"a panic's error": {mailbox.Topic{Handle: func(_ context.Context, _ *mailbox.Tx, l *mailbox.Letter) error { panic(number(l)) }}, "guard_test.go:"},
		"a stream's error": {mailbox.Topic{Stream: func(_ context.Context, l *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			return mailbox.Outcome{}, readNumber(in)
		}}, "*strconv.NumError"},
		"a stream's panic": {mailbox.Topic{Stream: func(_ context.Context, l *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			panic(readNumber(in))
		}}, "guard_test.go:"},
		"a commit's panic": {mailbox.Topic{Stream: func(_ context.Context, l *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			err := readNumber(in)
			return mailbox.Outcome{Commit: func(*mailbox.Tx) error { panic(err) }}, nil
		}}, "guard_test.go:"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var log bytes.Buffer
			o := newTestApp(t, func(cfg *mailbox.Config) {
				cfg.Topics["pin"], cfg.Logger = c.topic, slog.New(slog.NewTextHandler(&log, nil))
			})
			ada := o.newSender()
			if reply := ada.deliverMessage(ada.nextHeading("pin"), contents); reply.Code != wire.Failed || strings.Contains(reply.Detail, "4711") {
				t.Errorf("ada is told %+v", reply)
			}
			if got := log.String(); strings.Contains(got, "4711") || strings.Contains(got, ada.Key().String()) || !strings.Contains(got, c.says) {
				t.Errorf("want a log with %s, and without the body or the sender; got: %s", c.says, got)
			}
			ada.mustSend("echo", "whoever writes next is served")
		})
	}
}

func readNumber(in io.Reader) error {
	raw, err := io.ReadAll(in)
	if err == nil {
		_, err = strconv.Atoi(string(raw))
	}
	return err
}

// If a response's reader panics, the host sees a truncated response, but not the panic's text.
func TestAnswerThatPanics(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(cfg *mailbox.Config) {
		cfg.Topics["file"] = mailbox.Topic{Stream: func(context.Context, *mailbox.Letter, io.Reader) (mailbox.Outcome, error) {
			return mailbox.Outcome{Answer: panicking{}}, nil
		}}
	})
	ada := o.newSender()
	letter, _ := ada.sealMessage(mail.NewHeading("file"), wire.LetterInfo, ada.encodeFront())
	if err := o.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); err == nil || strings.Contains(err.Error(), "4711") {
		t.Errorf("the transport gets %v", err)
	}
}

type panicking struct{}

func (panicking) Read([]byte) (int, error) { panic("4711") }
