package recovery

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
)

// look reads receipts and final checkpoints, which may have come or gone.
func (r *recovery) look() error {
	now, err := readProofs(r.Receipts, r.Finals, r.IdentityKey, r.ClusterID)
	if err != nil {
		return err
	}
	if err := now.keep(r.seen); err != nil {
		return err
	}
	r.seen = now
	return nil
}

// gather puts together all histories that count now: a server that lives speaks
// for itself, and its own archive says nothing beyond it.
func (r *recovery) gather(ctx context.Context) {
	r.openArchives(ctx)
	r.leaveOut()
	r.past = nil
	for _, s := range r.alive.List {
		if s.History != nil {
			r.past = append(r.past, s.History)
		}
	}
	for _, h := range r.disks {
		if h.Problem == "" && r.alive.of(h.Server) != nil {
			shadow := *h
			shadow.unusable(errors.New("its server lives, and its memory is in this report"))
			h = &shadow
		}
		r.past = append(r.past, h)
	}
	if h := r.roots.hiddenEpoch(r.past); h != nil {
		r.past = append(r.past, h)
	}
	if len(r.Survivors) > 0 {
		r.newest = compare(r.past)
	} else if r.newest == nil { // archives do not change
		r.newest = compare(r.past)
		for _, h := range r.past {
			h.log = nil // not needed while people read
		}
	}
}

// leaveOut takes the word from survivors of code that operators have expelled: it
// was accepted by a policy of before, and some history shows a newer one, signed.
// Neither what such a server holds nor that it has stopped is believed. A later
// epoch that went on without that policy does not lift it: expelled code has held
// the keys to make one up. Who names archives can leave out those of epochs that
// were left behind.
func (r *recovery) leaveOut() {
	learn := func(h *History) {
		if h == nil || h.Problem != "" {
			return
		}
		signed := h.Outcome.Machine.View().NodePolicySigned
		if p, err := api.ParseNodePolicy(r.manifest, r.ClusterID, signed); err == nil {
			r.Node.Learn(p, signed)
		}
	}
	for _, h := range r.disks {
		if r.looked { // else the survivor that this would leave out has the only roots
			learn(h)
		}
	}
	for _, s := range r.alive.List {
		learn(s.History)
	}
	p := r.Node.Policy()
	for _, s := range r.alive.List {
		if !s.known() {
			continue
		}
		if err := nodepolicy.Check(p.Constraints, s.verified, r.Node.Now()); errors.Is(err, nodepolicy.ErrCode) {
			s.History.unusable(fmt.Errorf("the operators have expelled its code, by version %d of the node policy, of epoch %d, which another history shows; "+
				"if a recovery has left that epoch behind, start again and do not name its archives: %w", p.Version, p.Epoch, err))
		}
	}
}
