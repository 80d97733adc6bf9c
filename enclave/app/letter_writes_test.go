package app_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// If a handler fails after it has changed files or another map outside its transaction, those changes remain, so the sender
// must not be told that nothing happened. The files that a successful handler wrote survive a crash.
func TestChangesOutsideTheLetterTransactionPersist(t *testing.T) {
	t.Parallel()
	var disk *files.FS
	var other *persist.Map
	failed := errors.New("failed")
	handle := func(change func(body []byte) error, err error) app.Topic {
		return app.Topic{Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
			return errors.Join(change(l.Body), err, tx.Answer(l, nil))
		}}
	}
	file := func(body []byte) error { return disk.WriteFile("f", body, 0o600) }
	entry := func(body []byte) error {
		return other.Update(context.Background(), func(tx *persist.Tx) error { return tx.Put([]byte("k"), body) })
	}
	cfg := app.Config{
		Name: "beside",
		Start: func(ctx context.Context, a *app.App) (err error) {
			disk, err = a.Files(ctx, "files")
			if err == nil {
				other, err = a.Map(ctx, "other")
			}
			return err
		},
		Topics: map[string]app.Topic{
			"file": handle(file, failed), "entry": handle(entry, failed), "nothing": handle(func([]byte) error { return nil }, failed),
			"write": handle(file, nil),
		},
	}
	m := apptest.New(t).Machine("m")
	c := m.Start(cfg).Client()
	for _, topic := range []string{"file", "entry"} {
		_, err := c.Call(t.Context(), topic, []byte("1"))
		if !errors.Is(err, client.ErrUnknown) || strings.Contains(err.Error(), "nothing happened") {
			t.Errorf("call to %s = %v, want ErrUnknown without the claim that nothing happened", topic, err)
		}
		if taken, err := c.Taken(t.Context(), topic); taken || err != nil {
			t.Errorf("%s: taken %t, %v", topic, taken, err)
		}
	}
	if _, err := c.Call(t.Context(), "nothing", nil); !strings.Contains(err.Error(), "nothing happened") {
		t.Errorf("a message that changed nothing: %v", err)
	}
	if _, err := c.Call(t.Context(), "write", []byte("2")); err != nil {
		t.Fatal(err)
	}
	var raw []byte
	crashed := cfg // it starts from the disk as it is now, while the other one has not closed its files
	crashed.Topics = nil
	crashed.Start = func(ctx context.Context, a *app.App) error {
		disk, err := a.Files(ctx, "files")
		if err == nil {
			raw, err = disk.ReadFile("f")
		}
		return err
	}
	m.Clone("after").Start(crashed)
	if string(raw) != "2" {
		t.Errorf("after a crash the file holds %q", raw)
	}
}

// File changes inside a handler's transaction commit or roll back with it, even if a crash follows immediately.
func TestFilesCommitAtomicallyWithTheLetter(t *testing.T) {
	t.Parallel()
	disks := map[string]*files.FS{"": nil, "files": nil}
	write := func(tx *app.Tx, body []byte) error {
		for _, disk := range disks {
			in, err := disk.In(tx)
			if err != nil {
				return err
			}
			if err := in.WriteFile("f", body, 0o600); err != nil {
				return err
			}
		}
		return tx.Put([]byte("k"), body)
	}
	failed := errors.New("failed")
	cfg := app.Config{
		Name: "with-files", NoFreshnessUnsafe: true, // so that a copy of the disk starts although the app goes on
		Start: func(ctx context.Context, a *app.App) (err error) {
			for name := range disks {
				if disks[name], err = a.Files(ctx, name); err != nil {
					return err
				}
			}
			return nil
		},
		Topics: map[string]app.Topic{
			"write": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
				return errors.Join(write(tx, l.Body), tx.Answer(l, nil))
			}},
			"fail": {Handle: func(_ context.Context, tx *app.Tx, l *app.Letter) error {
				return errors.Join(write(tx, l.Body), failed)
			}},
			"stream": {Stream: func(_ context.Context, _ *app.Letter, in io.Reader) (mailbox.Outcome, error) {
				body, err := io.ReadAll(in)
				return mailbox.Outcome{Commit: func(tx *app.Tx) error { return write(tx, body) }, Answer: strings.NewReader("ok")}, err
			}},
		},
	}
	m := apptest.New(t).Machine("m")
	c := m.Start(cfg).Client()
	holds := func(want string) {
		t.Helper()
		for name, disk := range disks {
			if raw, err := disk.ReadFile("f"); string(raw) != want {
				t.Errorf("the file in %q holds %q, want %q: %v", name, raw, want, err)
			}
		}
	}
	fails := func() {
		t.Helper()
		if _, err := c.Call(t.Context(), "fail", []byte("never")); err == nil || !strings.Contains(err.Error(), "nothing happened") {
			t.Errorf("a message whose files were undone: %v", err)
		}
	}
	fails()
	for _, body := range []string{"1", "2"} {
		if _, err := c.Call(t.Context(), "write", []byte(body)); err != nil {
			t.Fatal(err)
		}
		fails()
		holds(body)
	}
	answer, err := c.Stream(t.Context(), "stream", strings.NewReader("3"))
	if err != nil {
		t.Fatal(err)
	}
	answer.Close()
	holds("3")

	after := cfg
	after.Topics = nil
	m.Clone("after").Start(after)
	holds("3")
}
