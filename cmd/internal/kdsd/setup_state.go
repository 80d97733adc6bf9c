package kdsd

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// doorServer is the door of a node. See cmd/internal/manageapi/DESIGN.md.
type doorServer struct {
	folder   manageapi.Folder
	config   string // name of the file
	listener net.Listener
	shut     func() // ends the connections
	settings *manage.Settings
	node     atomic.Pointer[runningNode] // nil between two starts
	orders   chan order
	tail     logTail
	log      *slog.Logger

	mu       sync.Mutex
	status   manageapi.Status
	closed   bool
	released chan struct{} // while the state is Holding
	visits   int           // requests with the setup key that are in progress
	visited  time.Time     // when the last one ended
}

var errHolding = errors.New("this node has the keys of a cluster, and is about to serve")

func (d *doorServer) locked(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
}

func (d *doorServer) current() (s manageapi.Status) {
	d.locked(func() { s = d.status })
	return s
}

func (d *doorServer) isClosed() (closed bool) {
	d.locked(func() { closed = d.closed })
	return closed
}

// isQuiet reports whether the holder of the setup key has gone.
func (d *doorServer) isQuiet() (quiet bool) {
	d.locked(func() { quiet = d.visits == 0 && time.Since(d.visited) > quietTime })
	return quiet
}

func (d *doorServer) started(s manageapi.Status) { d.locked(func() { d.status = s }) }

// awaits notes the file that the node waits for, and why it has refused the last one.
func (d *doorServer) awaits(file string, refused error) {
	d.locked(func() {
		if d.status.Awaits, d.status.Problem = file, ""; refused != nil {
			d.status.Problem = refused.Error()
		}
	})
}

func (d *doorServer) rehearsed(cluster api.ID) { d.locked(func() { d.status.Rehearsed = cluster }) }

// ended notes the end of a start. The same problem is logged once.
func (d *doorServer) ended(problem error) {
	before := d.current()
	now := manageapi.Status{State: manageapi.Waiting, Config: before.Config}
	if problem != nil {
		now.Problem = problem.Error()
	} else {
		now.Rehearsed = before.Rehearsed
	}
	if d.started(now); now.Problem != "" && now.Problem != before.Problem {
		d.log.Warn("the node is waiting to be set up", "reason", problem)
	}
}

// interrupt cancels the node for an order that is permitted. It never cancels a node whose memory may have the only copy of the keys.
func (d *doorServer) interrupt(o order, cancel func()) error {
	err := d.permit(o)
	d.locked(func() {
		if err == nil && (d.closed || d.status.State == manageapi.Holding) {
			err = errHolding
		}
		if err == nil {
			cancel()
		}
	})
	return err
}

// closeAfterHold frees the port for the API. After an order to found or to recover, it first waits until the new shares and roots are collected.
// A recovered cluster has clients that wait, so it holds only while the holder of the setup key is there.
func (d *doorServer) closeAfterHold(ctx context.Context, ordered manageapi.State) (err error) {
	released := make(chan struct{})
	d.locked(func() {
		if err = ctx.Err(); err == nil {
			d.status, d.released = manageapi.Status{State: manageapi.Holding, Config: d.status.Config}, released
		}
	})
	if err == nil && ordered == manageapi.Founding {
		d.log.Info("the cluster starts serving once its recovery shares are collected: run 'claviger cluster apply'")
	}
	for holds := true; err == nil && holds && (ordered == manageapi.Founding || (ordered == manageapi.Recovering && !d.isQuiet())); {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-released:
			holds = false
		case <-time.After(time.Second):
		}
	}
	if err != nil {
		return err
	}
	d.locked(func() { d.closed = true })
	d.shut()
	d.log.Info("the setup endpoint is closed")
	return nil
}

// logTail keeps the last lines of the log. Nobody can read a console on a machine without login.
type logTail struct {
	mu    sync.Mutex
	lines []string
}

const (
	tailLines = 12
	tailWidth = 1000 // bytes of a line
)

func (t *logTail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines[max(0, len(t.lines)+1-tailLines):], strings.TrimSpace(string(line[:min(len(line), tailWidth)])))
	return len(line), nil
}

func (t *logTail) read() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.lines)
}

func (t *logTail) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = nil
}
