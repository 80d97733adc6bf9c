package state

import (
	"bytes"
	"errors"
	"testing"
)

// A replay confirms every log head that a receipt could show, and rejects the heads of a fork or of a longer log. A head from
// before the snapshot cannot be checked, unless the snapshot's Merkle peaks determine it.
func TestHeads(t *testing.T) {
	t.Parallel()
	start := []Entry{genesisEntry(t), rootsEntry(1, 1), collateralEntry(1), admitEntry()}
	h, fork := NewHeads(), NewHeads()
	for i, e := range start {
		h.Apply(uint64(i+1), mustEncode(t, e))
		fork.Apply(uint64(i+1), mustEncode(t, e))
	}
	var shown []Head // as receipts have them
	apply := func(m interface{ Apply(uint64, []byte) any }, index uint64, leaf byte) Head {
		e := releaseEntry(1)
		e.Leaf = [32]byte{leaf, 1}
		got, ok := m.Apply(index, mustEncode(t, e)).(Released)
		if !ok {
			t.Fatal("the key release was rejected")
		}
		return Head{got.Size, got.Root}
	}
	var middle []byte
	for i := range uint64(40) {
		shown = append(shown, apply(h, 5+i, byte(i)))
		if i == 20 {
			middle = snapshotBytes(t, h.Machine)
		}
	}
	apply(fork, 5, 0)
	forked := apply(fork, 6, 99)
	for _, head := range append(shown, Head{1, headOf(t, start).Root}) {
		if err := h.Check(head.Size, head.Root); err != nil {
			t.Errorf("size %d: %v, want no error", head.Size, err)
		}
	}
	if err := h.Check(forked.Size, forked.Root); !errors.Is(err, ErrOtherLog) {
		t.Errorf("a fork: %v, want ErrOtherLog", err)
	}
	if err := h.Check(42, [32]byte{1}); !errors.Is(err, ErrBelow) {
		t.Errorf("newer: %v, want ErrBelow", err)
	}
	for _, size := range []uint64{0, 1 << 63} {
		if err := h.Check(size, [32]byte{}); !errors.Is(err, ErrOtherLog) {
			t.Errorf("a head of %d leaves: %v, want ErrOtherLog", size, err)
		}
	}

	// This archive begins at a snapshot, and lacks the last ten releases.
	late := NewHeads()
	if err := late.Restore(bytes.NewReader(middle)); err != nil {
		t.Fatal(err)
	}
	for i := uint64(21); i < 30; i++ {
		apply(late, 5+i, byte(i))
	}
	counts := map[error]int{}
	for i, head := range shown { // size is i+2; the snapshot has 22 = 16+4+2 leaves
		err := late.Check(head.Size, head.Root)
		want := error(nil)
		switch size := i + 2; {
		case size > 31:
			want = ErrBelow
		case size < 22 && size != 16 && size != 20:
			want = ErrUnseen
		}
		if !errors.Is(err, want) {
			t.Errorf("size %d: %v, want %v", head.Size, err, want)
		}
		counts[want]++
		head.Root[5] ^= 1
		if err := late.Check(head.Size, head.Root); want == nil && !errors.Is(err, ErrOtherLog) {
			t.Errorf("size %d, another root: %v, want ErrOtherLog", head.Size, err)
		}
	}
	if counts[nil] != 12 || counts[ErrBelow] != 10 || counts[ErrUnseen] != 18 {
		t.Errorf("heads by result = %v, want 12 confirmed, 10 ErrBelow and 18 ErrUnseen", counts)
	}
	if err := late.Restore(bytes.NewReader(nil)); !errors.Is(err, ErrSnapshot) || late.Check(shown[29].Size, shown[29].Root) != nil {
		t.Errorf("a failed restore: %v, want ErrSnapshot and the heads kept", err)
	}
}

// headOf is the head after the entries.
func headOf(t *testing.T, entries []Entry) Head { return machineWith(t, entries...).View().Log }

// After a recovery, the known heads begin with the first leaf of the new epoch.
func TestHeadsOfARecovery(t *testing.T) {
	t.Parallel()
	source := machineWithHistory(t)
	p := planRecovery(t, source)
	p.keys = operatorKeys[:2]
	h := NewHeads()
	h.Apply(1, mustEncode(t, p.recoverEntry()))
	for i, e := range p.partEntries(300) {
		h.Apply(uint64(i+2), mustEncode(t, e))
	}
	now := h.View().Log
	if err := h.Check(now.Size, now.Root); err != nil || now.Size != source.View().Log.Size+1 {
		t.Errorf("the first leaf: %v, want a known head, one leaf after the source's", err)
	}
	if err := h.Check(now.Size+1, now.Root); !errors.Is(err, ErrBelow) {
		t.Errorf("check a later head: %v, want ErrBelow", err)
	}
	if err := h.Check(now.Size-1, [32]byte{1}); !errors.Is(err, ErrUnseen) && !errors.Is(err, ErrOtherLog) {
		t.Errorf("check a wrong earlier head: %v, want ErrUnseen or ErrOtherLog", err)
	}
}
