package ratls

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/cache"
	"github.com/claviger/claviger/internal/threads"
)

// refusalGrace bounds the sending of a refusal to a peer that may not be reading.
const refusalGrace = time.Second

// handshakeStack is about as large as the stack that a handshake uses. ML-KEM takes most of it.
type handshakeStack [32 << 10]byte

// aLongTimeAgo is an expired deadline. Setting it makes blocked reads and writes return at once.
var aLongTimeAgo = time.Unix(1, 0)

// Client opens an attested channel over conn as the client. On error it closes conn. A refusal by the server is a
// *RefusedError. A failed local check wraps one of this package's sentinel errors.
func Client(ctx context.Context, conn net.Conn, cfg *Config) (*Conn, error) {
	return runWithNewLeaf(ctx, conn, cfg, clientSide)
}

// Server accepts an attested channel over conn. On error it closes conn. If the TLS handshake had completed, it first tries
// to send the reason to the peer.
func Server(ctx context.Context, conn net.Conn, cfg *Config) (*Conn, error) {
	return runWithNewLeaf(ctx, conn, cfg, serverSide)
}

// side is one role of a handshake with its steps. A program that names only one side does not link the other.
type side struct {
	role Role
	run  func(*handshake, context.Context, *leaf) (Peer, error)
}

var (
	clientSide = side{RoleClient, (*handshake).connect}
	serverSide = side{RoleServer, (*handshake).accept}
)

func runWithNewLeaf(ctx context.Context, conn net.Conn, cfg *Config, own side) (*Conn, error) {
	if err := cfg.checkForRole(own.role); err != nil {
		conn.Close()
		return nil, err
	}
	threads.GrowStack[handshakeStack]()
	signed := own.role == RoleServer // see newClientLeaf
	l, err := makeLeaf(cfg.Key, nil, signed)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return runHandshake(ctx, conn, cfg, own, l, nil)
}

// handshake is one side's state during a handshake.
type handshake struct {
	cfg       *Config
	role      Role
	raw       *coalescingConn
	tls       *tls.Conn
	ownKey    [32]byte
	peerKey   [32]byte
	exporter  [exporterSize]byte
	version   int       // of the ALPN protocol; see channelVersions
	peerClock time.Time // not over claviger/1
	hello     Hello     // describes the peer; set by setPeerHello

	sentLastFrame bool // once set, no refusal is sent, because the peer might read it as application data
	mayGetEarly   bool // a server's client may have written more than its evidence
}

// runHandshake runs a handshake within the configured timeout. On success conn has no deadline. Only a listener passes large,
// which waits for the slot of a large handshake.
func runHandshake(ctx context.Context, conn net.Conn, cfg *Config, own side, l *leaf, large acquireFunc) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, cfg.handshakeTimeout())
	defer cancel()
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(aLongTimeAgo) })

	h := &handshake{cfg: cfg, role: own.role, raw: &coalescingConn{Conn: conn}, ownKey: l.hash}
	if large != nil {
		metered := &meteredReader{conn: conn, ctx: ctx, acquire: large}
		defer metered.releaseSlot()
		h.raw.metered = metered
	}
	peer, err := own.run(h, ctx, l)
	h.raw.metered = nil
	interrupted := !stop()
	if interrupted && err == nil {
		err = ctx.Err() // conn may already have an expired deadline, so it is unusable
	}
	if err != nil {
		err = wrapTimeout(ctx, err)
		h.refuseAndClose(ctx, conn, err)
		return nil, err
	}
	if h.version >= 2 {
		peer.Clock = h.peerClock
	}
	if h.pipelines() {
		deadline, _ := ctx.Deadline()
		return &Conn{Conn: h.startPipeline(deadline), peer: peer}, nil
	}
	return &Conn{Conn: h.tls, peer: peer}, nil
}

// pipelines reports whether this side is a client that does not wait for the server's verdict.
func (h *handshake) pipelines() bool { return h.role == RoleClient && h.cfg.Pipeline && h.version >= 3 }

// wrapTimeout wraps err in ErrTimeout if ctx has ended or a deadline has expired.
func wrapTimeout(ctx context.Context, err error) error {
	if ctx.Err() == nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	if cause := context.Cause(ctx); cause != nil {
		return fmt.Errorf("%w: %w: %w", ErrTimeout, cause, err)
	}
	return fmt.Errorf("%w: %w", ErrTimeout, err)
}

// refuseAndClose tries to send the peer the reason for err, and closes conn. After this side's last frame it sends no
// reason, because the peer's handshake may have succeeded by then.
func (h *handshake) refuseAndClose(ctx context.Context, conn net.Conn, err error) {
	defer conn.Close()
	_, refused := errors.AsType[*RefusedError](err)
	// A RefusedError inside ErrEvidence came from the Verify callback, not from this peer.
	refusedByPeer := refused && !errors.Is(err, ErrEvidence)
	if !h.tls.ConnectionState().HandshakeComplete || refusedByPeer {
		return
	}
	conn.SetDeadline(time.Now().Add(refusalGrace))
	if h.sentLastFrame {
		h.tls.CloseWrite() // best effort: the peer also notices the closed connection
		return
	}
	if ctx.Err() != nil {
		// An eviction, a timeout or a stop may have caused the failure of Verify, which the peer would take as final.
		err = ctx.Err()
	}
	r := refusalFor(err)
	if writeFrame(h.tls, kindRefuse, refusalFrame{Code: string(r.Code), Message: r.Message}) != nil {
		return
	}
	h.tls.CloseWrite() // best effort: the refusal is valid without close_notify
	if h.mayGetEarly {
		discardEarlyData(ctx, conn)
	}
}

func (h *handshake) connect(ctx context.Context, l *leaf) (Peer, error) {
	if err := h.raw.coalesceWrites(func() error { return h.greetServer(ctx, l) }); err != nil {
		return Peer{}, err
	}
	return h.runClient(ctx)
}

func (h *handshake) accept(ctx context.Context, l *leaf) (Peer, error) {
	if err := h.handshakeTLS(ctx, h.raw, l, tls.Server); err != nil {
		return Peer{}, err
	}
	return h.runServer(ctx)
}

// greetServer runs the TLS handshake and sends the first frame, which can directly follow the client's last TLS message.
func (h *handshake) greetServer(ctx context.Context, l *leaf) error {
	if err := h.handshakeTLS(ctx, h.raw, l, tls.Client); err != nil {
		return err
	}
	hello := clientHello2{Protocol: h.cfg.Protocols[0], WantEvidence: h.cfg.Verify != nil, Clock: h.cfg.now().Unix()}
	if err := h.sendClientHello(hello); err != nil {
		return err
	}
	if err := h.raw.flush(); err != nil { // this write includes the end of the TLS handshake
		return fmt.Errorf("%w: %w", ErrTLS, err)
	}
	return nil
}

// handshakeTLS runs the TLS handshake, and records the peer's key, the negotiated protocol and the exporter in h.
// The caller passes tls.Client or tls.Server, so that a program that is only a client does not link a server's handshake.
func (h *handshake) handshakeTLS(ctx context.Context, conn net.Conn, l *leaf, newConn func(net.Conn, *tls.Config) *tls.Conn) error {
	config := l.tlsConfig(h.cfg)
	config.NextProtos = h.offeredALPN()
	h.tls = newConn(conn, config)

	stopTimeout := h.startTLSTimeout(conn)
	err := h.tls.HandshakeContext(ctx)
	timedOut := !stopTimeout()
	if timedOut && err == nil {
		err = os.ErrDeadlineExceeded // the timer has already set an expired deadline on conn
	}
	if err != nil && strings.Contains(os.Getenv("GODEBUG"), "tlsmlkem=0") {
		err = fmt.Errorf("%w (attested channels need a hybrid key exchange: remove tlsmlkem=0 from GODEBUG)", err)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrTLS, err)
	}

	cs := h.tls.ConnectionState()
	// crypto/tls has already called verifyConnection. Repeating the check is cheap, and avoids relying on that call.
	if err := l.verifyConnection(cs, h.cfg.PeerKey); err != nil {
		return err
	}
	h.peerKey, err = peerKeyHash(cs.PeerCertificates)
	if err != nil {
		return err
	}
	h.version = channelVersions[cs.NegotiatedProtocol]
	h.exporter, err = exporterOf(cs)
	return err
}

// startTLSTimeout starts the short timeout in which a server requires the TLS handshake to finish. It is short because
// opening a connection costs a client nothing. A client has no such timeout. The stop function returns false if the
// timeout has already fired.
func (h *handshake) startTLSTimeout(conn net.Conn) (stop func() bool) {
	if h.role == RoleClient {
		return func() bool { return true }
	}
	return time.AfterFunc(orDefault(h.cfg.TLSTimeout, DefaultTLSTimeout), func() { conn.SetDeadline(aLongTimeAgo) }).Stop
}

// runClient completes the client's side after greetServer: it verifies the server, and then sends its own evidence.
func (h *handshake) runClient(ctx context.Context) (Peer, error) {
	protocol := h.cfg.Protocols[0]
	server, err := h.readServerHello()
	if err != nil {
		return Peer{}, err
	}
	h.peerClock = time.Unix(server.Clock, 0)
	if server.ClusterID != h.cfg.ClusterID {
		return Peer{}, fmt.Errorf("%w: want %x, got %x", ErrClusterID, h.cfg.ClusterID, server.ClusterID)
	}
	if server.Epoch < h.cfg.Epoch {
		return Peer{}, fmt.Errorf("%w: the cluster was recovered into epoch %d, but this server is still in epoch %d, which has ended",
			ErrEpoch, h.cfg.Epoch, server.Epoch)
	}

	h.setPeerHello(RoleServer, protocol, server.Epoch)
	asked := h.cfg.Verify != nil
	const evidenceRequired = true // a server that was asked for evidence must send it
	peer, err := h.verifyPeerEvidence(ctx, server.Evidence, asked, evidenceRequired)
	if err != nil {
		return Peer{}, err
	}

	own, err := h.ownEvidence(ctx, server.Want != wantNothing)
	if err != nil {
		return Peer{}, err
	}
	if err := h.raw.coalesceWrites(func() error { return h.sendEvidence(own) }); err != nil {
		return Peer{}, err
	}
	h.sentLastFrame = true
	if h.pipelines() {
		return peer, nil
	}
	if err := h.cfg.noteVerdict(readFrame(h.tls, kindAccept, &acceptFrame{})); err != nil {
		return Peer{}, err
	}
	return peer, nil
}

// runServer runs the server's side after the TLS handshake: it sends its own evidence, and then verifies the client.
func (h *handshake) runServer(ctx context.Context) (Peer, error) {
	client, err := h.readClientHello()
	if err != nil {
		return Peer{}, err
	}
	if !slices.Contains(h.cfg.Protocols, client.Protocol) {
		return Peer{}, fmt.Errorf("%w: asked for %q, offered: %q", ErrProtocol, sanitizeText(client.Protocol, MaxProtocol), h.cfg.Protocols)
	}
	if h.version >= 2 && slices.Contains(h.cfg.Fresh, client.Protocol) {
		return Peer{}, fmt.Errorf("%w: %q requires a per-connection quote, over %s", ErrProtocol, client.Protocol, alpn)
	}

	h.peerClock = time.Unix(client.Clock, 0)
	h.setPeerHello(RoleClient, client.Protocol, h.cfg.Epoch)
	own, err := h.ownEvidence(ctx, client.WantEvidence)
	if err != nil {
		return Peer{}, err
	}
	wants := wantNothing
	switch {
	case h.cfg.Verify != nil && h.cfg.PeerOptional:
		wants = wantOptional
	case h.cfg.Verify != nil:
		wants = wantRequired
	}
	hello := serverHello2{ClusterID: h.cfg.ClusterID, Epoch: h.cfg.Epoch, Want: wants, Clock: h.cfg.now().Unix(), Evidence: own}
	if err := h.raw.coalesceWrites(func() error { return h.sendServerHello(hello) }); err != nil {
		return Peer{}, err
	}

	h.mayGetEarly = h.version >= 3
	stopReadingAhead := h.raw.readAhead()
	theirs, err := h.readEvidence()
	stopReadingAhead()
	if err != nil {
		return Peer{}, err
	}
	asked := wants != wantNothing
	required := wants == wantRequired
	peer, err := h.verifyPeerEvidence(ctx, theirs, asked, required)
	if err != nil {
		return Peer{}, err
	}
	if peer.Verified == nil && slices.Contains(h.cfg.AttestedOnly, client.Protocol) {
		return Peer{}, fmt.Errorf("%w: %q: %w", ErrProtocol, client.Protocol, ErrNoEvidence)
	}
	if err := writeFrame(h.tls, kindAccept, acceptFrame{}); err != nil {
		return Peer{}, err
	}
	h.sentLastFrame = true
	return peer, nil
}

// setPeerHello records the values from which both sides' report data is computed. The given role is the peer's.
func (h *handshake) setPeerHello(role Role, protocol string, epoch uint64) {
	h.hello = Hello{Role: role, Protocol: protocol, ClusterID: h.cfg.ClusterID, Epoch: epoch, PeerKey: h.peerKey}
	h.hello.ReportData = h.reportData(role)
}

// reportData returns the report data that the evidence of the given side must carry on this channel.
func (h *handshake) reportData(role Role) [64]byte {
	b := binding{
		Label:     h.reportDataLabel(),
		Protocol:  h.hello.Protocol,
		Role:      role,
		ClusterID: h.hello.ClusterID,
		Epoch:     h.hello.Epoch,
		Exporter:  h.exporter,
		ClientKey: h.ownKey,
		ServerKey: h.peerKey,
	}
	if h.role == RoleServer {
		b.ClientKey = h.peerKey
		b.ServerKey = h.ownKey
	}
	return b.reportData()
}

// ownEvidence produces this side's evidence, if it has any and the peer asked for it.
func (h *handshake) ownEvidence(ctx context.Context, wanted bool) (evidenceFrame2, error) {
	produce := h.cfg.channelAttester()
	if !wanted || produce == nil {
		return evidenceFrame2{}, nil
	}
	digest := h.reportData(h.role)
	// Prefer the reusable quote of Boot. If Boot declines, fall back to a quote for this channel alone.
	if h.version >= 2 && h.cfg.Boot != nil {
		f, ok, err := h.cfg.Boot.signForChannel(ctx, digest, h.peerClock)
		if err != nil {
			return evidenceFrame2{}, fmt.Errorf("%w: %w", ErrAttest, err)
		}
		if ok {
			return f, nil
		}
	}
	ev, err := obtainUnpadded(ctx, produce, digest)
	if err != nil {
		return evidenceFrame2{}, fmt.Errorf("%w: %w", ErrAttest, err)
	}
	f, err := frameOf(ev)
	return f.toV2(), err
}

// verifyPeerEvidence verifies the peer's frame and returns the Peer. The result never contains unverified evidence. The
// flag asked means that this side has asked for evidence, and required that it refuses a peer that sends none.
func (h *handshake) verifyPeerEvidence(ctx context.Context, f evidenceFrame2, asked, required bool) (Peer, error) {
	peer := Peer{Key: h.peerKey, Protocol: h.hello.Protocol, Epoch: h.hello.Epoch}
	ev, err := evidenceOf(f.toV1())
	if err != nil {
		return Peer{}, err
	}
	fromBoot := len(f.Key) != 0 || f.Made != 0 || len(f.Signature) != 0 // a reusable quote; see Boot
	if fromBoot && len(ev.Quote) == 0 {
		return Peer{}, fmt.Errorf("%w: boot signature without a quote", ErrFrame)
	}
	if len(ev.Quote) == 0 {
		if asked && required {
			return Peer{}, fmt.Errorf("%w: %s of protocol %q must attest", ErrNoEvidence, h.hello.Role, h.hello.Protocol)
		}
		return peer, nil
	}
	if !asked {
		return Peer{}, fmt.Errorf("%w: the peer sent evidence that was not requested", ErrFrame)
	}

	if fromBoot { // the boot key signs for the channel, and the quote covers the boot key
		h.hello.ReportData, err = f.checkBoot(h.hello.ReportData, h.cfg.now())
		if err != nil {
			return Peer{}, err
		}
	}
	verified, err := h.cfg.Verify(ctx, h.hello, ev)
	if err != nil {
		return Peer{}, fmt.Errorf("%w: %w", ErrEvidence, err)
	}
	if verified == nil {
		return Peer{}, fmt.Errorf("%w: Verify returned no result", ErrEvidence)
	}
	claims := verified.Claims()
	// AWS's user data has a variable length. It must be exactly as long as the report data that stands for it.
	if claims.Nitro != nil && len(claims.Nitro.UserData) != len(claims.ReportData) {
		return Peer{}, fmt.Errorf("%w: %w", ErrUnbound, attest.ErrUserData)
	}
	if err := checkBound(claims.ReportData, h.hello.ReportData); err != nil {
		return Peer{}, err
	}

	ev.Collateral = shareCollateral(ev.Collateral)
	peer.Evidence = ev
	peer.ReportData = h.hello.ReportData
	peer.Verified = verified
	return peer, nil
}

// sharedCollateral lets channels share one copy of a bundle, because all platforms of one kind send the same bytes.
var sharedCollateral = cache.New[[]byte](maxSharedBundles, maxSharedBundleSize)

const (
	maxSharedBundles    = 64
	maxSharedBundleSize = 64 << 10 // bytes
)

// shareCollateral returns the shared copy of a bundle. If there is none yet, it offers bundle to the cache and returns it.
func shareCollateral(bundle []byte) []byte {
	if len(bundle) == 0 {
		return bundle
	}
	if shared, ok := sharedCollateral.Get(cache.Content{bundle}); ok {
		return shared
	}
	sharedCollateral.Put(cache.Content{bundle}, bundle)
	return bundle
}
