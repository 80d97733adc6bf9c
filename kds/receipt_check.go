package kds

import (
	"crypto/ed25519"
	"fmt"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// HoldReceipt compares a receipt with the Raft history from which a recovery would continue. The caller has replayed that history
// into h. HoldReceipt returns nil if the history contains the key release that the receipt proves.
//
// If the error is state.ErrBelow (the history ends too early) or state.ErrOtherLog (it has other entries), the cluster must not be
// recovered from that history. The error state.ErrUnseen means that the history begins after the receipt, so the check has no
// result. Other errors mean that the receipt is not valid for this cluster. The returned record lets the caller show which key
// release would be lost.
func HoldReceipt(h *state.Heads, r *api.Receipt, identity ed25519.PublicKey, clusterID api.ID) (*api.Record, error) {
	record, err := r.Verify(identity, clusterID)
	if err != nil {
		return nil, err
	}
	if epoch := h.View().Epoch; r.Epoch > epoch {
		return record, fmt.Errorf("%w: the receipt belongs to epoch %d, the history to epoch %d", state.ErrBelow, r.Epoch, epoch)
	}
	return record, h.Check(r.TreeSize, r.RootHash)
}

// HoldFinal is like HoldReceipt, for a final checkpoint, which a node signs after the operators have ended the epoch. It checks
// that the history does not end before that checkpoint. Its errors are the same as those of HoldReceipt.
func HoldFinal(h *state.Heads, f *api.SignedFinal, identity ed25519.PublicKey, clusterID api.ID) error {
	if err := f.Verify(identity, clusterID); err != nil {
		return err
	}
	c := f.Checkpoint
	v := h.View()
	switch {
	case c.Epoch > v.Epoch:
		return fmt.Errorf("%w: the final checkpoint belongs to epoch %d, the history to epoch %d", state.ErrBelow, c.Epoch, v.Epoch)
	case c.Epoch == v.Epoch && !v.Ended:
		return fmt.Errorf("%w: server %s has applied the end of epoch %d, which the history does not contain", state.ErrBelow, c.ServerID, c.Epoch)
	}
	return h.Check(c.LogSize, c.LogRoot)
}
