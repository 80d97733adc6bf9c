package gate

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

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
		if _, err := SignRead(t.Context(), &cli.Streams{Err: new(bytes.Buffer)}, file, []byte("statement")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestNothingIsSignedWithoutAClearance(t *testing.T) {
	t.Parallel()
	creation := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: exampleDocument()}
	if _, err := SignRead(t.Context(), nil, "key", []byte(signStatement(t, creation).Statement)); !errors.Is(err, errNotCleared) {
		t.Errorf("a creation as a read request: got %v, want a refusal", err)
	}
	secret, err := newScenario(t).secret(true).Marshal()
	if err != nil {
		t.Fatalf("marshal the deletion of a secret: %v", err)
	}
	if _, err := SignRead(t.Context(), &cli.Streams{Err: new(bytes.Buffer)}, "key", secret); !errors.Is(err, errNotCleared) {
		t.Errorf("a secret as a read request: got %v, want a refusal", err)
	}
	if _, err := Sign(t.Context(), nil, "key", Clearance{}); !errors.Is(err, errNotCleared) {
		t.Errorf("the zero Clearance: got %v, want a refusal", err)
	}
}

// TestOnlyThisPackageSigns looks for the two ways to make an SSH signature in the other code of the command.
func TestOnlyThisPackageSigns(t *testing.T) {
	t.Parallel()
	var signers []string
	sources := os.DirFS("../..")
	err := fs.WalkDir(sources, ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		code, err := fs.ReadFile(sources, path)
		if bytes.Contains(code, []byte("sshsig.Sign")) || bytes.Contains(code, []byte(`"-Y"`)) {
			signers = append(signers, path)
		}
		return err
	})
	if err != nil {
		t.Fatalf("read the sources: %v", err)
	}
	if want := []string{"internal/gate/sign.go"}; !slices.Equal(signers, want) {
		t.Errorf("the files that sign are %q, want %q", signers, want)
	}
}
