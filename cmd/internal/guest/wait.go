//go:build linux

package guest

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/workload/holder"
)

// warnAfter is how long a command with a long timeout waits for a connected cluster before it prints a warning.
const warnAfter = 30 * time.Second

// waitAtStart runs a wait for the quote or the cluster. These waits and the session's first call share one timeout.
func (sess *session) waitAtStart(run func(await.Wait) error) error {
	began := time.Now()
	limit := max(sess.timeout-time.Duration(sess.waited.Load()), time.Millisecond)
	err := run(await.Wait{Limit: limit, Report: await.Occasionally(sess.warnOfWait)})
	if err == nil {
		sess.waited.Add(int64(time.Since(began)))
	}
	return err
}

// awaitQuote returns what holder.AwaitQuote does.
func (sess *session) awaitQuote(ctx context.Context) (quoted enclave.TEE, err error) {
	err = sess.waitAtStart(func(wait await.Wait) (err error) {
		quoted, err = holder.AwaitQuote(ctx, wait, sess.place.TEE, sess.client)
		return err
	})
	return quoted, err
}

// warnOfWait says what the command is waiting for. The reason may be nil.
func (sess *session) warnOfWait(reason error) {
	text := cmp.Or(holder.WaitingFor(reason), "waiting for the cluster at "+strings.Join(sess.endpoints, ", "))
	text += fmt.Sprintf(", for up to %s", sess.timeout)
	if reason != nil {
		text += ": " + reason.Error()
	}
	sess.warn(text)
}

// awaitCluster returns when a node has accepted this guest's evidence. It asks only once in a session.
func (sess *session) awaitCluster(ctx context.Context) error {
	if !sess.unconnected.Load() {
		return nil
	}
	ask := func(ctx context.Context) error {
		_, err := sess.client.Cluster(ctx)
		return err
	}
	err := sess.waitAtStart(func(wait await.Wait) error { return holder.Await(ctx, wait, ask) })
	if err == nil {
		sess.unconnected.Store(false)
	}
	return err
}

// callAndWarnIfSlow makes one call. With a long timeout, it warns if the call takes more than warnAfter, as it does without a quorum.
func (sess *session) callAndWarnIfSlow(ctx context.Context, call func(context.Context) error) error {
	if sess.timeout < startTimeout {
		return call(ctx)
	}
	var lastFailure atomic.Pointer[error]
	lastFailure.Store(new(error))
	warning := time.AfterFunc(warnAfter, func() { sess.warnOfWait(*lastFailure.Load()) })
	defer warning.Stop()
	return call(exchange.WithFailureObserver(ctx, func(err error) { lastFailure.Store(&err) }))
}
