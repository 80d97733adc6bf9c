package backup

import (
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/backup"
)

func TestBackupWithoutItsProofFails(t *testing.T) {
	t.Parallel()
	b, _ := backUpOneStore(t)
	key := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	v := newReport("b", b)

	wrong := hostReply{nonce: []byte("nonce"), proof: strings.Repeat("00", ed25519.SignatureSize)}
	if err := wrong.checkProof(b.Manifest, key, v); !errors.Is(err, backup.ErrSubstituted) {
		t.Errorf("a wrong proof: got %v, want ErrSubstituted", err)
	}
	if err := (hostReply{nonce: wrong.nonce}).checkProof(b.Manifest, key, v); err != nil {
		t.Errorf("the backup of a host of 0.14.0 is not kept: %v", err)
	}
	if err := v.checkComplete(); err == nil || !strings.Contains(err.Error(), "update the host") {
		t.Errorf("the result without a proof = %v, want an error that names the update", err)
	}
}
