package node

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/ceremony"
	"github.com/claviger/claviger/kds/api"
)

// A refusal may have a temporary cause, such as a silent survivor or collateral source. The node therefore reads the same
// statement again once its file is rewritten, but not before.
func TestRewrittenApprovalsFileIsReadAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		f, err := NewRecoveryFiles(dir, nil)
		if err != nil {
			t.Fatal(err)
		}
		name := filepath.Join(dir, RecoveryApprovalsFile)
		bring := func(at time.Time) {
			if err := ceremony.WriteJSON(name, RecoveryApprovals{Statement: []byte("the statement")}); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(name, at, at); err != nil {
				t.Fatal(err)
			}
		}
		ask := func(refused error) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := f.Approve(ctx, &RecoveryReport{}, refused)
			return err
		}
		bring(time.Unix(1, 0))
		if err := ask(nil); err != nil {
			t.Fatal(err)
		}
		if ask(errors.New("a survivor did not answer")) == nil {
			t.Error("the file that was refused is taken again")
		}
		bring(time.Unix(2, 0))
		if err := ask(errors.New("a survivor did not answer")); err != nil {
			t.Errorf("the same statement, brought again: %v, want no error", err)
		}
	})
}

// The node reports a malformed file of shares each time that the operators write it, and still accepts a valid file afterwards.
func TestAMalformedRecoveryFileIsReported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var reasons []error
		f, err := NewRecoveryFiles(dir, func(_, _ string, refused error) {
			if refused != nil {
				reasons = append(reasons, refused)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		var written int64
		bring := func(text string) ([]SealedShare, error) {
			name := filepath.Join(dir, RecoverySharesFile)
			written++
			if err := errors.Join(os.WriteFile(name, []byte(text), 0o600), os.Chtimes(name, time.Time{}, time.Unix(written, 0))); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			defer cancel()
			return f.Shares(ctx, &RecoveryRequest{}, nil)
		}
		for i, text := range []string{"[{", "[{", "", `[{"unknown": 1}]`, strings.Repeat(" ", MaxRecoveryFile+1)} {
			if shares, err := bring(text); err == nil || shares != nil || len(reasons) != i+1 || !strings.Contains(reasons[i].Error(), RecoverySharesFile) {
				t.Fatalf("%.20q gives %v, %v, and the reports are %v, want an error and one more report that names the file", text, shares, err, reasons)
			}
		}
		reasons = nil
		if shares, err := bring(`[{"sealed": "AQ=="}]`); err != nil || len(shares) != 1 || reasons != nil {
			t.Errorf("a good file gives %v, %v, and the reports are %v, want one share and no report", shares, err, reasons)
		}
	})
}

// Anybody can write the files of a recovery. No content is accepted without a valid quote or valid signatures.
func FuzzRecoveryFiles(f *testing.F) {
	world := sim.NewWorld([32]byte{'f'}, nil)
	v, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	if err != nil {
		f.Fatal(err)
	}
	m := &api.Manifest{Version: api.ManifestVersion, Name: "fuzz", Root: api.RootOfTrust{ID: world.Root().ID(), Simulated: true},
		NodePolicy: []string{nodeImage.Constraint()}, Operators: api.Operators{Threshold: 1, Keys: [][]byte{make([]byte, 32)}}, Nonce: [32]byte{1}}
	raw, err := m.Marshal()
	if err != nil {
		f.Fatal(err)
	}
	for _, seed := range []any{
		RecoveryRequest{Manifest: raw, IdentityKey: make([]byte, 32), HPKEKey: []byte{1}},
		RecoveryReport{Manifest: raw, IdentityKey: make([]byte, 32), Archives: []ArchiveReport{{Path: "x", Epoch: 1}}, Servers: []ReportedServer{{Slot: "a"}}},
		[]SealedShare{{Sealed: []byte{1}}}, RecoveryApprovals{Statement: []byte{0x80}},
	} {
		text, err := json.Marshal(seed)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(text)
	}
	now := time.Now()
	f.Fuzz(func(t *testing.T, text []byte) {
		var q RecoveryRequest
		if api.DecodeJSON(text, MaxRecoveryFile, &q) == nil {
			if _, err := q.Verify(Judge{Verifier: v, Now: now}); err == nil {
				t.Fatal("a request without evidence was accepted")
			}
		}
		var r RecoveryReport
		if api.DecodeJSON(text, MaxRecoveryFile, &r) == nil {
			if _, err := r.Verify(Judge{Verifier: v, Now: now}); err == nil {
				t.Fatal("a report without evidence was accepted")
			}
			r.Archive(r.Newest)
		}
		var a RecoveryApprovals
		if api.DecodeJSON(text, MaxRecoveryFile, &a) == nil {
			if s, err := api.ParseRecovery(a.Statement); err == nil && s.Check(s.ClusterID, &m.Operators, a.Approvals) == nil {
				t.Fatal("forged approvals were accepted")
			}
		}
	})
}

// The first approvals file has terms, but is refused for an unknown field. The second has no terms, and must not inherit them from the first.
func TestAMalformedRecoveryFileLeavesNoFields(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		f, err := NewRecoveryFiles(dir, func(_, _ string, refused error) {
			text := `{"statement":"BA==","approvals":[]}`
			if refused == nil {
				text = `{"statement":"AQ==","approvals":[],"terms":{"statement":"Aw=="},"typo":1}`
			}
			if err := os.WriteFile(filepath.Join(dir, RecoveryApprovalsFile), []byte(text), 0o600); err != nil {
				t.Error(err)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		if a, err := f.Approve(t.Context(), &RecoveryReport{}, nil); err != nil || a.Terms != nil {
			t.Errorf("the second file gives %+v, %v, want no terms left over from the first", a, err)
		}
	})
}
