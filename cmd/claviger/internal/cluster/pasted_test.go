package cluster

import (
	"regexp"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func TestPastedOutputIsRead(t *testing.T) {
	for _, text := range []string{"    public key  ab\n", "public key\tab\r\n", "public\u00a0key\u00a0 ab"} {
		rows, err := readOutput(&cli.Streams{In: strings.NewReader(text)}, "-", nil, "public key")
		if err != nil || rows["public key"] != "ab" {
			t.Errorf("read %q: got %v, %v; want the public key ab", text, rows, err)
		}
	}
}

func TestWrappedRecipientIsRead(t *testing.T) {
	identity, err := age.GenerateHybridIdentity()
	if err != nil {
		t.Fatal(err)
	}
	want := identity.Recipient().String()
	public, _ := files.NewKey()
	wrapped := regexp.MustCompile(`.{72}`).ReplaceAllString(want, "$0\r\n  ")
	for _, row := range []string{"recipient  " + wrapped, "recipient\n" + wrapped, "recipient " + want} {
		text := "public key " + public + "\n" + row + "\n\nthanks\n"
		if _, got, err := readPublicKeys(&cli.Streams{In: strings.NewReader(text)}, "-"); err != nil || got != want {
			t.Errorf("read %.30q: got %.30q, %v; want %.30q", row, got, err, want)
		}
	}
}
