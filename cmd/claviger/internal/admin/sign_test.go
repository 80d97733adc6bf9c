package admin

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
		if _, err := Sign(t.Context(), &cli.Streams{Err: new(bytes.Buffer)}, file, []byte("statement")); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A field such as max_age could smuggle in a constraint token that the description does not show. PlanOf must refuse such a statement,
// even if the cluster has accepted it, so that no approver signs it.
func TestPlanRefusesSmuggledTokens(t *testing.T) {
	t.Parallel()
	for age, want := range map[string]error{"P90D": nil, "P90D C:" + strings.Repeat("ee", 32): govern.ErrDocument} {
		d := exampleDocument()
		d.Allow[0].TCB = &govern.TCB{MaxAge: age}
		st := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: d}
		p, err := PlanOf(st, d.Describe())
		if !errors.Is(err, want) || (p == nil) != (want != nil) {
			t.Errorf("max_age %q: plan %v and error %v, want error %v", age, p, err, want)
		}
	}
}
