package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
)

// A handshake proves that an enclave runs at that time. Without a limit, the thief of an enclave's key could keep a channel and get keys
// for ever after the enclave's end.
const (
	channelAge = 15 * time.Minute // the next answer ends the channel, and its client opens a new one
	// channelLimit is for clients that stay all the same. Others never reach it, because an idle connection ends sooner.
	channelLimit = channelAge + 5*time.Minute
)

// openedKey has the time of a connection's handshake in the context of its requests.
type openedKey struct{}

// checkAge ends an old channel of an enclave after this answer, and refuses requests on one that is too old.
func checkAge(ctx context.Context, w http.ResponseWriter) error {
	opened, ok := ctx.Value(openedKey{}).(time.Time)
	age := time.Since(opened)
	if !ok || age < channelAge {
		return nil
	}
	if peer, _ := ratls.FromContext(ctx); peer.Verified == nil {
		return nil
	}
	w.Header().Set("Connection", "close") // HTTP/2 and frames answer the requests that have arrived
	if age >= channelLimit {
		return api.NewProblem(api.CodeBusy, "the evidence of this channel is too old; connect again")
	}
	return nil
}
