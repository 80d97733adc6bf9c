package workloadkeys_test

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/govern"
)

// A host publishes the check value of its stored copy of a shared key. A new host derives the same key if the copy is an older version of
// the policy's key. If the copy came from another constraint, the new host gets ErrOnlyInCopy instead of a different key.
func TestHostsGetTheCopiedKeyOrARefusal(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	host := func(name string) *workloadkeys.Shared {
		return &workloadkeys.Shared{Source: s.policy, Name: name, Purpose: "raw/32", First: 2}
	}
	rotated, handed := must[secret.Key](t)(s.policy.At(ctx, "rotated", "raw/32", 1)), must[secret.Key](t)(s.image.At(ctx, "handed", "raw/32", 1))
	s.mustSucceed(s.changeVersions(govern.RotateKeys, 2, false), host("rotated").Publish(ctx, rotated, 1), host("handed").Publish(ctx, handed, 0), host("handed").Publish(ctx, handed, 0))
	if _, key, err := host("rotated").Derive(ctx, true); err != nil || !key.Equal(rotated) {
		t.Errorf("a new host does not derive the copied key: %v", err)
	}
	for _, withKey := range []bool{true, false} {
		if _, _, err := host("handed").Derive(ctx, withKey); !errors.Is(err, workloadkeys.ErrOnlyInCopy) {
			t.Errorf("a new host, after a handover: %v; want ErrOnlyInCopy", err)
		}
	}
	if err := host("handed").Publish(ctx, rotated, 0); !errors.Is(err, workloadkeys.ErrOnlyInCopy) {
		t.Errorf("a host with another copy: %v; want ErrOnlyInCopy", err)
	}
}
