package recovery

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// The host chooses file names. Control characters in them must not forge a line in the report that the operators read.
func TestNamesOfProofsAreOneLine(t *testing.T) {
	t.Parallel()
	evil := filepath.Join(t.TempDir(), "r.json\nreceipt   epoch 9, 900 releases: \x1b[2J")
	w, err := readProofs([]string{evil}, []string{evil}, nil, api.ID{1})
	if err != nil {
		t.Fatal(err)
	}
	receipts, finals := w.describeProofs()
	for _, r := range append(receipts, finals...) {
		if strings.ContainsAny(r.Path+r.Problem, "\n\x1b") || !strings.Contains(r.Path, "r.json receipt") {
			t.Errorf("path %q with problem %q, want both on one line without escapes", r.Path, r.Problem)
		}
	}
	if len(receipts) != 1 || len(finals) != 1 {
		t.Errorf("%d receipts, %d final checkpoints, want one of each", len(receipts), len(finals))
	}
}

// releaseWithReceipt returns a batch of two key releases that follows the given entries, and the receipt of the first.
func (w *world) releaseWithReceipt(before []state.Entry) (state.Entry, api.Receipt) {
	w.t.Helper()
	record, err := (&api.Record{Label: api.RecordLabel, ClusterID: w.id, Epoch: 1, Measurement: []byte{1}}).Marshal()
	if err != nil {
		w.t.Fatal(err)
	}
	r := api.Receipt{Record: record, Opening: api.ID{5}, Epoch: 1, ClusterID: w.id}
	var both []state.Joining
	for _, leaf := range [][32]byte{api.Commitment(r.Opening, record), {1}} {
		j, err := state.Join(&state.Release{Epoch: 1, Generation: 1, NodePolicy: 1, CollateralKey: collateral, CollateralVersion: 1, Leaf: leaf})
		if err != nil {
			w.t.Fatal(err)
		}
		both = append(both, j)
	}
	entry := state.Together(both)
	m := state.New()
	var last any
	for i, e := range append(slices.Clone(before), state.Entry(entry)) {
		raw, err := state.Encode(e)
		if err != nil {
			w.t.Fatal(err)
		}
		last = m.Apply(uint64(i+1), raw)
	}
	at, ok := last.(state.ReleasedTogether)
	if !ok || at.Results[0].Err != nil {
		w.t.Fatalf("apply the batch: %+v, want the first release accepted", last)
	}
	r.Index, r.TreeSize, r.RootHash = at.Results[0].Index, at.Size, at.Root
	for _, h := range at.Proofs()(r.Index) {
		r.Proof = append(r.Proof, api.ID(h))
	}
	if r.Signature, err = api.SignCheckpoint(w.secrets.Identity(), w.id, 1, at.Size, at.Root); err != nil {
		w.t.Fatal(err)
	}
	return entry, r
}

func (w *world) signFinalCheckpoint(h *History, change func(*api.FinalCheckpoint)) *api.SignedFinal {
	w.t.Helper()
	s := h.Outcome.Source
	f := api.FinalCheckpoint{ClusterID: w.id, Epoch: s.Epoch, ServerID: h.Server, Applied: s.Applied, Chain: s.Chain, StateSHA256: s.StateSHA256, LogSize: s.LogSize, LogRoot: s.LogRoot}
	if change != nil {
		change(&f)
	}
	signed, err := api.SignFinal(w.secrets.Identity(), f)
	if err != nil {
		w.t.Fatal(err)
	}
	return signed
}

func writeJSONFile(t *testing.T, dir, name string, v any) string {
	t.Helper()
	raw, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// A history is refused if it lacks what a receipt or final checkpoint proves. Forged proofs are ignored.
func TestProofs(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	before := w.epochEntries(1, 1)
	entry, receipt := w.releaseWithReceipt(before)
	all := append(slices.Clone(before), entry)
	ended := append(slices.Clone(all), w.operatorEntry(1, &api.Stop{}))
	whole, old, end := w.historyWithEntries(a, 1, 1, all), w.historyWithEntries(b, 1, 1, before), w.historyWithEntries(c, 1, 1, ended)
	later := *end
	later.Epoch++
	forged := receipt
	forged.RootHash[0] ^= 1
	for name, x := range map[string]struct {
		receipt any
		final   any
		h       *History
		say     string
	}{
		"a receipt that it contains":     {receipt: receipt, h: whole},
		"a receipt that it lacks":        {receipt: receipt, h: old, say: "receipt "},
		"a forged receipt":               {receipt: forged, h: old},
		"a checkpoint of the end":        {final: w.signFinalCheckpoint(end, nil), h: end},
		"an end that it lacks":           {final: w.signFinalCheckpoint(end, nil), h: whole, say: "the end of epoch 1"},
		"an entry more":                  {final: w.signFinalCheckpoint(end, func(f *api.FinalCheckpoint) { f.Applied++ }), h: end, say: "this history ends at"},
		"another entry":                  {final: w.signFinalCheckpoint(end, func(f *api.FinalCheckpoint) { f.Chain[0] ^= 1 }), h: end, say: "different entries than this history"},
		"an entry more, an epoch before": {final: w.signFinalCheckpoint(end, func(f *api.FinalCheckpoint) { f.Applied++ }), h: &later},
		"a checkpoint of another's hand": {final: &api.SignedFinal{Checkpoint: w.signFinalCheckpoint(end, nil).Checkpoint}, h: whole},
	} {
		dir := t.TempDir()
		var receipts, finals []string
		if x.receipt != nil {
			receipts = append(receipts, writeJSONFile(t, dir, "r.json", x.receipt))
		}
		if x.final != nil {
			finals = append(finals, writeJSONFile(t, dir, "final-x.json", x.final))
		}
		seen, err := readProofs(receipts, finals, w.secrets.Identity().Public(), w.id)
		if err != nil {
			t.Fatal(err)
		}
		err = seen.checkHistory(x.h, w.secrets.Identity().Public(), w.id)
		if (err == nil) != (x.say == "") || (err != nil && (!errors.Is(err, ErrBelow) || !strings.Contains(err.Error(), x.say))) {
			t.Errorf("%s: %v, want ErrBelow with %q, or no error if that is empty", name, err, x.say)
		}
	}
}

// Directories of proofs are read again each time. A proof that was seen once still counts after its file is removed, and is not
// duplicated.
func TestProofsAreKept(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	dir := t.TempDir()
	entry, receipt := w.releaseWithReceipt(w.epochEntries(1, 1))
	end := w.historyWithEntries(c, 1, 1, append(w.epochEntries(1, 1), entry, w.operatorEntry(1, &api.Stop{})))
	r := w.newRecovery(end)
	r.Receipts, r.Finals = []string{dir}, []string{dir}
	count := func(receipts, finals int) {
		t.Helper()
		if err := r.refreshProofs(); err != nil {
			t.Fatal(err)
		}
		good := func(list []Proof) int {
			return len(slices.DeleteFunc(slices.Clone(list), func(w Proof) bool { return w.Problem != "" }))
		}
		if gotReceipts, gotFinals := r.proofs.describeProofs(); good(gotReceipts) != receipts || good(gotFinals) != finals {
			t.Errorf("%d receipts and %d final checkpoints count, want %d and %d", good(gotReceipts), good(gotFinals), receipts, finals)
		}
	}
	count(0, 0)
	name, final := writeJSONFile(t, dir, "r.json", receipt), writeJSONFile(t, dir, "final-c.json", w.signFinalCheckpoint(end, nil))
	writeJSONFile(t, dir, "r.txt", receipt)
	count(1, 1)
	f, err := r.collectFindings(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range f.Servers {
		if s.Final != (s.ServerID == c) {
			t.Errorf("server %+v, want a final checkpoint for c only", s)
		}
	}
	if !f.Histories[0].HasFinalCheckpoint {
		t.Error("the history is reported without its final checkpoint")
	}
	count(1, 1)
	for _, file := range []string{name, final} {
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
	}
	count(1, 1)
	r.Receipts = slices.Repeat([]string{"none"}, MaxProofFiles+1)
	if r.refreshProofs() != nil { // one name, however often
		t.Error("a name that is repeated counts as many")
	}
	for i := range r.Receipts {
		r.Receipts[i] = fmt.Sprint(i)
	}
	r.Finals = r.Receipts[1:]
	many := r.Receipts
	r.Receipts = many[1:]
	if r.refreshProofs() != nil {
		t.Error("exactly MaxProofFiles files were refused")
	}
	r.Receipts = many
	if err := r.refreshProofs(); !errors.Is(err, ErrRefused) {
		t.Errorf("too many: %v, want ErrRefused", err)
	}
}

// Merging keeps the earlier valid proofs, unless an identical valid one is present.
func TestMergeKeepsDistinctProofs(t *testing.T) {
	t.Parallel()
	old := api.Receipt{TreeSize: 1, RootHash: api.ID{1}, Epoch: 1}
	size, root, epoch := old, old, old
	size.TreeSize, root.RootHash, epoch.Epoch = 2, api.ID{2}, 2
	for _, x := range []struct {
		now  receiptFile
		want int
	}{{receiptFile{receipt: old}, 1}, {receiptFile{receipt: size}, 2}, {receiptFile{receipt: root}, 2}, {receiptFile{receipt: epoch}, 2}, {receiptFile{receipt: old, err: ErrBelow}, 2}} {
		w := &proofs{receipts: []receiptFile{x.now}}
		if err := w.mergeEarlierProofs(&proofs{receipts: []receiptFile{{receipt: old}, {err: ErrBelow}}}); err != nil || len(w.receipts) != x.want {
			t.Errorf("%+v: %d receipts, %v, want %d", x.now, len(w.receipts), err, x.want)
		}
	}
	one, other := api.SignedFinal{Checkpoint: api.FinalCheckpoint{Applied: 1}}, api.SignedFinal{Checkpoint: api.FinalCheckpoint{Applied: 2}}
	for _, x := range []struct {
		now  finalFile
		want int
	}{{finalFile{final: one}, 1}, {finalFile{final: other}, 2}, {finalFile{final: one, err: ErrBelow}, 2}} {
		w := &proofs{finals: []finalFile{x.now}}
		if err := w.mergeEarlierProofs(&proofs{finals: []finalFile{{final: one}, {err: ErrBelow}}}); err != nil || len(w.finals) != x.want {
			t.Errorf("%+v: %d final checkpoints, %v, want %d", x.now, len(w.finals), err, x.want)
		}
	}
	for extra, ok := range []bool{true, false} {
		full := &proofs{receipts: make([]receiptFile, maxProofs+extra), finals: make([]finalFile, maxProofs)}
		if err := full.mergeEarlierProofs(&proofs{}); (err == nil) != ok {
			t.Errorf("%d proofs above the limit: %v, want accepted: %t", extra, err, ok)
		}
	}
}
