package node

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/httpapi"
)

// egoHandshakes is how many handshakes with EGo's helpers run at once. They come
// on top of those of the attested listener, which must not suffer.
const egoHandshakes = 16

// quotePause is between two tries to get the quote for the certificate.
const quotePause = 10 * time.Second

// serveEGo offers the API to apps that speak with EGo's own helpers, if there is a
// listener for them. Its certificate has a key and a quote of its own, made once:
// until there is one, nobody is served here, and the node does without.
func (n *Node) serveEGo(handler http.Handler, service *kds.Service) {
	if n.listeners.ego == nil {
		return
	}
	n.servers.running.Go(func() {
		cfg := &ratls.KeyBoundConfig{
			PeerOptional: true, NextProtos: []string{"h2", "http/1.1"}, Time: n.cfg.Clock, MaxHandshakes: egoHandshakes,
			OnRefused: func(remote net.Addr, err error) {
				n.recent.handshake(remote, err)
				n.refused(remote, err)
			},
			Verify: func(ctx context.Context, hello ratls.KeyBoundHello, quote []byte) (*attest.Verified, error) {
				return service.Verify(ctx, api.Evidence{Quote: quote, KeyBinding: hello.ReportData})
			},
		}
		if !n.certify(cfg) {
			return
		}
		l, err := ratls.NewKeyBoundListener(n.life.ctx, apiBounds.Listen(n.listeners.ego.open(), n.log), cfg)
		if err != nil {
			n.log.Error("apps that use EGo's own helpers are not served: EGo verifies SGX quotes only", "reason", err)
			n.listeners.ego.Close()
			return
		}
		n.servers.serve("ego", n.servers.rooms.guard(withClientAddress(httpapi.Server(handler, n.log))), l, n.servers.draining, nil)
	})
}

// certify makes the key of the certificate and its quote. It is false if the node
// stops before there is one.
func (n *Node) certify(cfg *ratls.KeyBoundConfig) bool {
	for {
		err := n.tryCertify(cfg)
		if err == nil {
			return true
		}
		if n.life.ctx.Err() != nil {
			return false
		}
		n.log.Error("no quote for the certificate that EGo's helpers verify; trying again", "reason", err, "in", quotePause)
		select {
		case <-time.After(quotePause):
		case <-n.life.ctx.Done():
			return false
		}
	}
}

func (n *Node) tryCertify(cfg *ratls.KeyBoundConfig) (err error) {
	if cfg.Key, err = ratls.NewKey(); err != nil {
		return err
	}
	reportData, err := ratls.KeyBoundReportData(cfg.Key.Public(), ratls.FormatEGo)
	if err != nil {
		return err
	}
	ev, err := n.prover.quote(forBoot)(n.life.ctx, reportData)
	cfg.Attest = func(context.Context, [64]byte) ([]byte, error) { return ev.Quote, nil }
	return err
}
