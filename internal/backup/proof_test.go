package backup

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestProofFitsOneRequestAndOneBackup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := newMachine(t, dir)
	door, err := NewDoor(dir, &net.TCPAddr{}, func(_ context.Context, _ *Request, w io.Writer) error { return m.writeBackup(w) })
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(door.ServeAuthorized))
	defer server.Close()
	fetch := func(nonce string) (*Manifest, string) {
		m.putText(nonce)
		body, _ := json.Marshal(Request{Nonce: []byte(nonce)})
		res, err := server.Client().Post(server.URL, "application/json", bytes.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		var raw bytes.Buffer
		if err := Receive(res, &raw); err != nil {
			t.Fatal(err)
		}
		manifest, err := ReadManifest(writeTempFile(t, "b", raw.Bytes()))
		if err != nil {
			t.Fatal(err)
		}
		return manifest, ProofOf(res)
	}
	earlier, earlierProof := fetch("monday")
	current, currentProof := fetch("tuesday")
	key := signer.Public().(ed25519.PublicKey)

	if err := current.VerifyProof(key, []byte("tuesday"), currentProof); err != nil {
		t.Errorf("the true reply: %v", err)
	}
	for name, err := range map[string]error{
		"an earlier reply":                  earlier.VerifyProof(key, []byte("tuesday"), earlierProof),
		"an earlier backup with that proof": earlier.VerifyProof(key, []byte("tuesday"), currentProof),
		"no proof":                          current.VerifyProof(key, []byte("tuesday"), ""),
		"no key":                            current.VerifyProof(nil, []byte("tuesday"), currentProof),
	} {
		if !errors.Is(err, ErrSubstituted) {
			t.Errorf("%s: got %v, want ErrSubstituted", name, err)
		}
	}
	if _, proof := fetch(""); proof != "" {
		t.Errorf("a request without a nonce, as from 0.14.0, gets the proof %q", proof)
	}
}
