package api

import (
	"crypto/ed25519"
	"errors"
	"testing"

	"golang.org/x/mod/sumdb/tlog"
)

// newReceipt builds a tree of n leaves with the tested record at index.
func newReceipt(t *testing.T, n, index int64) (*Receipt, testSigner, ID) {
	t.Helper()
	s, id := newSigner(1), ID{3}
	rec := &Record{Label: RecordLabel, ClusterID: id, Epoch: 1, Realm: "sim", Name: "k", Purpose: "aes-256", Constraint: "c"}
	raw, err := rec.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	var hashes []tlog.Hash
	reader := tlog.HashReaderFunc(func(at []int64) ([]tlog.Hash, error) {
		var out []tlog.Hash
		for _, i := range at {
			out = append(out, hashes[i])
		}
		return out, nil
	})
	opening := [32]byte{9}
	for i := range n {
		leaf := [32]byte{byte(i)}
		if i == index {
			leaf = Commitment(opening, raw)
		}
		h, err := tlog.StoredHashes(i, leaf[:], reader)
		if err != nil {
			t.Fatal(err)
		}
		hashes = append(hashes, h...)
	}
	root, err := tlog.TreeHash(n, reader)
	if err != nil {
		t.Fatal(err)
	}
	proof, err := tlog.ProveRecord(n, index, reader)
	if err != nil {
		t.Fatal(err)
	}
	r := &Receipt{Record: raw, Opening: opening, Index: uint64(index), TreeSize: uint64(n), RootHash: ID(root), Epoch: 1, ClusterID: id}
	for _, h := range proof {
		r.Proof = append(r.Proof, ID(h))
	}
	if r.Signature, err = SignCheckpoint(s, id, 1, uint64(n), r.RootHash); err != nil {
		t.Fatal(err)
	}
	return r, s, id
}

func TestReceipt(t *testing.T) {
	t.Parallel()
	r, s, id := newReceipt(t, 11, 6)
	if _, err := r.Verify(s.Public(), id); err != nil {
		t.Fatal(err)
	}
	edits := map[string]func(*Receipt){
		"record":    func(r *Receipt) { r.Record[len(r.Record)-1] ^= 1 },
		"opening":   func(r *Receipt) { r.Opening[0] ^= 1 },
		"index":     func(r *Receipt) { r.Index++ },
		"size":      func(r *Receipt) { r.TreeSize++ },
		"zero size": func(r *Receipt) { r.TreeSize = 0 },
		"huge size": func(r *Receipt) { r.TreeSize = 1 << 63 },
		"beyond it": func(r *Receipt) { r.Index = r.TreeSize },
		"far off":   func(r *Receipt) { r.Index = 1 << 63 },
		"both far":  func(r *Receipt) { r.Index, r.TreeSize = 1<<64-2, 1<<64-1 },
		"long":      func(r *Receipt) { r.Proof = make([]ID, MaxProof+1) },
		"no key":    func(r *Receipt) { r.Signature = r.Signature[:63] },
		"root":      func(r *Receipt) { r.RootHash[0] ^= 1 },
		"proof":     func(r *Receipt) { r.Proof[0][0] ^= 1 },
		"no proof":  func(r *Receipt) { r.Proof = nil },
		"signature": func(r *Receipt) { r.Signature[0] ^= 1 },
		"epoch":     func(r *Receipt) { r.Epoch++ },
		"cluster":   func(r *Receipt) { r.ClusterID[0] ^= 1 },
	}
	for name, edit := range edits {
		r, _, _ := newReceipt(t, 11, 6)
		edit(r)
		if _, err := r.Verify(s.Public(), id); !errors.Is(err, ErrReceipt) {
			t.Errorf("%s: %v, want ErrReceipt", name, err)
		}
	}
	for name, key := range map[string]ed25519.PublicKey{"another": newSigner(2).Public(), "a short": s.Public()[:31], "no": nil} {
		if _, err := r.Verify(key, id); !errors.Is(err, ErrReceipt) {
			t.Errorf("%s identity key: got %v, want ErrReceipt", name, err)
		}
	}
}

// A node answers with one key and the receipt of another release.
func TestReceiptOfAnotherRelease(t *testing.T) {
	t.Parallel()
	r, s, id := newReceipt(t, 5, 2)
	reply := KeyReply{Purpose: "aes-256", Constraint: "c", Name: "k", Realm: "sim", ClusterID: id, Epoch: 1, Receipt: *r}
	if _, err := reply.CheckReceipt(s.Public(), id); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*KeyReply){
		"cluster": func(r *KeyReply) { r.ClusterID[0]++ }, "epoch": func(r *KeyReply) { r.Epoch++ }, "realm": func(r *KeyReply) { r.Realm = "hw" },
		"constraint": func(r *KeyReply) { r.Constraint = "d" }, "name": func(r *KeyReply) { r.Name = "other" }, "purpose": func(r *KeyReply) { r.Purpose = "age" },
		"generation": func(r *KeyReply) { r.Version.Generation++ }, "counter": func(r *KeyReply) { r.Version.Counter++ },
	} {
		other := reply
		change(&other)
		if rec, err := other.CheckReceipt(s.Public(), id); !errors.Is(err, ErrReceipt) || rec != nil {
			t.Errorf("%s: %v, want ErrReceipt", name, err)
		}
	}
}

// The record in a leaf and the signed head around it must be of one cluster and one epoch.
func TestReceiptWithARecordFromElsewhere(t *testing.T) {
	t.Parallel()
	s, id := newSigner(1), ID{3}
	for name, tt := range map[string]struct {
		record Record
		good   bool
	}{
		"its own":         {Record{Label: RecordLabel, ClusterID: id, Epoch: 1}, true},
		"another cluster": {Record{Label: RecordLabel, ClusterID: ID{4}, Epoch: 1}, false},
		"another epoch":   {Record{Label: RecordLabel, ClusterID: id, Epoch: 2}, false},
	} {
		raw, err := tt.record.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		leaf := Commitment([32]byte{}, raw)
		r := Receipt{Record: raw, TreeSize: 1, RootHash: ID(tlog.RecordHash(leaf[:])), Epoch: 1, ClusterID: id}
		if r.Signature, err = SignCheckpoint(s, id, 1, 1, r.RootHash); err != nil {
			t.Fatal(err)
		}
		_, err = r.Verify(s.Public(), id)
		if (err == nil) != tt.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, tt.good)
		}
		if err != nil && !errors.Is(err, ErrReceipt) {
			t.Errorf("%s: got %v, want ErrReceipt", name, err)
		}
	}
	if _, err := (&Record{Label: "claviger/record/v2"}).Marshal(); !errors.Is(err, ErrMalformed) {
		t.Errorf("another label: got %v, want ErrMalformed", err)
	}
	raw, err := MarshalCanonical(&Record{Label: "claviger/record/v2"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ParseRecord(raw); !errors.Is(err, ErrMalformed) {
		t.Errorf("another label is read: got %v, want ErrMalformed", err)
	}
}
