package policy

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// An approver gets nothing to sign that lets in more than its words say, also from a cluster that has taken it.
func TestNobodySignsSmuggledTokens(t *testing.T) {
	t.Parallel()
	alice := governtest.New(1)
	for age, want := range map[string]error{"P90D": nil, "P90D C:" + strings.Repeat("ee", 32): govern.ErrDocument} {
		st := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: &govern.Document{Policy: "acme/orders",
			Allow:     []govern.Alternative{{SGX: &govern.SGX{Enclave: strings.Repeat("a1", 32)}, TCB: &govern.TCB{MaxAge: age}}},
			Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}}}}
		text, err := st.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		streams := &cli.Streams{Out: new(bytes.Buffer)}
		f := StepFlags{out: filepath.Join(t.TempDir(), "change.json")}
		f.cluster.Streams = streams
		if err := f.signAndSubmit(t.Context(), streams, newSubmission(text, st, st.Document.Describe())); !errors.Is(err, want) {
			t.Errorf("%s: %v", age, err)
		}
		if _, err := os.Stat(f.out); (err == nil) != (want == nil) {
			t.Errorf("%s: the file to sign: %v", age, err)
		}
	}
}

func TestReformattedKeysSign(t *testing.T) {
	block, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(make([]byte, 32)), "")
	if err != nil {
		t.Fatal(err)
	}
	key, file := string(pem.EncodeToMemory(block)), filepath.Join(t.TempDir(), "key")
	for name, text := range map[string]string{
		"no last line end": strings.TrimSpace(key), "CRLF": strings.ReplaceAll(key, "\n", "\r\n"), "BOM": "\ufeff" + key, "empty first line": "\n" + key,
		"UTF-16": "\xff\xfe" + strings.ReplaceAll(key, "", "\x00")[1:],
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Sign(t.Context(), &cli.Streams{Err: new(bytes.Buffer)}, file, []byte("statement")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
