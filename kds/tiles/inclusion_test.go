package tiles

import (
	"errors"
	"math"
	"testing"
)

func TestLeafCheckerAcrossRecoveries(t *testing.T) {
	first := (&log{}).growTo(t, "", 300)
	second := first.copyPrefix(280).growTo(t, "epoch 2", 290) // never published
	third := second.copyPrefix(285).growTo(t, "epoch 3", 310)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: first})
	mustPublish(t, p, &fakeNode{t: t, epoch: 3, log: third})
	checkLeaf, err := watcherOf(t, p).LeafChecker(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		epoch, index uint64
		leaf         [32]byte
		want         error
	}{
		"kept":                            {1, 0, first.leaves[0], nil},
		"published, and then lost":        {1, 299, first.leaves[299], nil},
		"published only by a later epoch": {2, 284, second.leaves[284], nil},
		"lost before it was published":    {2, 285, second.leaves[285], ErrUnpublished},
		"at another index":                {1, 1, first.leaves[0], ErrOtherLog},
		"beyond the end":                  {3, math.MaxUint64, first.leaves[0], ErrUnpublished},
		"of a future epoch":               {4, 0, first.leaves[0], ErrUnpublished},
	} {
		if err := checkLeaf(c.epoch, c.index, c.leaf); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}
