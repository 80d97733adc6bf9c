package node

import (
	"crypto/ed25519"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Operators deliver their approvals one at a time, possibly with a byte order mark. A malformed or insufficient file must not
// abort the bootstrap, or all of them would have to sign again.
func TestApprovalsArriveOneByOne(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		second, unauthorized := ed25519.NewKeyFromSeed([]byte("the second operator has 32 bytes")), ed25519.NewKeyFromSeed([]byte("a stranger's seed of 32 bytes!!!"))
		cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
		s.configureGenesis(&cfg)
		cfg.Genesis.Operators.Threshold = 2
		cfg.Genesis.Operators.Keys = append(cfg.Genesis.Operators.Keys, second.Public().(ed25519.PublicKey))
		dir, written, reasons := t.TempDir(), make(chan string, 1), make(chan error, 1)
		files := NewGenesisFiles(dir, func(path string) { written <- path })
		files.Waiting = func(reason error) { reasons <- reason }
		cfg.Genesis.Approve = files.Approve
		r := s.runNewNode(cfg)
		raw, err := os.ReadFile(<-written)
		if err != nil {
			t.Fatal(err)
		}
		var st Statement
		if err := json.Unmarshal(raw, &st); err != nil {
			t.Fatal(err)
		}
		message, err := st.Message()
		if err != nil {
			t.Fatal(err)
		}
		bring := func(mark string, content any) {
			t.Helper()
			raw, err := json.Marshal(content)
			if err != nil {
				t.Fatal(err)
			}
			tmp := filepath.Join(dir, "new")
			if err := os.WriteFile(tmp, append([]byte(mark), raw...), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(tmp, filepath.Join(dir, ApprovalsFile)); err != nil {
				t.Fatal(err)
			}
		}
		by := func(k ed25519.PrivateKey, message []byte) []Approval {
			return []Approval{{Key: k.Public().(ed25519.PublicKey), Signature: ed25519.Sign(k, message)}}
		}
		for _, step := range []struct {
			content any
			says    string // must appear in the node's reason for waiting
		}{
			{"soon", ApprovalsFile},
			{by(unauthorized, message), "0 of 2"},
			{by(s.operator, message), "1 of 2"},
			{[]int{1}, ApprovalsFile},
		} {
			bring("\ufeff", step.content)
			if reason := <-reasons; !strings.Contains(reason.Error(), step.says) {
				t.Errorf("%v: the node waits because of %v, want an error with %q", step.content, reason, step.says)
			}
		}
		bring("", by(second, message))
		s.awaitReady(r)
	})
}
