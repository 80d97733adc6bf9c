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
	"github.com/claviger/claviger/attest/nitro"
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
	joinDialTimeout = 3 * time.Second // for each address, because one machine may be down while the next one works
	joinBackoff     = 100 * time.Millisecond
	maxJoinWait     = 2 * time.Second
	maxRedirects    = 8
	progressEvery   = 10 * time.Millisecond
)

// joiner gets this boot (this run of the node's process) admitted to an existing cluster.
type joiner struct {
	cfg          *Config
	listeners    *listeners
	replica      *replica
	boot         *boot
	prover       *prover
	gate         *gate
	becomeMember func(*kds.Secrets, *membership) error
	tune         *tuning
	log          *slog.Logger

	noMemberAnswers atomic.Bool           // true if no member has answered for longer than tune.joinWarnAfter
	lastRefusal     atomic.Pointer[error] // why the last round over all addresses failed
}

// joinCluster asks the listed members, and the leaders that they name, until one admits this boot. It gives up when ctx
// ends, or when the attempt at every address ends in a final refusal. The refusal may come from the member or from this
// boot.
func (j *joiner) joinCluster(ctx context.Context) error {
	wait := joinBackoff
	lastAnswer := time.Now() // when a member last answered
	defer j.noMemberAnswers.Store(false)
	var lastErr error
	started := time.Now()
	loggedPlatform := false
	loggedReasons := map[string]string{} // by address; a line for every attempt would bury the advice of setNoMemberAnswers
	for {
		allFinal := true  // stays true only if every address refuses for good, so that one bad address from the host cannot end the join
		var refusal error // the last refusal by a member, which is more useful than a connection error
		for _, addr := range j.joinAddresses() {
			err := j.joinThrough(ctx, addr)
			if err == nil {
				return nil
			}
			if isAnyOf(err, ErrSuperseded, kds.ErrRoots, errEarlierEpoch) { // this boot holds secrets that it must not keep
				return err
			}
			if j.isStalePeer(addr, err) {
				continue
			}
			lastErr = err
			allFinal = allFinal && isFinalRefusal(err)
			if memberAnswered(err) {
				lastAnswer = time.Now()
				refusal = err
			}
			if reason := err.Error(); reason != loggedReasons[addr] {
				loggedReasons[addr] = reason
				j.log.Info("not admitted", "via", addr, "reason", err)
			}
		}

		if refusal == nil {
			refusal = lastErr
		}
		j.lastRefusal.Store(&refusal)
		j.setNoMemberAnswers(time.Since(lastAnswer) > j.tune.joinWarnAfter)
		if j.replica.isVoter() { // the last message of the admission was lost, but this boot has its vote
			return nil
		}
		if allFinal {
			return lastErr
		}
		if !loggedPlatform && time.Since(started) > j.tune.joinWarnAfter {
			loggedPlatform = j.logPlatformID(ctx)
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), lastErr)
		case <-j.replica.storeDone():
			return j.replica.store.Load().Err()
		case <-time.After(wait):
			wait = min(2*wait, maxJoinWait)
		}
	}
}

// logPlatformID logs the id of this machine, and reports whether that succeeded. The operators need the id when they sign
// how the nodes rejoin after a recovery. A leader's refusal would contain the id, but there may be no leader.
func (j *joiner) logPlatformID(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, slowSourceTimeout)
	defer cancel()
	_, verified, err := j.ownEvidence(ctx)
	if err != nil {
		return false
	}
	j.log.Info("this node is waiting for admission", "platform", api.ID(verified.Claims().Platform.ID()))
	return true
}

// ownEvidence makes evidence of this boot, and verifies it with the newest collateral.
func (j *joiner) ownEvidence(ctx context.Context) (ratls.Evidence, *attest.Verified, error) {
	ev, err := j.prover.proveForRoots(ctx, [64]byte{}) // no channel is involved, so the report data is empty
	if err != nil {
		return ratls.Evidence{}, nil, err
	}
	a, err := j.gate.judge.AssessMember(ctx, ev.Quote, ev.Collateral, evidence.ForChannel)
	if err != nil {
		return ratls.Evidence{}, nil, err
	}
	return ev, a.Verified(), nil
}

// setNoMemberAnswers sets j.noMemberAnswers, and logs an error when the flag turns true.
func (j *joiner) setNoMemberAnswers(silent bool) {
	wasSilent := j.noMemberAnswers.Swap(silent)
	if silent && !wasSilent {
		j.log.Error("NO MEMBER ANSWERS: none of the nodes in join can admit this node. If most nodes stopped or restarted at the same time, "+
			"as after a power cut, the quorum is lost: "+lostMajorityAdvice, "join", j.cfg.Join)
	}
}

// memberAnswered reports whether err shows that a member was reached: the member has refused this boot, or this boot has refused
// the member. The result is false if nobody answered, or if the other node still waits for its own admission. errOwnEvidence
// counts as an answer, because a peer has asked for the evidence.
func memberAnswered(err error) bool {
	if errors.Is(err, errOwnEvidence) {
		return true
	}
	if r, ok := errors.AsType[*ratls.RefusedError](err); ok {
		return r.Code != ratls.CodeInternal
	}
	_, refused := errors.AsType[*RefusedError](err)
	return refused || errors.Is(err, ratls.ErrEvidence) || errors.Is(err, errLeaderUnfit)
}

// errLeaderUnfit means that this node refuses the leader. Another node may lead soon, because a leader hands over when its
// code is no longer accepted.
var errLeaderUnfit = errors.New("node: the cluster's present leader is refused")

// errLeaderDisagrees means that the leader refuses evidence which another member has just accepted. The leader's host may
// have set a wrong clock.
var errLeaderDisagrees = errors.New("node: only the leader refuses this boot's evidence")

// errEarlierEpoch means that the cluster was recovered after it admitted this boot. One member's proof of that ends the boot,
// because after a recovery the other addresses may never answer.
var errEarlierEpoch = errors.New("this boot belongs to an epoch that has ended")

// isDateError reports whether this boot has refused a member because of a date. The clock of a VM that has just started may
// be wrong.
func isDateError(err error) bool {
	return isAnyOf(err, attest.ErrClock, pck.ErrValidity, tcb.ErrValidity, snp.ErrExpired, snp.ErrCRLExpired,
		nitro.ErrExpired, evidence.ErrClockBehind)
}

// isFinalRefusal reports whether another attempt is useless. The refusal may come from either side.
func isFinalRefusal(err error) bool {
	if errors.Is(err, errLeaderDisagrees) || isDateError(err) {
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
	if isAnyOf(err, evidence.ErrStale, errLeaderUnfit, errMemberMayLag) {
		return false
	}
	return isAnyOf(err, state.ErrHalted, kds.ErrRoots, ratls.ErrEvidence, ratls.ErrClusterID, ratls.ErrEpoch, ErrJoin, ErrNotMember)
}

// joinThrough asks the member at addr for admission, and follows its redirects.
func (j *joiner) joinThrough(ctx context.Context, addr string) error {
	for hop := range maxRedirects {
		next, err := j.dialAndAsk(ctx, addr)
		redirected := hop > 0 // then addr is the leader's address
		if redirected && errors.Is(err, ErrNodePolicy) {
			return fmt.Errorf("%w: %w", errLeaderUnfit, err)
		}
		if r, ok := errors.AsType[*ratls.RefusedError](err); ok && redirected && r.Code == ratls.CodeEvidence {
			return fmt.Errorf("%w: %w", errLeaderDisagrees, err)
		}
		if err != nil || next == "" { // an empty next without an error means that this boot was admitted
			return err
		}
		addr = next
	}
	return fmt.Errorf("node: more than %d redirects", maxRedirects)
}

// dialAndAsk asks one member for admission. If that member is not the leader, next is the leader's address. If this boot was
// admitted, next is empty.
func (j *joiner) dialAndAsk(ctx context.Context, addr string) (next string, err error) {
	raw, err := j.cfg.dial(ctx, addr, joinDialTimeout)
	if err != nil {
		return "", err
	}
	c, err := ratls.Client(ctx, raw, j.channelConfig(protocolJoin))
	if err != nil {
		return "", err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })() // ctx interrupts the channel until this function returns
	if m := j.replica.member.Load(); m != nil && m.Epoch < c.Peer().Epoch {
		// This boot's peer listener serves the earlier epoch, and cannot answer the new leader.
		return "", fmt.Errorf("%w: %w: it was admitted to epoch %d, and the cluster was recovered into epoch %d; start the node again",
			ErrJoin, errEarlierEpoch, m.Epoch, c.Peer().Epoch)
	}
	next, err = j.requestAdmission(ctx, c)
	if r, ok := errors.AsType[*frame.Refusal](err); ok {
		err = (*RefusedError)(r)
	}
	return next, err
}

// channelConfig configures a channel on which this boot, which is not a member yet, receives the root secrets from a member.
func (j *joiner) channelConfig(protocol string) *ratls.Config {
	return &ratls.Config{
		Protocols: []string{protocol},
		Fresh:     []string{protocol},
		ClusterID: j.gate.clusterID,
		Epoch:     j.gate.minEpoch,
		Key:       j.boot.key,
		Attest:    j.proveWithReachLabel,
		Verify:    j.gate.verifyMemberAsJoiner,
	}
}

// proveWithReachLabel makes evidence with reachLabel attached. The label announces that this boot can prove its key at its
// peer address.
func (j *joiner) proveWithReachLabel(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := j.prover.proveWithoutStatement(ctx, reportData)
	ev.Attachment = []byte(reachLabel)
	return ev, err
}

// requestAdmission runs the joiner's side of join/1. Its results are those of dialAndAsk.
func (j *joiner) requestAdmission(ctx context.Context, c *ratls.Conn) (next string, err error) {
	if err := frame.Send(c, kindRequest, j.newJoinRequest()); err != nil {
		return "", err
	}
	frameKind, body, err := frame.Receive(c)
	if err != nil {
		return "", err
	}
	if frameKind == kindAskKey {
		if err := j.sendJoinKeySignature(c); err != nil {
			return "", err
		}
		frameKind, body, err = frame.Receive(c)
		if err != nil {
			return "", err
		}
	}
	if frameKind == kindRedirect {
		var r joinRedirect
		if err := frame.Decode(frameKind, body, kindRedirect, &r); err != nil {
			return "", err
		}
		if _, _, err := net.SplitHostPort(r.Addr); err != nil {
			return "", fmt.Errorf("%w: redirect to %.80q", ErrJoin, r.Addr)
		}
		return r.Addr, nil
	}
	var g joinGrant
	if err := frame.Decode(frameKind, body, kindGrant, &g); err != nil {
		return "", err
	}
	return "", j.acceptGrant(ctx, c, &g)
}

func (j *joiner) newJoinRequest() joinRequest {
	return joinRequest{Version: 1, Slot: j.cfg.Slot, RaftAddr: j.listeners.peerAddr, APIAddr: j.listeners.apiAddr, Level: j.replica.level}
}

// acceptGrant handles the leader's grant, which contains the membership statement and the secrets. It makes this boot a
// member, follows the log to the target index, and waits for the vote.
func (j *joiner) acceptGrant(ctx context.Context, c *ratls.Conn, g *joinGrant) error {
	defer clear(g.Secrets)
	m, err := parseMembership(g.Statement, j.gate.clusterID, c.Peer().Epoch, j.replica.id)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoin, err)
	}
	if m.Slot != j.cfg.Slot || m.Epoch != c.Peer().Epoch {
		return fmt.Errorf("%w: the statement is for another slot or epoch", ErrJoin)
	}
	s, err := kds.ParseSecrets(g.Secrets, m.identityKey)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrJoin, err)
	}
	if err := j.becomeMember(s, m); err != nil {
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

// reportProgress sends the applied index to the leader until it reaches target.
func (j *joiner) reportProgress(ctx context.Context, c *ratls.Conn, target uint64) error {
	tick := time.NewTicker(progressEvery)
	defer tick.Stop()
	store := j.replica.store.Load()
	lastReport := time.Now()
	for {
		applied := store.AppliedIndex()
		if err := j.replica.machine.Halted(); err != nil { // a halted state machine has not applied all entries up to the index
			return err
		}
		if err := j.replica.secrets.Check(j.replica.view().GenerationIDs); err != nil {
			return fmt.Errorf("%w: the secrets from this member are not the cluster's: %w", ErrJoin, err)
		}
		// Report every second, even while the index does not change because a snapshot is being loaded.
		if applied >= target || time.Since(lastReport) > time.Second {
			if err := frame.Send(c, kindProgress, joinIndex{Index: applied}); err != nil {
				return err
			}
			lastReport = time.Now()
		}
		if applied >= target {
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
