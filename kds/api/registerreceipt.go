package api

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"

	"golang.org/x/mod/sumdb/tlog"
)

// ErrRegisterReceipt means that the receipt of a rollback register is malformed, or not signed by the cluster.
var ErrRegisterReceipt = errors.New("api: receipt of a register refused")

const (
	registerLabel  = "claviger/register/v1"       // begins each RegisterWord
	registersLabel = "claviger/register-words/v1" // begins the signed message about a tree of words
)

// RegisterName returns the hash under which the cluster keeps a register's name.
func RegisterName(name string) [32]byte { return sha256.Sum256([]byte(name)) }

// RegisterWord is the cluster's statement that a rollback register had a certain version and digest. This file calls such a
// statement a word. To find the newer of two words, compare the epochs first, and then the versions.
type RegisterWord struct {
	_         struct{} `cbor:",toarray"`
	Label     string   // registerLabel
	ClusterID [32]byte
	Binding   [32]byte // id of the constraint or policy that the register belongs to; see derive.Registers
	Name      [32]byte // see RegisterName
	Epoch     uint64   // the epoch in which that version was written or confirmed
	Version   uint64
	Digest    [32]byte
}

// RegisterReceipt proves a RegisterWord. All RegisterWords of a reply are leaves of one RFC 6962 tree. The cluster signs only the
// tree's root.
type RegisterReceipt struct {
	_         struct{} `cbor:",toarray"`
	Word      RegisterWord
	Index     uint64
	Size      uint64
	Root      [32]byte
	Proof     [][32]byte
	Signature []byte
}

// Marshal returns the encoded receipt, of at most MaxRegisterReceipt bytes.
func (r *RegisterReceipt) Marshal() ([]byte, error) { return MarshalCanonical(r) }

// OpenRegisterReceipt verifies an encoded receipt and returns its RegisterWord. The caller must check that the result is about the
// right register.
func OpenRegisterReceipt(raw []byte, identityKey ed25519.PublicKey, clusterID ID) (*RegisterWord, error) {
	var r RegisterReceipt
	if err := UnmarshalCanonical(raw, MaxRegisterReceipt, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRegisterReceipt, err)
	}
	if r.Word.Label != registerLabel || r.Word.ClusterID != [32]byte(clusterID) {
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrRegisterReceipt, ID(r.Word.ClusterID))
	}
	leaf, err := MarshalCanonical(&r.Word)
	if err != nil {
		return nil, err
	}
	if r.Size > MaxRegisterSteps { // this also keeps the conversion of Size to int64 below from turning negative
		return nil, fmt.Errorf("%w: one of %d", ErrRegisterReceipt, r.Size)
	}
	proof := make(tlog.RecordProof, len(r.Proof))
	for i, h := range r.Proof {
		proof[i] = h
	}
	if err := tlog.CheckRecord(proof, int64(r.Size), r.Root, int64(r.Index), tlog.RecordHash(leaf)); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRegisterReceipt, err)
	}
	message, err := registersMessage(r.Word.ClusterID, int64(r.Size), r.Root)
	if err != nil {
		return nil, err
	}
	if err := verifySignature(identityKey, message, r.Signature); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRegisterReceipt, err)
	}
	return &r.Word, nil
}

func registersMessage(clusterID [32]byte, size int64, root tlog.Hash) ([]byte, error) {
	return MarshalCanonical([]any{registersLabel, clusterID, uint64(size), [32]byte(root)})
}

// wordTree is the Merkle tree over the RegisterWords of one reply.
type wordTree struct {
	words         []RegisterWord // the leaves
	resultIndexes []int          // for each leaf, the index of its result in the reply
	hashes        []tlog.Hash    // the stored hashes, in the order of tlog.StoredHashIndex
	root          tlog.Hash
}

// ReadHashes implements tlog.HashReader.
func (w *wordTree) ReadHashes(indexes []int64) ([]tlog.Hash, error) {
	out := make([]tlog.Hash, len(indexes))
	for i, at := range indexes {
		out[i] = w.hashes[at]
	}
	return out, nil
}

// buildWordTree builds the tree of the reply's results. It skips removed registers.
func (r *RegisterReply) buildWordTree(binding [32]byte, steps []RegisterStep) (*wordTree, error) {
	if len(steps) != len(r.Results) || len(steps) > MaxRegisterSteps {
		return nil, fmt.Errorf("%w: %d results for %d steps", ErrRegisterReceipt, len(r.Results), len(steps))
	}
	w := &wordTree{}
	for i := range r.Results {
		result := &r.Results[i]
		removedNow := result.Outcome == RegisterDone && steps[i].Kind == RegisterRemove
		if result.Outcome == RegisterRemoved || removedNow {
			continue // a removed register has no value to sign
		}
		word := RegisterWord{
			Label:     registerLabel,
			ClusterID: r.ClusterID,
			Binding:   binding,
			Name:      RegisterName(steps[i].Name),
			Epoch:     result.Epoch,
			Version:   result.Version,
			Digest:    result.Digest,
		}
		leaf, err := MarshalCanonical(&word)
		if err != nil {
			return nil, err
		}
		newHashes, err := tlog.StoredHashesForRecordHash(int64(len(w.words)), tlog.RecordHash(leaf), w)
		if err != nil {
			return nil, err
		}
		w.words = append(w.words, word)
		w.resultIndexes = append(w.resultIndexes, i)
		w.hashes = append(w.hashes, newHashes...)
	}
	if len(w.words) == 0 {
		return w, nil
	}
	var err error
	w.root, err = tlog.TreeHash(int64(len(w.words)), w)
	return w, err
}

// Sign signs the reply's results. The signature also covers the id of the constraint or policy (the binding), and the registers'
// names from the request's steps. Call it only with results that have been committed.
func (r *RegisterReply) Sign(s Signer, binding [32]byte, steps []RegisterStep) error {
	w, err := r.buildWordTree(binding, steps)
	if err != nil {
		return err
	}
	if len(w.words) == 0 {
		return nil
	}
	message, err := registersMessage(r.ClusterID, int64(len(w.words)), w.root)
	if err != nil {
		return err
	}
	r.Signature, err = s.Sign(message)
	return err
}

// Verify checks the signature and returns the receipts, in the order of the steps. The receipt of a removed register is nil.
func (r *RegisterReply) Verify(identityKey ed25519.PublicKey, binding [32]byte, steps []RegisterStep) ([]*RegisterReceipt, error) {
	w, err := r.buildWordTree(binding, steps)
	if err != nil {
		return nil, err
	}
	out := make([]*RegisterReceipt, len(steps))
	size := int64(len(w.words))
	if size == 0 {
		return out, nil
	}
	message, err := registersMessage(r.ClusterID, size, w.root)
	if err != nil {
		return nil, err
	}
	if err := verifySignature(identityKey, message, r.Signature); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRegisterReceipt, err)
	}
	for i := range w.words {
		proof, err := tlog.ProveRecord(size, int64(i), w)
		if err != nil {
			return nil, err
		}
		receipt := &RegisterReceipt{
			Word:      w.words[i],
			Index:     uint64(i),
			Size:      uint64(size),
			Root:      w.root,
			Proof:     make([][32]byte, len(proof)),
			Signature: r.Signature,
		}
		for j, h := range proof {
			receipt.Proof[j] = h
		}
		out[w.resultIndexes[i]] = receipt
	}
	return out, nil
}
