package node

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/node/internal/frame"
)

// A slot changes hands when Admit is committed, and the boot that had it is out for
// good. So before that the leader connects to the joiner's peer address, and the
// boot there proves that it has the joiner's key and an archive to write to.
//
// reachLabel versions the proof, which is a TLS handshake with this protocol (ALPN).
// A joiner that gives it says so beside its evidence; members of builds that do not
// ask for it do not look there. Of a joiner that says nothing the leader only wants
// to see that somebody listens.
const reachLabel = "claviger/reach/v1"

const visitorLimit = 2 * time.Second // for who connects to a joiner to say what for, and to take the answer

var errNoProof = errors.New("node: no proof of the joiner's key at its peer address")

// reach connects to the peer address that the joiner has named over its attested
// channel. What is found there is for this node's log alone: the host of a slot
// chooses the address, and must not learn from us who listens in our network.
func reach(ctx context.Context, cfg *Config, c *ratls.Conn, addr string, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := cfg.dial(ctx, addr, joinDial)
	if err == nil {
		defer conn.Close()
		if string(c.Peer().Evidence.Attachment) == reachLabel {
			err = wantProof(ctx, conn, c.Peer().Key)
		}
	}
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", &frame.Refusal{Retry: true, Text: fmt.Sprintf("the leader asks this node at its peer address, %s, whether it can serve, and gets no answer; "+
		"look at the advertised address, the way there, and the log of this node", addr)}, err)
}

// wantProof has the other end of conn prove that it has the key. All connections
// between nodes begin with TLS, and firewalls may let nothing else pass.
func wantProof(ctx context.Context, conn net.Conn, key [32]byte) error {
	return tls.Client(conn, &tls.Config{MinVersion: tls.VersionTLS13, NextProtos: []string{reachLabel},
		InsecureSkipVerify: true, // there is no authority: the key is known
		VerifyConnection: func(cs tls.ConnectionState) error {
			if cs.NegotiatedProtocol != reachLabel || sha256.Sum256(cs.PeerCertificates[0].RawSubjectPublicKeyInfo) != key {
				return errNoProof
			}
			return nil
		}}).HandshakeContext(ctx)
}

// answer is what a joiner does with a connection to its peer address. Whoever wants
// something else than a proof is sent away.
func (n *Node) answer(conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(visitorLimit))
	_ = tls.Server(conn, &tls.Config{MinVersion: tls.VersionTLS13, NextProtos: []string{reachLabel}, SessionTicketsDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			if !slices.Contains(hello.SupportedProtos, reachLabel) {
				return nil, errNoProof
			}
			if err := n.archives.prepare(); err != nil { // it may take its time
				return nil, err
			}
			_ = conn.SetDeadline(time.Now().Add(visitorLimit))
			template := &x509.Certificate{SerialNumber: big.NewInt(1)}
			der, err := x509.CreateCertificate(rand.Reader, template, template, &n.boot.key.PublicKey, n.boot.key)
			return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: n.boot.key}, err
		}}).Handshake() // the leader asks again
}
