package blobkey

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/kds/api"
)

var completeReply = api.KeyReply{ClusterID: api.ID{1}, Version: api.Version{Generation: 1, Counter: 1}}

func newKey(t *testing.T) (secret.Key, *Key) {
	t.Helper()
	released, err := secret.New(bytes.Repeat([]byte{7}, Size))
	if err != nil {
		t.Fatal(err)
	}
	key, err := New(released, &completeReply)
	if err != nil {
		t.Fatal(err)
	}
	return released, key
}

func TestDeriveEqualsTheDocumentedDerivation(t *testing.T) {
	released, key := newKey(t)
	for _, headerSize := range []int{0, 206, 292, 293, 5000} {
		for _, dataSize := range []int{0, 1, 64, 70_000} {
			header := bytes.Repeat([]byte{1}, headerSize)
			data := bytes.Repeat([]byte{2}, dataSize)
			digest := sha256.Sum256(framing.Fields("claviger/seal/v1", header, data))
			want, err := released.Derive("claviger/seal/v1/"+hex.EncodeToString(digest[:]), Size)
			if err != nil {
				t.Fatal(err)
			}
			var got [Size]byte
			if !key.Derive(&got, header, data) || !bytes.Equal(got[:], want.Reveal()) {
				t.Errorf("header of %d bytes, data of %d: key = %x, want %x", headerSize, dataSize, got, want.Reveal())
			}
		}
	}
}

func TestDestroyedKeyDerivesNothing(t *testing.T) {
	_, key := newKey(t)
	if !key.Derive(new([Size]byte), nil, nil) { // leaves an HMAC in the pool
		t.Fatal("Derive fails before Destroy")
	}
	key.Destroy()
	if key.Derive(new([Size]byte), nil, nil) {
		t.Error("Derive succeeds after Destroy")
	}
}

func TestIncompleteReplyIsRefused(t *testing.T) {
	released, _ := newKey(t)
	if _, err := New(secret.Key{}, &completeReply); !errors.Is(err, ErrNoKey) {
		t.Errorf("without a key: %v, want %v", err, ErrNoKey)
	}
	if _, err := New(released, &api.KeyReply{ClusterID: api.ID{1}}); !errors.Is(err, ErrNoKey) {
		t.Errorf("without a version: %v, want %v", err, ErrNoKey)
	}
}
