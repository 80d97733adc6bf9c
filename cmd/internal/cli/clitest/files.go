package clitest

import (
	"os"
	"testing"
	"time"
)

func Write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func Read(t *testing.T, name string) string {
	t.Helper()
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// Patience is the timeout for events that a test expects. It is generous, because its only purpose is to end a test that hangs.
const Patience = 2 * time.Minute
