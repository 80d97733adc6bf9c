package rootsecrets

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

func TestArchiveKeysFollowTheRootOfTheEpoch(t *testing.T) {
	secrets := must[*Secrets](t)
	key := func(s *Secrets) []byte { return must[secret.Key](t)(s.ArchiveKey([32]byte{1})).Reveal() }
	operators := &api.Operators{Threshold: 1, Keys: [][]byte{make([]byte, 32)}}
	first := secrets(GenerateSecrets())
	second := secrets(first.NextGeneration())
	third := secrets(second.NextEpoch(5, operators))
	if !bytes.Equal(key(first), key(second)) || bytes.Equal(key(first), key(third)) {
		t.Error("only NextEpoch may change the archive key, and it must")
	}
	raw := must[[]byte](t)(third.Reveal())
	back := secrets(ParseSecrets(raw, first.Identity().Public()))
	if !bytes.Equal(key(back), key(third)) || !slices.Equal(back.RootEpochs(), []uint64{0, 0, 5}) || !back.OpenedBy(operators) || back.OpenedBy(&api.Operators{}) {
		t.Errorf("after a round trip: root epochs %v, want [0 0 5] with the same archive key and operators", back.RootEpochs())
	}
	// Earlier releases decode secretsForm only. They must not take the new roots for roots without an archive key.
	if api.UnmarshalCanonical(raw, maxSecrets, new(secretsForm)) == nil || api.UnmarshalCanonical(must[[]byte](t)(second.Reveal()), maxSecrets, new(secretsForm)) != nil {
		t.Error("earlier releases must read exactly the secrets without origins")
	}
	for _, epoch := range []uint64{4, 5, api.MaxEpoch + 1} {
		if _, err := third.NextEpoch(epoch, operators); !errors.Is(err, ErrSecrets) {
			t.Errorf("epoch %d after epoch 5: got %v, want ErrSecrets", epoch, err)
		}
	}
	for epoch := uint64(api.MaxEpoch - maxGenerations); third.Generation() < maxGenerations; epoch++ {
		third = secrets(third.NextEpoch(epoch, operators))
	}
	secrets(ParseSecrets(must[[]byte](t)(third.Reveal()), first.Identity().Public())) // the largest secrets fit their limit
}
