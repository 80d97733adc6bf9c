package client_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
)

// A backup has the last answer of each sender, because only the next letter confirms it. That answer expires within the backup.
func TestResumeAfterAnOldBackup(t *testing.T) {
	for _, age := range []time.Duration{time.Hour, 8 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			s, sender := newSmall(t), must[*mail.Sender](t)(mail.NewRandomSender())
			var state []byte
			call := func(text string) {
				t.Helper()
				if answer, err := s.visit(sender, &state).Call(t.Context(), "echo", []byte(text)); err != nil || string(answer) != text {
					t.Fatalf("backup of %v, letter %s: answer %q: %v", age, text, answer, err)
				}
			}
			call("in the backup")
			backup := s.copy()
			call("lost")
			time.Sleep(age)
			s.putBack(backup)
			if err := s.visit(sender, &state).Resume(t.Context(), "echo"); err != nil {
				t.Fatal(err)
			}
			call("first after the restore")
			call("second")
		})
	}
}
