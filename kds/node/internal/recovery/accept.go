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

// acceptedStatement is a statement that this enclave may act on.
type acceptedStatement struct {
	statement   *api.RecoveryStatement
	approvals   *Approvals
	sourceState []byte
	sourceView  state.View
	secrets     *kds.Secrets // the secrets of the source; nil until a survivor has handed them over
	loss        string       // the loss that was known at the first check
	incarnation uint64       // of this boot in its slot
	evidence    ratls.Evidence
}

// acceptApprovals checks the operators' statement against the present findings, and stops the survivors that it names.
func (r *recovery) acceptApprovals(ctx context.Context, brought *Approvals) (*acceptedStatement, error) {
	s, err := api.ParseRecovery(brought.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	operators := r.manifest.Operators
	if h := findHistory(r.histories, s.Source.ServerID); h != nil { // checkStatement refuses an unknown source later
		operators = h.Outcome.Machine.View().Operators
	}
	if err := s.Check(r.ClusterID, &operators, brought.Approvals); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	// A statement names one boot, and a boot ends with its process. So a statement can open an epoch only once.
	if s.Enclave != r.Self {
		return nil, fmt.Errorf("%w: the operators have signed for enclave %.16s, this one is %.16s; each restart creates a new enclave identity, which needs a new statement",
			ErrRefused, s.Enclave, r.Self)
	}
	if err := s.CheckTerms(cmp.Or(brought.Terms, &api.SignedAdmin{}).Statement); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	// Check everything before a live server stops for this statement. Check again afterwards, because more archives may be
	// decrypted by then.
	d := &acceptedStatement{statement: s, approvals: brought}
	if err := r.checkStatement(ctx, d, false); err != nil {
		return nil, err
	}
	if len(r.Survivors) == 0 {
		return d, nil
	}
	if err := r.checkRootsGiver(s); err != nil {
		return nil, err
	}
	if err := r.survivors.checkDestroyed(ctx, s); err != nil {
		return nil, err
	}
	if err := r.stopSurvivors(ctx, brought, s); err != nil {
		return nil, err
	}
	r.gatherHistories(ctx)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := r.checkStatement(ctx, d, true); err != nil {
		return nil, err
	}
	return d, nil
}

// checkStatement compares the statement with the present findings. The argument stopped means that the survivors have been
// asked to stop.
func (r *recovery) checkStatement(ctx context.Context, d *acceptedStatement, stopped bool) error {
	s := d.statement
	h := findHistory(r.histories, s.Source.ServerID)
	if h == nil {
		return fmt.Errorf("%w: no history of server %.16s can be used%s", ErrRefused, s.Source.ServerID, r.problemsOf(s.Source.ServerID))
	}
	if s.Source != h.Outcome.Source {
		return fmt.Errorf("%w: the archive of server %.16s is not the one that the operators have signed", ErrRefused, s.Source.ServerID)
	}
	if d.secrets = r.roots.secretsFor(h); stopped && d.secrets == nil {
		return fmt.Errorf("%w: the roots of that history have not been restored", ErrRefused)
	}
	if err := r.roots.checkHeldFor(h); err != nil {
		return err
	}
	if err := r.checkHandover(d.secrets, h); stopped && err != nil {
		return err
	}
	if want := r.roots.generationFor(h) + 1; s.Generation != want {
		return fmt.Errorf("%w: root generation %d is next, the statement says %d", ErrRefused, want, s.Generation)
	}
	// Read the receipts again, because a new receipt may have arrived since the report.
	if err := r.readReceipts(); err != nil {
		return err
	}
	loss := h.describeLoss(r.newest, r.histories)
	if err := errors.Join(r.checkMayBeSource(h), r.checkEpoch(s), r.checkFates(s, h, stopped), checkLoss(s, loss)); err != nil {
		return err
	}
	// Some archives could not be decrypted when the operators signed, and are readable now. The operators have accepted only
	// the loss that they were shown.
	if stopped && loss != "" && loss != d.loss {
		return fmt.Errorf("%w: more data would be lost than was known when this was signed: %s; check the new report, and sign a statement for a higher epoch", ErrRefused, loss)
	}
	d.loss = loss
	return r.prepareFirstMember(ctx, d, h)
}

func (r *recovery) problemsOf(id api.ID) (why string) {
	for _, h := range r.histories {
		if h.Server == id && h.Problem != "" {
			why += ": " + h.Problem
		}
	}
	return why
}

// checkEpoch refuses an epoch if any history has reached it already. One record that decrypts proves the epoch of its
// archive, even if the rest of the archive is broken.
func (r *recovery) checkEpoch(s *api.RecoveryStatement) error {
	for _, h := range r.histories {
		if h.Epoch >= s.Epoch {
			return fmt.Errorf("%w: epoch %d was already used: archive %s belongs to epoch %d", ErrRefused, s.Epoch, h.Path, h.Epoch)
		}
	}
	return nil
}

// checkFates requires that the statement gives a fate (stopped, destroyed or lost) for every server that could still
// acknowledge an entry. The fate "stopped" needs proof. The proof is the server's final checkpoint, or its answer on an
// authenticated channel. A live server needs no proof until the survivors have been asked to stop.
//
// A server needs no fate if the source history has removed it. Such a server appears only in its own archive. That archive
// may become readable only after the operators have signed and the survivor has stopped.
func (r *recovery) checkFates(s *api.RecoveryStatement, source *History, asked bool) error {
	for _, server := range r.knownServers() {
		if !NeedsFate(server, source.Epoch) {
			continue
		}
		i := slices.IndexFunc(s.Old, func(o api.OldServer) bool { return o.ServerID == server.ServerID })
		switch {
		case i < 0 && !server.Alive && source.hasDroppedServer(server.ServerID):
		case i < 0:
			return fmt.Errorf("%w: the statement does not declare the fate of server %.16s of slot %s", ErrRefused, server.ServerID, server.Slot)
		case server.ServerID == s.Source.ServerID && server.Alive && s.Old[i].Fate != api.FateStopped:
			return fmt.Errorf("%w: server %.16s of slot %s is running and is the source; it hands nothing over unless the statement declares it stopped",
				ErrRefused, server.ServerID, server.Slot)
		case s.Old[i].Fate == api.FateStopped && server.Alive && asked && !server.Stopped && !server.Final:
			return fmt.Errorf("%w: server %.16s of slot %s is declared stopped, but is still running", ErrRefused, server.ServerID, server.Slot)
		case s.Old[i].Fate == api.FateStopped && !server.Final && !server.Alive:
			return fmt.Errorf("%w: server %.16s of slot %s is declared stopped, but its final checkpoint is missing; without one, declare it destroyed or lost",
				ErrRefused, server.ServerID, server.Slot)
		}
	}
	return nil
}

// checkLoss refuses to lose entries that another history shows, unless the operators explicitly accept the loss.
func checkLoss(s *api.RecoveryStatement, loss string) error {
	if loss != "" && !s.AcceptsEntries() {
		return fmt.Errorf("%w: %s; recover from another history, or explicitly accept that its entries are lost", ErrRefused, loss)
	}
	return nil
}

// prepareFirstMember takes the source's state, and checks that this boot can be the first member of the new epoch. Nothing
// has been written yet.
func (r *recovery) prepareFirstMember(ctx context.Context, d *acceptedStatement, h *History) (err error) {
	if d.sourceState, err = replay.Snapshot(h.Outcome.Machine.Machine); err != nil {
		return err
	}
	d.sourceView = h.Outcome.Machine.View()
	evidence, verified, err := r.Node.Evidence(ctx) // fresh evidence, because the operators may have taken days
	if err != nil {
		return err
	}
	constraints, version := d.sourceView.NodePolicyText, d.sourceView.NodePolicy
	if d.approvals.NodePolicy != nil {
		p, err := r.checkNewNodePolicy(d)
		if err != nil {
			return err
		}
		constraints, version = p.Constraints, p.Version
	}
	if state.NamesAWS(constraints) && !d.sourceView.AWS {
		return fmt.Errorf("%w: this history does not allow AWS; recover on another kind of machine, without a constraint for AWS, "+
			"and then run 'claviger cluster aws --allow'", ErrRefused)
	}
	if err := nodepolicy.Check(constraints, verified, r.Node.Now()); err != nil {
		return fmt.Errorf("%w: the node policy of the history, version %d: %w", ErrRefused, version, err)
	}
	d.evidence = evidence
	members := d.sourceView.Members
	if terms := d.termsEntry(); terms != nil {
		if members, err = h.Outcome.Machine.TryTerms(d.statement, terms); err != nil {
			return fmt.Errorf("%w: %w", ErrRefused, err)
		}
	}
	d.incarnation, err = incarnationIn(members, r.Slot, verified.Claims().Platform.ID())
	return err
}

// termsEntry returns the log entry for the recovery's terms, or nil if no terms came with the statement.
func (d *acceptedStatement) termsEntry() *state.RecoverTerms {
	if d.approvals.Terms == nil {
		return nil
	}
	return &state.RecoverTerms{Terms: d.approvals.Terms.Statement, Approvals: d.approvals.Terms.Approvals}
}

// checkNewNodePolicy returns the node policy with which the operators allow this build. It must be signed for the new
// epoch, with the next version and sequence number after the source's.
func (r *recovery) checkNewNodePolicy(d *acceptedStatement) (p api.NodePolicy, err error) {
	signed := api.SignedAdmin{Statement: d.approvals.NodePolicy.Statement, Approvals: d.approvals.NodePolicy.Approvals}
	raw, err := api.NextMandate(d.sourceView.NodePolicySigned, &signed)
	if err == nil {
		p, err = api.ParseNodePolicy(r.manifest, r.ClusterID, raw)
	}
	if err != nil {
		return p, fmt.Errorf("%w: the node policy that comes with the statement: %w", ErrRefused, err)
	}
	if p.Epoch != d.statement.Epoch || p.Sequence != d.sourceView.Sequence+1 || p.Version != d.sourceView.NodePolicy+1 {
		return p, fmt.Errorf("%w: the node policy that comes with the statement is version %d by statement %d of epoch %d, and version %d by statement %d of epoch %d comes next",
			ErrRefused, p.Version, p.Sequence, p.Epoch, d.sourceView.NodePolicy+1, d.sourceView.Sequence+1, d.statement.Epoch)
	}
	return p, nil
}

// incarnationIn returns the incarnation that this boot will have in its slot. Any slot is allowed, because the operators
// sign for this very boot. Only a machine that already has a slot must keep it.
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

// buildEpoch makes the new epoch. Its log starts with the operators' statement and the old state.
func (r *recovery) buildEpoch(d *acceptedStatement) (*Epoch, error) {
	r.roots.logLeftBehind(r.Log, d.sourceView, d.secrets)
	secrets, err := r.nextSecrets(d)
	if err != nil {
		return nil, err
	}
	// The epoch can start at this build's level, because every other member must join anew, with a build that knows the
	// level.
	begin := &state.Recover{Level: r.Level, Manifest: r.Manifest, IdentityKey: r.IdentityKey, Statement: d.approvals.Statement,
		Approvals: d.approvals.Approvals, Size: uint64(len(d.sourceState)), SHA256: d.statement.Source.StateSHA256}
	entries := []state.Entry{begin}
	if !r.manifest.Operators.Equal(&d.sourceView.Operators) {
		entries[0] = &state.RecoverMandated{Recover: *begin, Mandate: d.sourceView.NodePolicySigned}
	}
	at := 0
	for part := range slices.Chunk(d.sourceState, state.MaxPart) {
		entries = append(entries, &state.RecoverPart{Offset: uint64(at), Data: part})
		at += len(part)
	}
	if terms := d.termsEntry(); terms != nil {
		entries = append(entries, terms)
	}
	var then []state.Entry
	if p := d.approvals.NodePolicy; p != nil {
		then = []state.Entry{&state.Operate{Statement: p.Statement, Approvals: p.Approvals}}
	}
	return &Epoch{Then: then, Statement: d.statement, Secrets: secrets, RecoveryKey: d.sourceView.RecoveryKey, Incarnation: d.incarnation, Evidence: d.evidence, Entries: entries}, nil
}
