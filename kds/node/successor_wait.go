package node

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

// successorWait is the time for which a stopping voter keeps running although no other node stays, so that one can return and
// take over. See Config.StopWait.
type successorWait struct {
	limit time.Duration
	over  context.Context
	end   context.CancelFunc

	begun, explained sync.Once
}

func newSuccessorWait(limit time.Duration) *successorWait {
	w := &successorWait{limit: limit}
	w.over, w.end = context.WithCancel(context.Background())
	if limit <= 0 {
		w.end()
	}
	return w
}

// begin starts the time. Later calls have no effect.
func (w *successorWait) begin() {
	w.begun.Do(func() {
		timer := time.AfterFunc(w.limit, w.end)
		context.AfterFunc(w.over, func() { timer.Stop() })
	})
}

func (w *successorWait) isOver() bool { return w.over.Err() != nil }

// withDeadlineAfter returns a context that ends with the given cause, some time after the wait is over.
func (w *successorWait) withDeadlineAfter(ctx context.Context, delay time.Duration, cause error) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(w.over, func() {
		_ = pause.For(ctx, delay) // fails only if ctx has ended already
		cancel(cause)
	})
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// explain logs once why the node has not stopped yet. Only a leader knows that the quorum exists, and needs it.
func (w *successorWait) explain(log *slog.Logger, isLeader bool) {
	w.explained.Do(func() {
		reason := "it has no contact with a quorum, and the other nodes may only be stalled. If they have crashed, a restore needs no shares while it runs"
		if isLeader {
			reason = "the quorum needs it, and no other node stays. Start another node, and this one hands over to it. Otherwise the cluster needs a restore"
		}
		log.Warn("this node delays its stop, because "+reason+". To end the wait, send the signal again", "stop_wait", w.limit.String())
	})
}

// EndStopWait ends the wait that Config.StopWait allows, or prevents it if it has not begun. The stop is still graceful.
func (n *Node) EndStopWait() { n.ownVote.wait.end() }
