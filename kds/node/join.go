package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tcb"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
)

const (
	joinDial      = 3 * time.Second // to one of the listed addresses: the machine behind it may be gone, and the next one is not
	joinBackoff   = 100 * time.Millisecond
	maxJoinWait   = 2 * time.Second
	maxRedirects  = 8
	progressEvery = 10 * time.Millisecond
)

// joiner gets this boot admitted to a cluster that exists.
type joiner struct {
	cfg       *Config
	listeners *listeners
	replica   *replica
	boot      *boot
	prover    *prover
	gate      *gate
	become    func(*kds.Secrets, *membership) error
	tune      *tuning
	log       *slog.Logger

	alone   atomic.Bool           // no member has answered for tune.joinPatience
	refused atomic.Pointer[error] // why the last round of questions did not end in an admission
}

// join asks the listed members, and the leaders they name, until one admits
// this boot, all refuse it for good or are refused, or ctx ends.
func (j *joiner) join(ctx context.Context) error {
	wait, heard := joinBackoff, time.Now()
	defer j.alone.Store(false)
	var last error
	begun, told := time.Now(), false
	for {
		hopeless := true // one address of a host's making must not stop us from asking the next
		var said error   // by a member, which counts for more than a machine that is off
		for _, addr := range j.addresses() {
			err := j.via(ctx, addr)
			if err == nil {
				return nil
			}
			if errors.Is(err, ErrSuperseded) || errors.Is(err, kds.ErrRoots) { // this boot holds what nobody must
				return err
			}
			if j.peerIsGone(addr, err) {
				continue
			}
			last, hopeless = err, hopeless && final(err)
			if fromMember(err) {
				heard, said = time.Now(), err
			}
			j.log.Info("not admitted", "via", addr, "reason", err)
		}
		if said == nil {
			said = last
		}
		j.refused.Store(&said)
		j.tellAlone(time.Since(heard) > j.tune.joinPatience)
		if j.replica.votes() { // the last word of the admission was lost, and this boot counts
			return nil
		}
		if hopeless {
			return last
		}
		if !told && time.Since(begun) > j.tune.joinPatience {
			told = j.tellPlatform(ctx)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), last)
		case <-j.replica.stopped():
			return j.replica.store.Load().Err()
		case <-time.After(wait):
			wait = min(2*wait, maxJoinWait)
		}
	}
}

// tellPlatform logs the id of this machine, and reports whether it could. Without a leader no refusal has the id, and the operators need it
// for the terms of a recovery.
func (j *joiner) tellPlatform(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, sourcePatience)
	defer cancel()
	_, verified, err := j.ownEvidence(ctx)
	if err == nil {
		j.log.Info("this node waits for its admission", "platform", api.ID(verified.Claims().Platform.ID()))
	}
	return err == nil
}

// ownEvidence makes evidence of this boot, and verifies it by the newest collateral.
func (j *joiner) ownEvidence(ctx context.Context) (ratls.Evidence, *attest.Verified, error) {
	ev, err := j.prover.prove(ctx, [64]byte{})
	if err != nil {
		return ratls.Evidence{}, nil, err
	}
	a, err := j.gate.judge.Assess(ctx, ev.Quote, ev.Collateral, evidence.ForChannel)
	if err != nil {
		return ratls.Evidence{}, nil, err
	}
	return ev, a.Verified(), nil
}

// tellAlone says so when no member answers any more, and takes it back when one does.
func (j *joiner) tellAlone(alone bool) {
	if j.alone.Swap(alone) != alone && alone {
		j.log.Error("NO MEMBER ANSWERS: none of the nodes in join can admit this boot. If most nodes have ended or were restarted at "+
			"the same time, as after a power cut, the majority is gone: "+lostMajority, "join", j.cfg.Join)
	}
}

// fromMember tells a refusal by a member, or of one, from silence and from nodes
// that wait to be admitted themselves. Who cannot prove itself has found somebody
// who wants a proof.
func fromMember(err error) bool {
	if errors.Is(err, errOwnEvidence) {
		return true
	}
	if r, ok := errors.AsType[*ratls.RefusedError](err); ok {
		return r.Code != ratls.CodeInternal
	}
	_, refused := errors.AsType[*RefusedError](err)
	return refused || errors.Is(err, ratls.ErrEvidence) || errors.Is(err, errLeaderUnfit)
}

// errLeaderUnfit is about a leader that this node refuses. Another one may lead
// in a moment: leaders of code that is not accepted any more hand over.
var errLeaderUnfit = errors.New("node: the cluster's present leader is refused")

// errLeaderDisagrees is about a leader that refuses evidence which another member has just accepted. Its host may have set its clock.
var errLeaderDisagrees = errors.New("node: only the leader refuses this boot's evidence")

// outOfDate reports whether this boot has refused a member for a date. The clock of a VM that has just started may be wrong.
func outOfDate(err error) bool {
	return errors.Is(err, attest.ErrClock) || errors.Is(err, pck.ErrValidity) || errors.Is(err, tcb.ErrValidity) ||
		errors.Is(err, snp.ErrExpired) || errors.Is(err, snp.ErrCRLExpired)
}

// final tells what another attempt cannot cure: a refusal of ours or of theirs.
func final(err error) bool {
	if errors.Is(err, errLeaderDisagrees) || outOfDate(err) {
		return false
	}
	if r, ok := errors.AsType[*RefusedError](err); ok {
		return !r.Retry
	}
	if r, ok := errors.AsType[*frame.Refusal](err); ok {
		return !r.Retry
	}
	if r, ok := errors.AsType[*ratls.RefusedError](err); ok {
		return r.Code != ratls.CodeInternal && r.Code != codeFirmware
	}
	if errors.Is(err, evidence.ErrStale) || errors.Is(err, errLeaderUnfit) || errors.Is(err, errBehind) {
		return false
	}
	return errors.Is(err, state.ErrHalted) || errors.Is(err, kds.ErrRoots) || errors.Is(err, ratls.ErrEvidence) || errors.Is(err, ratls.ErrClusterID) || errors.Is(err, ratls.ErrEpoch) ||
		errors.Is(err, ErrJoin) || errors.Is(err, ErrNotMember)
}

// via follows redirects from addr.
func (j *joiner) via(ctx context.Context, addr string) error {
	for hop := range maxRedirects {
		next, err := j.at(ctx, addr)
		if err != nil && hop > 0 && errors.Is(err, ErrNodePolicy) {
			return fmt.Errorf("%w: %w", errLeaderUnfit, err)
		}
		if r, ok := errors.AsType[*ratls.RefusedError](err); ok && hop > 0 && r.Code == ratls.CodeEvidence {
			return fmt.Errorf("%w: %w", errLeaderDisagrees, err)
		}
		if err != nil || next == "" {
			return err
		}
		addr = next
	}
	return fmt.Errorf("node: more than %d redirects", maxRedirects)
}

// at asks one member; next is set when it is not the leader.
func (j *joiner) at(ctx context.Context, addr string) (next string, err error) {
	raw, err := j.cfg.dial(ctx, addr, joinDial)
	if err != nil {
		return "", err
	}
	c, err := ratls.Client(ctx, raw, j.channel(protocolJoin))
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if m := j.replica.member.Load(); m != nil && m.Epoch < c.Peer().Epoch { // its peer address belongs to the earlier epoch, and cannot answer a leader of this one
		return "", fmt.Errorf("%w: this boot was admitted to epoch %d, and the cluster was recovered into epoch %d; start the node again", ErrJoin, m.Epoch, c.Peer().Epoch)
	}
	next, err = j.ask(ctx, c)
	if r, ok := errors.AsType[*frame.Refusal](err); ok {
		err = (*RefusedError)(r)
	}
	return next, err
}

// channel is for a boot that is no member yet, to one that hands over roots.
func (j *joiner) channel(protocol string) *ratls.Config {
	return &ratls.Config{Protocols: []string{protocol}, Fresh: []string{protocol}, ClusterID: j.gate.clusterID, Epoch: j.gate.minEpoch,
		Key: j.boot.key, Attest: j.prove, Verify: j.gate.member}
}

// prove says beside the evidence that this boot answers at its peer address.
func (j *joiner) prove(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := j.prover.proveAlone(ctx, reportData)
	ev.Attachment = []byte(reachLabel)
	return ev, err
}

// ask speaks join/1.
func (j *joiner) ask(ctx context.Context, c *ratls.Conn) (next string, err error) {
	if err := frame.Send(c, kindRequest, j.request()); err != nil {
		return "", err
	}
	k, body, err := frame.Receive(c)
	if err == nil && k == kindAskKey {
		if err = j.signMove(c); err == nil {
			k, body, err = frame.Receive(c)
		}
	}
	if err != nil {
		return "", err
	}
	if k == kindRedirect {
		var r joinRedirect
		if err := frame.Decode(k, body, kindRedirect, &r); err != nil {
			return "", err
		}
		if _, _, err := net.SplitHostPort(r.Addr); err != nil {
			return "", fmt.Errorf("%w: redirect to %.80q", ErrJoin, r.Addr)
		}
		return r.Addr, nil
	}
	var g joinGrant
	if err := frame.Decode(k, body, kindGrant, &g); err != nil {
		return "", err
	}
	return "", j.enter(ctx, c, &g)
}

func (j *joiner) request() joinRequest {
	return joinRequest{Version: 1, Slot: j.cfg.Slot, RaftAddr: j.listeners.peerAddr, APIAddr: j.listeners.apiAddr, Level: j.replica.level}
}

// enter takes the grant, follows the log to the target and waits for the vote.
func (j *joiner) enter(ctx context.Context, c *ratls.Conn, g *joinGrant) error {
	defer clear(g.Secrets)
	m, err := parseMembership(g.Statement, j.gate.clusterID, c.Peer().Epoch, j.replica.id)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoin, err)
	}
	if m.Slot != j.cfg.Slot || m.Epoch != c.Peer().Epoch {
		return fmt.Errorf("%w: the statement is for another slot or epoch", ErrJoin)
	}
	s, err := kds.ParseSecrets(g.Secrets, m.identity)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoin, err)
	}
	if err := j.become(s, m); err != nil {
		return err
	}
	if err := frame.Send(c, kindAck, joinIndex{}); err != nil {
		return err
	}
	var target joinIndex
	if err := frame.Expect(c, kindTarget, &target); err != nil {
		return err
	}
	if err := j.reportProgress(ctx, c, target.Index); err != nil {
		return err
	}
	var done joinIndex
	return frame.Expect(c, kindPromoted, &done)
}

// reportProgress tells the leader what has really been applied here.
func (j *joiner) reportProgress(ctx context.Context, c *ratls.Conn, target uint64) error {
	tick := time.NewTicker(progressEvery)
	defer tick.Stop()
	store := j.replica.store.Load()
	last := time.Now()
	for {
		at := store.AppliedIndex()
		if err := j.replica.machine.Halted(); err != nil { // it has not applied what the index says
			return err
		}
		if err := j.replica.secrets.Check(j.replica.view().GenerationIDs); err != nil {
			return fmt.Errorf("%w: what this member handed over is not the cluster's: %w", ErrJoin, err)
		}
		if at >= target || time.Since(last) > time.Second { // also when a snapshot keeps it where it is
			if err := frame.Send(c, kindProgress, joinIndex{Index: at}); err != nil {
				return err
			}
			last = time.Now()
		}
		if at >= target {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-store.Done():
			return store.Err()
		case <-tick.C:
		}
	}
}
