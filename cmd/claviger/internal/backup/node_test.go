package backup

import (
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/framing"
)

func TestBackupWithoutItsProofFails(t *testing.T) {
	t.Parallel()
	b, _ := backUpOneStore(t)
	key := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	v := newReport("b", b)

	wrong := hostReply{nonce: []byte("nonce"), proof: strings.Repeat("00", ed25519.SignatureSize)}
	if err := wrong.checkProof(b.Manifest, key, 1, v); !errors.Is(err, backup.ErrSubstituted) {
		t.Errorf("a wrong proof: got %v, want ErrSubstituted", err)
	}
	if err := (hostReply{nonce: wrong.nonce}).checkProof(b.Manifest, key, 1, v); err != nil {
		t.Errorf("the backup of a host of 0.14.0 is not kept: %v", err)
	}
	if err := v.checkComplete(); err == nil || !strings.Contains(err.Error(), "update the host") {
		t.Errorf("the result without a proof = %v, want an error that names the update", err)
	}
}

// A revoked build knows the key of the backups from before the rotation, and can sign a new nonce for one of them.
func TestProofOfAnOldKeyFails(t *testing.T) {
	t.Parallel()
	b, _ := backUpOneStore(t)
	key, nonce := ed25519.NewKeyFromSeed(make([]byte, 32)), []byte("nonce")
	proof := ed25519.Sign(key, framing.Fields("claviger/backup/request/v1", b.Signature, nonce))
	reply := hostReply{nonce: nonce, proof: hex.EncodeToString(proof)}
	for newestKey, wantFailure := range map[uint64]bool{1: false, 2: true} {
		v := newReport("b", b)
		if err := reply.checkProof(b.Manifest, key.Public().(ed25519.PublicKey), newestKey, v); err != nil {
			t.Fatal(err)
		}
		if err := v.checkComplete(); (err != nil) != wantFailure {
			t.Errorf("a proof of key version 1 while the newest is %d: got %v, want failure = %t", newestKey, err, wantFailure)
		}
	}
}
