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

// reachLabel versions the proof that a joiner is reachable. The proof is a TLS handshake with this protocol (ALPN).
//
// Once the admission is committed, the joiner has permanently replaced the previous process of the same node. So the leader
// first connects to the joiner's peer address. The process there must prove that it has the joiner's key, and that it can
// write its archive (the Raft log on disk).
//
// A joiner attaches this label to its evidence, because a leader of release 0.14.0 asks for the proof only then.
const reachLabel = "claviger/reach/v1"

// witnessLabel follows reachLabel if the caller only asks which boot has the address. The joiner then needs no archive. Older
// builds ignore this label.
const witnessLabel = "claviger/witness/v1"

const reachCheckTimeout = 2 * time.Second // for a peer's TLS hello, and again for the rest of the handshake

var (
	errNoProof     = errors.New("node: no proof of the joiner's key at its peer address")
	errOtherJoiner = fmt.Errorf("%w: another joiner answers there", errNoProof)
)

// checkJoinerReachable connects to the peer address that the joiner has named over its attested channel. Details of a
// failure go only to this node's log. The joiner's host chooses the address, and must not be able to scan this node's
// network with it.
func checkJoinerReachable(ctx context.Context, cfg *Config, c *ratls.Conn, addr string, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := probeJoiner(ctx, cfg, c, addr)
	if err == nil {
		return nil
	}
	text := fmt.Sprintf("the leader gets no answer from this node at its peer address, %s; "+
		"check the advertised address, the network path, and this node's log", addr)
	return fmt.Errorf("%w: %w", &frame.Refusal{Retry: true, Text: text}, err)
}

// probeJoiner connects to addr. The joiner on the channel c must prove its key there.
func probeJoiner(ctx context.Context, cfg *Config, c *ratls.Conn, addr string) error {
	conn, err := cfg.dial(ctx, addr, joinDialTimeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	return checkKeyProof(ctx, conn, c.Peer().Key)
}

// checkKeyProof makes the other end of conn prove that it has the key. It uses TLS like all connections between nodes,
// because firewalls may block anything else.
func checkKeyProof(ctx context.Context, conn net.Conn, key [32]byte, moreLabels ...string) error {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         append([]string{reachLabel}, moreLabels...),
		InsecureSkipVerify: true, // there is no CA: VerifyConnection checks the known key
		VerifyConnection: func(cs tls.ConnectionState) error {
			if cs.NegotiatedProtocol != reachLabel {
				return errNoProof
			}
			if sha256.Sum256(cs.PeerCertificates[0].RawSubjectPublicKeyInfo) != key {
				return errOtherJoiner
			}
			return nil
		},
	}
	return tls.Client(conn, config).HandshakeContext(ctx)
}

// answerReachCheck handles a connection to a joiner's peer address. It refuses every protocol except reachLabel.
func (n *Node) answerReachCheck(conn net.Conn) {
	_ = conn.SetDeadline(time.Now().Add(reachCheckTimeout))
	config := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{reachLabel},
		SessionTicketsDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			if !slices.Contains(hello.SupportedProtos, reachLabel) {
				return nil, errNoProof
			}
			if !slices.Contains(hello.SupportedProtos, witnessLabel) {
				if err := n.archiveMaker.prepareArchive(); err != nil { // may be slow, so the deadline is set again
					return nil, err
				}
			}
			_ = conn.SetDeadline(time.Now().Add(reachCheckTimeout))
			template := &x509.Certificate{SerialNumber: big.NewInt(1)}
			der, err := x509.CreateCertificate(rand.Reader, template, template, &n.boot.key.PublicKey, n.boot.key)
			return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: n.boot.key}, err
		},
	}
	_ = tls.Server(conn, config).Handshake() // after a failure the leader asks again
}
