package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/httpapi"
)

var (
	// ErrNotReady is the readiness error until this node is a voter.
	ErrNotReady = errors.New("not ready: this node is not a voter yet")
	// ErrStoreFailed is the readiness error after the store has stopped by itself.
	ErrStoreFailed = errors.New("not ready: the archive cannot be written, or the store violated an invariant (see the log); " +
		"this node has stopped serving and keeps its roots in memory. Wait until the other nodes form a healthy quorum, then repair the disk and restart it")

	errNoMemberAnswers = fmt.Errorf("%w, and none of the nodes in join answers as a member. If most or all nodes stopped or restarted at the same time, "+
		"the quorum is lost, and the operators must restore the cluster: %s", ErrNotReady, lostMajorityAdvice)
	errDiskHangs = errors.New("not ready: a write to the archive is stalled, so this node accepts no entries; check its disk or its archive server")
	errDiskFull  = errors.New("not ready: the data disk is full, so this node refuses new writes; free some space, and it resumes without a restart")
	errStopping  = errors.New("not ready: the node is stopping")
	errHalted    = errors.New("not ready: this build does not understand an entry of the log; update it")
	errNoLeader  = errors.New("not ready: no leader is known. If this persists, the quorum is lost or unreachable: " + lostMajorityAdvice)
)

const lostMajorityAdvice = "do not stop any node that is still running, because its memory may hold the last copy of the root secrets; see docs/how-to/recovery.md"

// checkReadiness returns nil if this node can serve requests. Otherwise it returns the first reason why it cannot. An
// httpapi.Lack is a reason that also names the failing dependency (Part).
func (n *Node) checkReadiness(context.Context) error {
	switch {
	case !isClosed(n.life.ready):
		return n.whyNotVoter()
	case isClosed(n.servers.draining):
		return errStopping
	case n.survivorServer.fence.isRaised():
		return ErrFenced
	}
	if why := n.departure.reasonToLeave(); why != nil {
		return why
	}
	store := n.replica.store.Load()
	_, _, hasLeader := store.Leader()
	switch {
	case isClosed(n.epochEnd.begun):
		return ErrEnded
	case store.Err() != nil:
		return &httpapi.Lack{Part: httpapi.PartDisk, Err: ErrStoreFailed}
	case n.disk.isFull():
		return &httpapi.Lack{Part: httpapi.PartDisk, Err: errDiskFull}
	case store.DiskHangs():
		return &httpapi.Lack{Part: httpapi.PartDisk, Err: errDiskHangs}
	case store.Halted() || n.replica.machine.Halted() != nil:
		return &httpapi.Lack{Part: httpapi.PartBuild, Err: errHalted}
	case !n.replica.isVoter():
		return ErrNotReady
	case !hasLeader:
		return &httpapi.Lack{Part: httpapi.PartQuorum, Err: errNoLeader}
	}
	if err := api.CheckLevel(n.replica.machine.Level()); err != nil {
		return &httpapi.Lack{Part: httpapi.PartBuild, Err: fmt.Errorf("not ready: %w", err)}
	}
	if err := n.prover.checkCollateralExpiry(); err != nil {
		return &httpapi.Lack{Part: httpapi.PartCollateral, Err: err}
	}
	return nil
}

// slowWrite is the duration from which a write to the archive is reported. It is half of the default election timeout.
const slowWrite = 500 * time.Millisecond

// reportForOperators returns this node's status. Operators receive it with the description of the cluster, so they need no
// access to the admin address.
func (n *Node) reportForOperators() (r api.NodeReport) {
	store := n.replica.store.Load()
	switch {
	case store.Err() != nil:
		r.Disk = api.DiskFailed
	case n.disk.isFull():
		r.Disk = api.DiskFull
	case store.DiskHangs():
		r.Disk = api.DiskHangs
	}
	if took := store.LastWriteTime(); took >= slowWrite {
		r.SlowWriteMillis = uint64(took.Milliseconds())
	}
	r.Release = buildinfo.Release
	r.Waiting = n.admissions.waiting.stillWaiting(n.replica.view(), time.Now())
	if n.cfg.Certificates != nil {
		r.Certificates = n.cfg.Certificates()
	}
	return r
}

func (n *Node) whyNotVoter() error {
	if err := n.archiveMaker.lastError(); err != nil {
		return &httpapi.Lack{Part: httpapi.PartDisk, Err: fmt.Errorf("%w, and cannot write its archive: %w", ErrNotReady, err)}
	}
	switch {
	case n.cfg.Genesis != nil:
		err := fmt.Errorf("%w: the cluster is not bootstrapped yet; see the log for the next step", ErrNotReady)
		return &httpapi.Lack{Part: httpapi.PartOperators, Err: err}
	case n.cfg.Recovery != nil:
		err := fmt.Errorf("%w: the cluster is not recovered yet; see the log for the next step", ErrNotReady)
		return &httpapi.Lack{Part: httpapi.PartOperators, Err: err}
	case n.joiner.noMemberAnswers.Load():
		return &httpapi.Lack{Part: httpapi.PartCluster, Err: errNoMemberAnswers}
	}
	why := n.joiner.lastRefusal.Load()
	if why == nil {
		return ErrNotReady
	}
	if isPeerWaitingToo(*why) { // a member's refusal would have taken precedence, so none has answered
		return &httpapi.Lack{Part: httpapi.PartCluster, Err: errNoMemberAnswers}
	}
	return &httpapi.Lack{Part: failingPart(*why), Err: fmt.Errorf("%w: %w", ErrNotReady, *why)}
}

// isPeerWaitingToo reports whether err is the TLS alert with which a node that is not a member refuses a channel (see
// answerReachCheck). It compares the text, because crypto/tls does not export the type of a received alert.
func isPeerWaitingToo(err error) bool {
	const noApplicationProtocol tls.AlertError = 120 // RFC 7301, section 3.2
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Err.Error() == noApplicationProtocol.Error()
}

// noLeaderText is the refusal that a joining node gets while there is no leader. The joining node compares this text, because
// a refusal has no code.
const noLeaderText = "no leader is known; try again when a quorum of nodes is up"

// failingPart returns the httpapi.Part constant for the reason why this node is not admitted.
func failingPart(why error) string {
	switch {
	case errors.Is(why, errOwnCollateral), errors.Is(why, evidence.ErrStale):
		return httpapi.PartCollateral
	case errors.Is(why, errOwnEvidence), errors.Is(why, ratls.ErrEvidence):
		return httpapi.PartEvidence
	}
	if r, ok := errors.AsType[*ratls.RefusedError](why); ok && r.Code != ratls.CodeInternal {
		return httpapi.PartEvidence
	}
	if r, ok := errors.AsType[*RefusedError](why); ok {
		if r.Text == noLeaderText {
			return httpapi.PartQuorum
		}
		return httpapi.PartAdmission // a member has refused, for example because the operators have not allowed this machine
	}
	return httpapi.PartCluster
}
