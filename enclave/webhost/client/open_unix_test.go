//go:build unix

package client

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSenderStateIsSavedAtTheTargetOfItsLink(t *testing.T) {
	t.Parallel()
	sender, target := filepath.Join(t.TempDir(), "sender"), filepath.Join(t.TempDir(), "state")
	if err := os.Symlink(target, sender+SenderMemory); err != nil {
		t.Fatal(err)
	}
	var c Config
	if err := c.ReadSender(sender); err != nil {
		t.Fatal(err)
	}
	if err := c.Save([]byte("saved")); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(target); err != nil || string(got) != "saved" {
		t.Errorf("the link's target has %q, %v; want the saved state", got, err)
	}
}
