package client

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// provenNode holds the facts about a node that a handshake has verified.
type provenNode struct {
	epoch          uint64
	identity       ed25519.PublicKey // determined by the cluster id
	latestIssue    time.Time         // the latest issue time in its collateral; on AWS, the time of its attestation document
	earliestExpiry time.Time         // the earliest expiry time in its collateral; zero on AWS
	oldestIssue    time.Time         // the oldest issue time in its collateral; zero for AMD collateral and on AWS
	policy         api.NodePolicy    // the node policy that its evidence was checked against
	server         api.ID            // the server id, which changes with each start of the node
	clockAhead     time.Duration     // how far its clock was ahead of Config.Clock; zero if it showed no time
}

// refusedError is a handshake refusal from a verified node. A refusal from an unverified peer does not get this type, because
// anybody could send it. refusedError also unwraps to an *api.Problem, so callers can treat it like a refused request.
type refusedError struct {
	error
	problem *api.Problem
	server  api.ID

	// These fields are for refusalBackoff.
	endpoint   string
	evidence   ratls.Evidence // the client's own, when it dialed
	remembered bool           // the refusal is repeated from an earlier handshake
}

func (e *refusedError) Unwrap() []error { return []error{e.error, e.problem} }

// newRefusedError translates a code of package ratls into the equivalent API code. A code without an equivalent stays unchanged.
func newRefusedError(err error, r *ratls.RefusedError, server api.ID) *refusedError {
	code := api.Code(r.Code)
	stage := ""
	switch r.Code {
	case ratls.CodeNoEvidence:
		code = api.CodeEvidenceMissing
	case ratls.CodeUnbound:
		code = api.CodeEvidenceRefused
		stage = "binding"
	case ratls.CodeInternal:
		code = api.CodeInternal
	}
	p := api.NewProblem(code, r.Message)
	p.Stage = stage
	return &refusedError{error: err, problem: p, server: server}
}

// dialerFor returns the function that the transport calls for each connection of its pool.
func (c *Client) dialerFor(protocol string) ratls.DialFunc {
	return func(ctx context.Context, network, addr string) (*ratls.Conn, error) {
		return c.dialAndVerify(ctx, protocol, network, addr)
	}
}

func (c *Client) dialAndVerify(ctx context.Context, protocol, network, addr string) (*ratls.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(ErrClosed) })()

	own, err := c.ownEvidence(ctx) // before dialing, because a quote can be slow and the node must not wait
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ratls.ErrAttest, err)
	}
	if err := c.backoff.checkEndpoint(addr, own); err != nil {
		return nil, err
	}
	if c.cfg.Stragglers != nil { // the handshake counts as a part of connecting
		c.hedging.countConnecting(addr, +1)
		defer c.hedging.countConnecting(addr, -1)
	}
	raw, err := c.connect(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	exchange.NoteConnected(ctx)
	conn, err := c.runHandshake(ctx, raw, protocol, addr, own)
	if errors.Is(err, ratls.ErrTLS) && (errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)) {
		return nil, fmt.Errorf("%w (a node closes connections while it is not a member of a cluster, or at its connection limit)", err)
	}
	return conn, err
}

// The states of a client's first quote.
const (
	quoteNotRequested = iota
	quotePending
	quoteReceived
)

// attest calls Config.Attest, and notes whether the first quote is pending. A call that times out can then name that cause.
func (c *Client) attest(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	c.firstQuote.CompareAndSwap(quoteNotRequested, quotePending)
	ev, err := c.cfg.Attest(ctx, reportData)
	if err == nil {
		c.firstQuote.Store(quoteReceived)
	}
	return ev, err
}

// awaitFirstQuote runs before a call starts to time the nodes, because the time of the client's own quote says nothing about them.
// It leaves the end of ctx for the call to report.
func (c *Client) awaitFirstQuote(ctx context.Context) error {
	if c.firstQuote.Load() == quoteReceived {
		return nil
	}
	if _, err := c.ownEvidence(ctx); err != nil && ctx.Err() == nil {
		return fmt.Errorf("kds client: %w: %w", ratls.ErrAttest, err)
	}
	return nil
}

// ownEvidence returns the client's current evidence, which is empty without Config.Attest.
func (c *Client) ownEvidence(ctx context.Context) (ratls.Evidence, error) {
	if c.boot == nil {
		return ratls.Evidence{}, nil
	}
	return c.boot.Evidence(ctx)
}

// runHandshake verifies the node at addr. On a framed channel it does not wait until the node has verified the client too. A refusal
// of the client's own evidence then fails the first requests, which the node has not read.
func (c *Client) runHandshake(ctx context.Context, raw net.Conn, protocol, addr string, own ratls.Evidence) (*ratls.Conn, error) {
	var proved *provenNode // set by Verify below; stays nil unless the node was verified
	conn, err := ratls.Client(ctx, raw, &ratls.Config{
		Protocols: []string{protocol},
		ClusterID: c.cfg.ClusterID,
		Epoch:     c.Epoch(),
		Key:       c.channelKey,
		Boot:      c.boot,
		Clock:     c.cfg.Clock,
		Verify: func(ctx context.Context, hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			v, n, err := c.verifyNode(hello, ev)
			if err != nil {
				return nil, fmt.Errorf("%w: %w", ErrNode, err)
			}
			proved = n
			c.awaitCollateralIfOffline(ctx, n)
			return v, nil
		},
		HandshakeTimeout: c.cfg.AttemptTimeout,
		Pipeline:         protocol == ProtocolFrames,
		OnVerdict:        func(err error) error { return c.noteVerdict(err, proved.server, addr, own) },
	})
	if err != nil {
		return nil, err
	}
	if nodeTime := conn.Peer().Clock; !nodeTime.IsZero() {
		proved.clockAhead = nodeTime.Sub(c.cfg.Clock())
	}
	c.noteProvenNode(proved)
	return conn, nil
}

// noteVerdict takes a verified node's answer to the client's evidence, and returns the error for the caller.
func (c *Client) noteVerdict(err error, server api.ID, addr string, own ratls.Evidence) error {
	if err == nil {
		c.backoff.reset()
		c.hedging.noteAccepted(addr)
		return nil
	}
	r, ok := errors.AsType[*ratls.RefusedError](err)
	if !ok {
		return err
	}
	refused := newRefusedError(err, r, server)
	refused.endpoint = addr
	refused.evidence = own
	return refused
}

// verifyNode checks the node's membership, its root of trust, its quote and the node policy, which are steps 2 to 5 of the
// package comment. Package ratls checks that the evidence is bound to the channel.
func (c *Client) verifyNode(hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, *provenNode, error) {
	statement, err := api.ParseNodeStatement(ev.Attachment)
	if err != nil {
		return nil, nil, err
	}
	manifest, err := statement.Verify(c.cfg.ClusterID, c.Epoch(), hello.PeerKey)
	if err != nil {
		return nil, nil, err
	}
	if statement.Membership.Epoch != hello.Epoch {
		return nil, nil, fmt.Errorf("%w: member of epoch %d, the channel belongs to epoch %d", api.ErrMembership, statement.Membership.Epoch, hello.Epoch)
	}
	if manifest.Root.ID != c.cfg.Root.ID() || manifest.Root.Simulated != c.cfg.Root.Simulated {
		return nil, nil, fmt.Errorf("%w: the cluster trusts root %x, this client %s", ErrConfig, manifest.Root.ID[:8], c.cfg.Root.Name)
	}
	now := c.flooredNow()
	nodePolicy, err := c.newestNodePolicy(manifest, statement)
	if err != nil {
		return nil, nil, err
	}
	verified, err := c.verifyEvidence(ev, now, policy.GraceOf(nodePolicy.Constraints))
	if err != nil {
		return nil, nil, err
	}
	if err := checkNodePolicy(nodePolicy.Constraints, verified, now); err != nil && !c.cfg.AnyMember {
		return nil, nil, err
	}
	c.endpoints.noteSlot(statement.Membership.ServerID, statement.Membership.Slot)
	n := &provenNode{epoch: hello.Epoch, identity: statement.IdentityKey, policy: nodePolicy, server: statement.Membership.ServerID}
	if claims := verified.Claims(); claims.Nitro != nil {
		n.latestIssue = claims.Nitro.Timestamp
	} else {
		n.latestIssue = claims.Collateral.LatestIssue
		n.earliestExpiry = claims.Collateral.EarliestExpiry
		n.oldestIssue = claims.Collateral.Oldest()
	}
	return verified, n, nil
}

// newestNodePolicy returns the newest node policy that this client has proof of. The proof is a chain of operators' signatures
// from the pinned manifest. So a node can run newer code than the manifest's own policy names.
func (c *Client) newestNodePolicy(m *api.Manifest, s *api.NodeStatement) (api.NodePolicy, error) {
	newest, err := s.NodePolicy(m)
	if err != nil {
		return api.NodePolicy{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nodePolicy.Newer(newest) {
		newest = c.nodePolicy
	}
	if err := c.checkMinimums(newest); err != nil {
		return api.NodePolicy{}, err
	}
	return newest, nil
}

func (c *Client) checkMinimums(p api.NodePolicy) error {
	for _, minimum := range c.minNodePolicies {
		if err := checkMinimum(p, minimum); err != nil {
			return err
		}
	}
	return nil
}

// NodePolicy returns the version of the newest node policy that a node has proved to this client, or 0. Put it into the next build
// as MinNodePolicy. Then the host cannot direct the app to a node that only an older node policy accepts. Sealing the version
// instead is weaker, because the host can roll sealed data back.
func (c *Client) NodePolicy() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodePolicy.Version
}

// CollateralUntil returns the earliest expiry time in the collateral of the last verified node. It is zero before the first
// connection, and for a node on AWS. After that time, nobody can connect to the node unless it has newer collateral.
func (c *Client) CollateralUntil() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.collateralUntil
}

// CollateralIssued returns when Intel signed the oldest part of the last verified node's collateral. It is zero before the first
// connection, on AWS, and for AMD's collateral, which lasts for weeks. A starting node is admitted only with recent collateral.
func (c *Client) CollateralIssued() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.collateralIssued
}

// NodeClockAhead returns how far the last verified node's clock was ahead of Config.Clock in the handshake. It can be too low by a
// second plus the duration of the handshake. It is zero before the first connection, and for a node that reports no time.
func (c *Client) NodeClockAhead() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodeClockAhead
}

// Server returns the id of the last verified node, or zero before the first. A caller that asks one member by its address can use
// it to see whether that member has answered.
func (c *Client) Server() api.ID {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastServer
}

func (c *Client) verifyEvidence(ev ratls.Evidence, now time.Time, grace time.Duration) (*attest.Verified, error) {
	quote, err := attest.ParseEvidence(ev.Quote)
	if err != nil {
		return nil, err
	}
	if quote.TEE().OnAWS() { // an AWS attestation document contains its whole certificate chain
		return c.verifier.Verify(quote, nil, now)
	}
	collateral, err := attest.ParseCollateral(ev.Collateral)
	if err != nil {
		return nil, err
	}
	return c.verifier.Verify(quote, collateral, now, attest.WithGrace(grace))
}

// checkNodePolicy checks that the evidence satisfies one of the constraints. It reports all denials, because it cannot know which
// constraint the node was meant to satisfy.
func checkNodePolicy(nodePolicy []string, v *attest.Verified, now time.Time) error {
	denials := []error{errors.New("the evidence satisfies no constraint of the cluster's node policy")}
	for _, text := range nodePolicy {
		constraint, err := policy.ParseConstraint(text)
		if err != nil {
			denials = append(denials, err)
			continue
		}
		err = constraint.CheckNode(v, now)
		if err == nil {
			return nil
		}
		denials = append(denials, err)
	}
	return errors.Join(denials...)
}

// noteProvenNode records the result of a handshake. The epoch and the time floor (the latest signed time seen) only rise.
func (c *Client) noteProvenNode(n *provenNode) {
	c.mu.Lock()
	epochRose := c.identity != nil && n.epoch > c.epoch // identity is nil before the first handshake
	c.epoch = max(c.epoch, n.epoch)
	c.identity = n.identity
	c.collateralUntil = n.earliestExpiry
	c.collateralIssued = n.oldestIssue
	c.lastServer = n.server
	c.nodeClockAhead = n.clockAhead
	if n.policy.Newer(c.nodePolicy) {
		c.nodePolicy = n.policy
	}
	if n.latestIssue.After(c.timeFloor) {
		c.timeFloor = n.latestIssue
	}
	c.mu.Unlock()
	if epochRose {
		c.transport.Renew() // pooled connections lead to nodes of an earlier epoch
	}
}

// flooredNow returns the clock's time, or the latest signed time that the client has seen if that is later. The host may set its
// clock back so that expired collateral looks valid.
func (c *Client) flooredNow() time.Time {
	now := c.cfg.Clock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Before(c.timeFloor) {
		return c.timeFloor
	}
	return now
}

// Epoch returns the highest epoch that a node has proved to this client, or Config.MinEpoch. Put it into the next build as
// MinEpoch. Then the host cannot direct the app back to nodes of an older epoch. Sealing the epoch instead is weaker, because the
// host can roll sealed data back.
func (c *Client) Epoch() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.epoch
}

func (c *Client) identityKey() ed25519.PublicKey {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.identity
}
