package api

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"

	"golang.org/x/mod/sumdb/tlog"
)

// ErrReceipt means that a receipt is invalid, or is for another release.
var ErrReceipt = errors.New("api: receipt refused")

// Record describes one key release: which enclave got which key, by which evidence, and under which versions of collateral
// and node policy. The transparency log commits to it. It contains no key and no report data.
type Record struct {
	_           struct{} `cbor:",toarray"`
	Label       string   // RecordLabel
	ClusterID   [32]byte
	Epoch       uint64
	RequestID   [16]byte
	Realm       string
	Constraint  string // canonical
	Name        string
	Purpose     string
	Generation  uint64
	Counter     uint64
	Collateral  uint64 // version of the replicated collateral that was used
	NodePolicy  uint64 // version of the node policy in force
	TEE         string // as in Build
	Measurement []byte // identifies the build; see Record.Build
	Platform    [32]byte
	Status      string // TCB status, Intel's spelling
	Time        int64  // time of the decision, in Unix seconds
}

// RecordLabel is the first field of every release record.
const RecordLabel = "claviger/record/v1"

// Marshal returns the canonical encoding, which the leaf commits to.
func (r *Record) Marshal() ([]byte, error) {
	if r.Label != RecordLabel {
		return nil, fmt.Errorf("%w: label %q", ErrMalformed, r.Label)
	}
	return MarshalCanonical(r)
}

// ParseRecord reads a canonical record.
func ParseRecord(raw []byte) (*Record, error) {
	var r Record
	if err := UnmarshalCanonical(raw, MaxRecord, &r); err != nil {
		return nil, err
	}
	if r.Label != RecordLabel {
		return nil, fmt.Errorf("%w: label %q", ErrMalformed, r.Label)
	}
	return &r, nil
}

// Commitment returns the content of a leaf, which is HMAC-SHA256 over the encoded record. Each leaf has its own HMAC key, called
// the opening. The opening is in the receipt, and is not public. So public leaves reveal nothing, even to somebody who guesses
// records.
func Commitment(opening [32]byte, record []byte) [32]byte {
	mac := hmac.New(sha256.New, opening[:])
	mac.Write(record)
	return [32]byte(mac.Sum(nil))
}

// Receipt proves that a key release is in the transparency log. It contains the leaf's opening, an inclusion proof, and
// the identity key's signature of the tree's root.
type Receipt struct {
	Record    []byte `json:"record"`     // canonical CBOR, see ParseRecord
	Opening   ID     `json:"opening"`    // key of the leaf's commitment
	Index     uint64 `json:"index"`      // of the leaf, from 0
	TreeSize  uint64 `json:"tree_size"`  // leaves under RootHash
	RootHash  ID     `json:"root_hash"`  // RFC 6962 tree head
	Proof     []ID   `json:"proof"`      // RFC 6962 inclusion proof
	Signature []byte `json:"signature"`  // of the checkpoint, by the identity key
	Epoch     uint64 `json:"epoch"`      // of the checkpoint
	ClusterID ID     `json:"cluster_id"` // of the checkpoint
}

// checkpointMessage returns the message that the identity key signs for a tree head.
func checkpointMessage(clusterID ID, epoch, size uint64, root ID) ([]byte, error) {
	return MarshalCanonical([]any{"claviger/checkpoint/v1", [32]byte(clusterID), epoch, size, [32]byte(root)})
}

// SignCheckpoint signs a tree head. Call it only with a head that has been committed.
func SignCheckpoint(s Signer, clusterID ID, epoch, size uint64, root ID) ([]byte, error) {
	msg, err := checkpointMessage(clusterID, epoch, size, root)
	if err != nil {
		return nil, err
	}
	return s.Sign(msg)
}

// Verify checks signature, inclusion proof and opening, and returns the record. Pass the pinned identity key and cluster id. The
// caller must check that the record matches its request.
func (r *Receipt) Verify(identityKey ed25519.PublicKey, clusterID ID) (*Record, error) {
	if r.ClusterID != clusterID {
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrReceipt, r.ClusterID)
	}
	if len(r.Proof) > MaxProof {
		return nil, fmt.Errorf("%w: %d proof hashes", ErrReceipt, len(r.Proof))
	}
	msg, err := checkpointMessage(clusterID, r.Epoch, r.TreeSize, r.RootHash)
	if err != nil {
		return nil, err
	}
	if err := verifySignature(identityKey, msg, r.Signature); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReceipt, err)
	}

	record, err := ParseRecord(r.Record)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReceipt, err)
	}
	if record.ClusterID != [32]byte(clusterID) || record.Epoch != r.Epoch {
		return nil, fmt.Errorf("%w: the record belongs to another cluster or epoch than the checkpoint", ErrReceipt)
	}

	leaf := Commitment(r.Opening, r.Record)
	proof := make(tlog.RecordProof, len(r.Proof))
	for i, h := range r.Proof {
		proof[i] = tlog.Hash(h)
	}
	// A number above the range of int64 turns negative here, and CheckRecord refuses it.
	err = tlog.CheckRecord(proof, int64(r.TreeSize), tlog.Hash(r.RootHash), int64(r.Index), tlog.RecordHash(leaf[:]))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReceipt, err)
	}
	return record, nil
}
