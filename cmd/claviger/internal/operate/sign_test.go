package operate

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

// signingFolder is a cluster folder whose statements need the keys alice and bob. No cluster is asked.
type signingFolder struct {
	plan
	t    *testing.T
	keys string // the directory of the keys
	view *connect.View
}

func newSigningFolder(t *testing.T) *signingFolder {
	f := &signingFolder{plan: plan{applier: &applier{}}, t: t, keys: t.TempDir()}
	f.Dir, f.Streams = t.TempDir(), &cli.Streams{Out: io.Discard, Err: io.Discard}
	m := &api.Manifest{Operators: api.Operators{Threshold: 2}}
	for _, name := range []string{"alice", "bob"} {
		_, secret := files.NewKey()
		clitest.Write(t, filepath.Join(f.keys, name), secret)
		public := publicKeyOfSeedFile([]byte(secret))
		m.Operators.Keys = append(m.Operators.Keys, public[:])
	}
	slices.SortFunc(m.Operators.Keys, slices.Compare)
	leader := api.Member{Slot: "a", Leader: true, Lag: new(uint64)}
	now := api.Cluster{ClusterID: api.ID{1}, Epoch: 1, Level: api.ServingLevel, NodePolicy: 1, Members: []api.Member{leader}}
	f.view = &connect.View{Target: &connect.Target{}, Manifest: m, Now: now}
	return f
}

// removal returns the unsigned statement that removes a slot.
func (f *signingFolder) removal(slot string) *clusteradmin.Statement {
	f.t.Helper()
	st, err := clusteradmin.Plan(f.t.Context(), f.view, func(context.Context, *connect.View) (clusteradmin.Draft, error) {
		return clusteradmin.Draft{Body: &api.RemoveSlot{Slot: slot}, Command: []string{"cluster", "remove", slot}}, nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return st
}

// signedRemoval returns that statement with one operator's signature.
func (f *signingFolder) signedRemoval(slot, key string) api.AdminRequest {
	f.t.Helper()
	st := f.removal(slot)
	if err := st.Sign(f.Streams, filepath.Join(f.keys, key)); err != nil {
		f.t.Fatal(err)
	}
	signed, err := st.Export(f.Streams)
	if err != nil {
		f.t.Fatal(err)
	}
	return signed
}

// signRemoval signs that statement as apply does, and returns the names of the pending files.
func (f *signingFolder) signRemoval(slot, key string) (pending []string, err error) {
	f.operatorKeys = []string{filepath.Join(f.keys, key)}
	err = f.addSignatures(f.t.Context(), f.removal(slot))
	pending, _ = fs.Glob(os.DirFS(f.Dir), pendingDir+"/*")
	return pending, err
}

func (f *signingFolder) writePending(name string, r api.AdminRequest) {
	f.t.Helper()
	if err := clusterfolder.WriteMergeable(f.Dir, name, r); err != nil {
		f.t.Fatal(err)
	}
}

// Release 0.14.0 has named a pending file after the arguments of the command that makes the statement.
func TestPendingFileOfThePreviousReleaseCounts(t *testing.T) {
	t.Parallel()
	f := newSigningFolder(t)
	name := fmt.Sprintf("%s/statement-1-1-remove-%.4x.json", pendingDir, sha256.Sum256([]byte("[remove b]")))
	f.writePending(name, f.signedRemoval("b", "alice"))

	if pending, err := f.signRemoval("b", "bob"); err != nil || !slices.Equal(pending, []string{name}) {
		t.Fatalf("the second signature: got the files %q and %v, want enough signatures in %s", pending, err, name)
	}
	var kept api.AdminRequest
	if err := json.Unmarshal([]byte(clitest.Read(t, f.path(name))), &kept); err != nil || len(kept.Approvals) != 2 {
		t.Errorf("the file has %d signatures (%v), want 2", len(kept.Approvals), err)
	}
}

func TestPendingFileOfAnotherStatementIsNeverSigned(t *testing.T) {
	t.Parallel()
	f := newSigningFolder(t)
	ours, err := f.signRemoval("b", "alice")
	if !errors.Is(err, errNeedsSignatures) || len(ours) != 1 {
		t.Fatalf("the first signature: got the files %q and %v, want one file that needs signatures", ours, err)
	}
	if pending, err := f.signRemoval("c", "bob"); !errors.Is(err, errNeedsSignatures) || len(pending) != 2 {
		t.Errorf("another statement: got the files %q and %v, want a second file that needs signatures", pending, err)
	}

	f.writePending(ours[0], f.signedRemoval("c", "alice"))
	if _, err := f.signRemoval("b", "bob"); err == nil || !strings.Contains(err.Error(), "does not match") {
		t.Errorf("our file has another statement: got %v, want a refusal", err)
	}
}
