package node

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/httpapi"
)

// egoHandshakes is how many handshakes with EGo's helpers run at once. This limit is separate from the limit of the attested
// listener, so that EGo's clients cannot slow down the handshakes there.
const egoHandshakes = 16

const egoQuoteRetryPause = 10 * time.Second

// serveEGo offers the API to apps that use EGo's own helpers, if there is a listener for them. The listener's certificate
// has its own key and quote, which are made once. This listener serves nobody until the quote exists, but the rest of the
// node runs.
func (n *Node) serveEGo(handler http.Handler, service *kds.Service) {
	if n.listeners.ego == nil {
		return
	}
	n.servers.running.Go(func() {
		cfg := &ratls.KeyBoundConfig{
			PeerOptional:  true,
			NextProtos:    []string{"h2", "http/1.1"},
			Time:          n.cfg.Clock,
			MaxHandshakes: egoHandshakes,
			OnRefused: func(remote net.Addr, err error) {
				n.recent.recordRefusedHandshake(remote, err)
				n.noteRefusedConnection(remote, err)
			},
			Verify: func(ctx context.Context, hello ratls.KeyBoundHello, quote []byte) (*attest.Verified, error) {
				return service.Verify(ctx, api.Evidence{Quote: quote, KeyBinding: hello.ReportData})
			},
		}
		if !n.awaitEGoQuote(cfg) {
			return
		}
		bounded := n.cfg.Limits.connectionBounds().Listen(n.listeners.ego.startServing(), n.log)
		l, err := ratls.NewKeyBoundListener(n.life.ctx, bounded, cfg)
		if err != nil {
			n.log.Error("apps that use EGo's own helpers are not served: EGo verifies SGX quotes only", "reason", err)
			n.listeners.ego.Close()
			return
		}
		// guardServer applies the limits on the connections and memory of unknown clients.
		server := n.servers.rooms.guardServer(withClientAddress(httpapi.Server(handler, n.log)))
		n.servers.startServer("ego", server, l, n.servers.draining, nil)
	})
}

// awaitEGoQuote makes the key of the certificate and its quote. It returns false if the node stops first.
func (n *Node) awaitEGoQuote(cfg *ratls.KeyBoundConfig) bool {
	for {
		err := n.makeEGoKeyAndQuote(cfg)
		if err == nil {
			return true
		}
		if n.life.ctx.Err() != nil {
			return false
		}
		n.log.Error("no quote for the certificate that EGo's helpers verify; trying again", "reason", err, "in", egoQuoteRetryPause)
		if pause.For(n.life.ctx, egoQuoteRetryPause) != nil {
			return false
		}
	}
}

func (n *Node) makeEGoKeyAndQuote(cfg *ratls.KeyBoundConfig) (err error) {
	cfg.Key, err = ratls.NewKey()
	if err != nil {
		return err
	}
	reportData, err := ratls.KeyBoundReportData(cfg.Key.Public(), ratls.FormatEGo)
	if err != nil {
		return err
	}
	ev, err := n.prover.quoteWithPriority(forBoot)(n.life.ctx, reportData)
	cfg.Attest = func(context.Context, [64]byte) ([]byte, error) { return ev.Quote, nil }
	return err
}
