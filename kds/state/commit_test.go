package state

import (
	"context"
	"errors"
	"testing"
)

func TestCommit(t *testing.T) {
	t.Parallel()
	m := New()
	down := errors.New("no quorum")
	submit := func(err error) Submit {
		return func(_ context.Context, entry []byte) (uint64, any, error) {
			if err != nil {
				return 0, Founded{}, err
			}
			index := m.Applied() + 1
			return index, m.Apply(index, entry), nil
		}
	}
	if _, err := Commit[Founded](t.Context(), submit(nil), new(Genesis)); !errors.Is(err, ErrEntry) || m.Applied() != 0 {
		t.Errorf("commit a malformed entry: %v, want ErrEntry and nothing applied", err)
	}
	if _, err := Commit[Founded](t.Context(), submit(down), genesisEntry(t)); !errors.Is(err, down) {
		t.Errorf("a proposal that fails: %v, want %v", err, down)
	}
	if got, err := Commit[Founded](t.Context(), submit(nil), genesisEntry(t)); err != nil || got.ClusterID != m.View().ClusterID {
		t.Errorf("commit the genesis: %v, %v, want the cluster's id", got, err)
	}
	if _, err := Commit[Founded](t.Context(), submit(nil), genesisEntry(t)); !errors.Is(err, ErrFounded) {
		t.Errorf("a rejected entry: %v, want ErrFounded", err)
	}
	if got, err := Commit[Put](t.Context(), submit(nil), rootsEntry(1, 1)); err == nil {
		t.Errorf("Commit with the wrong result type = %v, want an error", got)
	}
}
