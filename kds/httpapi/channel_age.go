package httpapi

import (
	"context"
	"net"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// A handshake proves only that an enclave runs at that time. Without an age limit, an attacker who stole the enclave's key could
// keep a channel open, and get keys for ever. Connections whose evidence is bound only to a TLS key have no age limit.
const (
	channelRenewAge = 15 * time.Minute // after this age, the next answer closes the channel, and the client opens a new one
	// channelMaxAge is for clients that keep using a channel after the node has asked to close it. Other clients never reach it,
	// because an idle connection ends sooner.
	channelMaxAge = channelRenewAge + 5*time.Minute
)

type handshakeTimeKey struct{}

// initialAge returns the age with which a channel begins. It is zero, unless the peer's evidence is an AWS attestation
// document that could expire before the channel does. Such a channel begins older, so that it lasts only a third of the
// document's lifetime. The reason is that a client may present the document at any time in the first half of that lifetime.
func initialAge(c net.Conn) time.Duration {
	conn, ok := c.(*ratls.Conn)
	if !ok {
		return 0
	}
	document := conn.Peer().Verified.Claims().Nitro
	if document == nil {
		return 0
	}
	documentLifetime := document.NotAfter.Sub(document.Timestamp)
	return max(0, channelMaxAge-documentLifetime/3)
}

// checkChannelAge closes an enclave's channel after this answer, if the channel has reached channelRenewAge. From channelMaxAge on,
// it also refuses the request.
func checkChannelAge(ctx context.Context, w http.ResponseWriter) error {
	opened, ok := ctx.Value(handshakeTimeKey{}).(time.Time)
	age := time.Since(opened)
	if !ok || age < channelRenewAge {
		return nil
	}
	if peer, _ := ratls.FromContext(ctx); peer.Verified == nil {
		return nil
	}
	w.Header().Set("Connection", "close") // with multiplexed protocols such as HTTP/2, requests that have already arrived still get answers
	if age >= channelMaxAge {
		return api.NewProblem(api.CodeBusy, "the evidence of this channel is too old; connect again")
	}
	return nil
}
