package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/kds/state"
)

// decision is a statement that this enclave may act on.
type decision struct {
	statement *api.RecoveryStatement
	brought   *Approvals
	state     []byte // of the source
	view      state.View
	secrets   *kds.Secrets // those of the source; nil before a survivor has handed them over
	loss      string       // what is lost by what was known when it was judged first
	next      uint64       // our incarnation in our slot
	evidence  ratls.Evidence
}

// accept judges what the operators have brought, by what is known now.
func (r *recovery) accept(ctx context.Context, brought *Approvals) (*decision, error) {
	s, err := api.ParseRecovery(brought.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	operators := r.manifest.Operators
	if h := find(r.past, s.Source.ServerID); h != nil { // else judge refuses
		operators = h.Outcome.Machine.View().Operators
	}
	if err := s.Check(r.ClusterID, &operators, brought.Approvals); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	// One manifest opens one epoch, once: this boot ends with its process (finding
	// 2 of raftstore/model).
	if s.Enclave != r.Self {
		return nil, fmt.Errorf("%w: the operators have signed for enclave %.16s, this one is %.16s; each restart is another enclave, and needs a statement of its own",
			ErrRefused, s.Enclave, r.Self)
	}
	if err := s.CheckTerms(cmp.Or(brought.Terms, &api.SignedAdmin{}).Statement); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	// All that can be known is looked at before a live server gives up its place for
	// this, and all of it again afterwards: by then archives may have been opened.
	d := &decision{statement: s, brought: brought}
	if err := r.judge(ctx, d, false); err != nil {
		return nil, err
	}
	if len(r.Survivors) == 0 {
		return d, nil
	}
	if err := r.checkGiver(s); err != nil {
		return nil, err
	}
	if err := r.alive.checkDestroyed(ctx, s); err != nil {
		return nil, err
	}
	if err := r.stopAll(ctx, brought, s); err != nil {
		return nil, err
	}
	r.gather(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := r.judge(ctx, d, true); err != nil {
		return nil, err
	}
	return d, nil
}

// judge holds the statement to what is known now. Stopped says that survivors
// have been asked to stop.
func (r *recovery) judge(ctx context.Context, d *decision, stopped bool) error {
	s := d.statement
	h := find(r.past, s.Source.ServerID)
	if h == nil {
		return fmt.Errorf("%w: no history of server %.16s can be used%s", ErrRefused, s.Source.ServerID, r.whyNot(s.Source.ServerID))
	}
	if s.Source != h.Outcome.Source {
		return fmt.Errorf("%w: the archive of server %.16s is not the one that the operators have signed", ErrRefused, s.Source.ServerID)
	}
	if d.secrets = r.roots.of(h); stopped && d.secrets == nil {
		return fmt.Errorf("%w: nobody has given back the roots of that history", ErrRefused)
	}
	if err := r.roots.check(h); err != nil {
		return err
	}
	if err := r.checkHandover(d.secrets, h); stopped && err != nil {
		return err
	}
	if want := r.roots.generationFor(h) + 1; s.Generation != want {
		return fmt.Errorf("%w: root generation %d is next, the statement says %d", ErrRefused, want, s.Generation)
	}
	// Asked again now: a receipt may have come since the report (finding 1).
	if err := r.look(); err != nil {
		return err
	}
	loss := h.loss(r.newest, r.past)
	if err := errors.Join(r.mayContinue(h), r.checkEpoch(s), r.checkFates(s, h, stopped), checkLoss(s, loss)); err != nil {
		return err
	}
	// Archives that were closed when people signed are open now. Their words are
	// about what they were shown.
	if stopped && loss != "" && loss != d.loss {
		return fmt.Errorf("%w: more is lost than was to be seen when this was signed: %s; look at the new report, and sign a statement for a higher epoch", ErrRefused, loss)
	}
	d.loss = loss
	return r.prepare(ctx, d, h)
}

// whyNot is what is wrong with the histories of a server, if there are any.
func (r *recovery) whyNot(id api.ID) (why string) {
	for _, h := range r.past {
		if h.Server == id && h.Problem != "" {
			why += ": " + h.Problem
		}
	}
	return why
}

// checkEpoch refuses an epoch that has been, as far as anything shown here knows:
// one record that opened says so, whatever has become of the rest.
func (r *recovery) checkEpoch(s *api.RecoveryStatement) error {
	for _, h := range r.past {
		if h.Epoch >= s.Epoch {
			return fmt.Errorf("%w: epoch %d has been: archive %s is of epoch %d", ErrRefused, s.Epoch, h.Path, h.Epoch)
		}
	}
	return nil
}

// checkFates wants a word on every server that could still acknowledge
// something, and proof where the word is that it was stopped: its final checkpoint,
// or its own answer over a channel to its key. Before survivors are asked, one
// that lives may still give it.
//
// A server that the source has outlived needs no word. Only its archive names it, and
// an archive may open after the operators have signed and the survivor has stopped.
func (r *recovery) checkFates(s *api.RecoveryStatement, source *History, asked bool) error {
	for _, server := range r.servers() {
		if !server.Counts(source.Epoch) {
			continue
		}
		i := slices.IndexFunc(s.Old, func(o api.OldServer) bool { return o.ServerID == server.ServerID })
		switch {
		case i < 0 && !server.Alive && source.outlived(server.ServerID):
		case i < 0:
			return fmt.Errorf("%w: the operators do not say what became of server %.16s of slot %s", ErrRefused, server.ServerID, server.Slot)
		case server.ServerID == s.Source.ServerID && server.Alive && s.Old[i].Fate != api.FateStopped:
			return fmt.Errorf("%w: server %.16s of slot %s lives and is to be the source; it hands nothing over unless the statement says that it is stopped",
				ErrRefused, server.ServerID, server.Slot)
		case s.Old[i].Fate == api.FateStopped && server.Alive && asked && !server.Stopped && !server.Final:
			return fmt.Errorf("%w: server %.16s of slot %s is said to be stopped, and lives", ErrRefused, server.ServerID, server.Slot)
		case s.Old[i].Fate == api.FateStopped && !server.Final && !server.Alive:
			return fmt.Errorf("%w: server %.16s of slot %s is said to be stopped, and its final checkpoint has not been shown; without one it is destroyed or lost",
				ErrRefused, server.ServerID, server.Slot)
		}
	}
	return nil
}

// checkLoss keeps operators from losing what was shown beside the source, unless
// they say in words that they accept it.
func checkLoss(s *api.RecoveryStatement, loss string) error {
	if loss != "" && !s.AcceptsEntries() {
		return fmt.Errorf("%w: %s; recover from another, or accept in words that its entries are lost", ErrRefused, loss)
	}
	return nil
}

// prepare takes the source's state and sees that this boot can be the first
// member of the new epoch, before anything is written.
func (r *recovery) prepare(ctx context.Context, d *decision, h *History) (err error) {
	if d.state, err = replay.Snapshot(h.Outcome.Machine.Machine); err != nil {
		return err
	}
	d.view = h.Outcome.Machine.View()
	evidence, verified, err := r.Node.Evidence(ctx) // of now: people may have taken days
	if err != nil {
		return err
	}
	constraints, version := d.view.NodePolicyText, d.view.NodePolicy
	if d.brought.NodePolicy != nil {
		p, err := r.admitted(d)
		if err != nil {
			return err
		}
		constraints, version = p.Constraints, p.Version
	}
	if err := nodepolicy.Check(constraints, verified, r.Node.Now()); err != nil {
		return fmt.Errorf("%w: the node policy of the history, version %d: %w", ErrRefused, version, err)
	}
	d.evidence = evidence
	members := d.view.Members
	if terms := d.terms(); terms != nil {
		if members, err = h.Outcome.Machine.TryTerms(d.statement, terms); err != nil {
			return fmt.Errorf("%w: %w", ErrRefused, err)
		}
	}
	d.next, err = incarnationIn(members, r.Slot, verified.Claims().Platform.ID())
	return err
}

// terms is the entry for the terms that came with the statement, or nil.
func (d *decision) terms() *state.RecoverTerms {
	if d.brought.Terms == nil {
		return nil
	}
	return &state.RecoverTerms{Terms: d.brought.Terms.Statement, Approvals: d.brought.Terms.Approvals}
}

// admitted is the node policy by which the operators let in this build. It is signed
// for the new epoch, to follow what the history has.
func (r *recovery) admitted(d *decision) (p api.NodePolicy, err error) {
	signed := api.SignedAdmin{Statement: d.brought.NodePolicy.Statement, Approvals: d.brought.NodePolicy.Approvals}
	raw, err := api.NextMandate(d.view.NodePolicySigned, &signed)
	if err == nil {
		p, err = api.ParseNodePolicy(r.manifest, r.ClusterID, raw)
	}
	if err != nil {
		return p, fmt.Errorf("%w: the node policy that comes with the statement: %w", ErrRefused, err)
	}
	if p.Epoch != d.statement.Epoch || p.Sequence != d.view.Sequence+1 || p.Version != d.view.NodePolicy+1 {
		return p, fmt.Errorf("%w: the node policy that comes with the statement is version %d by statement %d of epoch %d, and version %d by statement %d of epoch %d comes next",
			ErrRefused, p.Version, p.Sequence, p.Epoch, d.view.NodePolicy+1, d.view.Sequence+1, d.statement.Epoch)
	}
	return p, nil
}

// incarnationIn is the incarnation that this boot will have in its slot. Any slot will
// do, as the operators sign for this very boot, unless the machine has another.
func incarnationIn(members []state.Member, slot string, platform [32]byte) (uint64, error) {
	next := uint64(1)
	for _, m := range members {
		switch {
		case m.Slot != slot && m.PlatformID == platform:
			return 0, fmt.Errorf("%w: this machine has slot %s; configure that instead of %s", ErrRefused, m.Slot, slot)
		case m.Slot == slot:
			next = m.Incarnation + 1
		}
	}
	return next, nil
}

// epoch is what the decision comes to: its log starts with the operators'
// statement and the old state.
func (r *recovery) epoch(d *decision) (*Epoch, error) {
	r.roots.tellLeftBehind(r.Log, d.view, d.secrets)
	secrets, err := r.nextSecrets(d)
	if err != nil {
		return nil, err
	}
	// Who joins the new epoch starts anew, and with a build that knows this level.
	begin := &state.Recover{Level: r.Level, Manifest: r.Manifest, IdentityKey: r.IdentityKey, Statement: d.brought.Statement,
		Approvals: d.brought.Approvals, Size: uint64(len(d.state)), SHA256: d.statement.Source.StateSHA256}
	entries := []state.Entry{begin}
	if !r.manifest.Operators.Equal(&d.view.Operators) {
		entries[0] = &state.RecoverMandated{Recover: *begin, Mandate: d.view.NodePolicySigned}
	}
	at := 0
	for part := range slices.Chunk(d.state, state.MaxPart) {
		entries = append(entries, &state.RecoverPart{Offset: uint64(at), Data: part})
		at += len(part)
	}
	if terms := d.terms(); terms != nil {
		entries = append(entries, terms)
	}
	var then []state.Entry
	if p := d.brought.NodePolicy; p != nil {
		then = []state.Entry{&state.Operate{Statement: p.Statement, Approvals: p.Approvals}}
	}
	return &Epoch{Then: then, Statement: d.statement, Secrets: secrets, RecoveryKey: d.view.RecoveryKey, Incarnation: d.next, Evidence: d.evidence, Entries: entries}, nil
}
