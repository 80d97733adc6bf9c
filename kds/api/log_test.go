package api

import (
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"

	"golang.org/x/mod/sumdb/note"
)

type noteKey struct{ ed25519.PrivateKey }

func (k noteKey) Public() ed25519.PublicKey { return k.PrivateKey.Public().(ed25519.PublicKey) }

func (k noteKey) Sign(msg []byte) ([]byte, error) { return ed25519.Sign(k.PrivateKey, msg), nil }

func TestLogHead(t *testing.T) {
	t.Parallel()
	key, other := noteKey{ed25519.NewKeyFromSeed(make([]byte, 32))}, noteKey{ed25519.NewKeyFromSeed([]byte(strings.Repeat("x", 32)))}
	id, root := ID{1}, ID{2}
	h, err := SignLogHead(key, id, 3, 70, root)
	if err != nil {
		t.Fatal(err)
	}
	head, err := h.Open(key.Public(), id)
	if err != nil || head.Epoch != 3 || head.N != 70 || ID(head.Hash) != root {
		t.Fatalf("open the head: got %+v, %v; want epoch 3, size 70 and the signed root", head, err)
	}
	// The standard note package can verify the head with the published key.
	text, err := LogKey(key.Public(), id, 3)
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := note.NewVerifier(text)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := note.Open([]byte(h.Note), note.VerifierList(verifier)); err != nil {
		t.Error(err)
	}
	signed := func(text string) string {
		raw, err := note.Sign(&note.Note{Text: text}, noteSigner{verifier, key})
		if err != nil {
			t.Fatal(err)
		}
		return string(raw)
	}
	origin := LogOrigin(id, 3)
	for name, text := range map[string]string{
		"empty": "", "long": h.Note + strings.Repeat("x", MaxCosignedNote), "other size": strings.Replace(h.Note, "70", "71", 1),
		"other epoch": strings.Replace(h.Note, "/3\n", "/4\n", 1), "epoch in another spelling": strings.Replace(h.Note, "/3\n", "/03\n", 1),
		"no size": signed(origin + "\n"), "size zero": signed(origin + "\n0\n" + strings.Repeat("A", 43) + "=\n"),
		"size in another spelling": signed(origin + "\n07\n" + strings.Repeat("A", 43) + "=\n"), "no hash": signed(origin + "\n7\nAA==\n"),
		"a line more": signed(origin + "\n7\n" + strings.Repeat("A", 43) + "=\nmore\n"),
	} {
		if _, err := (LogHead{text}).Open(key.Public(), id); !errors.Is(err, ErrLogHead) {
			t.Errorf("%s: got %v, want ErrLogHead", name, err)
		}
	}
	if _, err := h.Open(other.Public(), id); !errors.Is(err, ErrLogHead) {
		t.Errorf("another key: got %v, want ErrLogHead", err)
	}
	if _, err := h.Open(key.Public(), ID{9}); !errors.Is(err, ErrLogHead) {
		t.Errorf("another cluster: got %v, want ErrLogHead", err)
	}
}

func FuzzLogHead(f *testing.F) {
	key, id := noteKey{ed25519.NewKeyFromSeed(make([]byte, 32))}, ID{1}
	h, err := SignLogHead(key, id, 3, 70, ID{2})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(h.Note)
	f.Add(strings.Replace(h.Note, "70", "-70", 1))
	f.Add(LogOrigin(id, 1) + "\n1\n\n\n— x AAAA\n")
	f.Fuzz(func(t *testing.T, text string) {
		head, err := (LogHead{text}).Open(key.Public(), id)
		if err == nil && (head.Epoch != 3 || head.N != 70 || ID(head.Hash) != ID{2}) {
			t.Errorf("accepted a forged head: %+v in %q", head, text)
		}
	})
}
