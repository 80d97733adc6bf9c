package exchange

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/pause"
)

// slowDownDials makes each dial take seven seconds, before or after TCP has connected. It counts the dials.
func (b *fixture) slowDownDials(connected bool) *atomic.Int64 {
	dials := new(atomic.Int64)
	b.pool.dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		if connected {
			NoteConnected(ctx)
		}
		if err := pause.For(ctx, 7*time.Second); err != nil {
			return nil, err
		}
		return b.dial(ctx, network, addr)
	}
	return dials
}

// A request gives up during a slow dial, and the next request uses that dial's connection. The pool starts a second dial meanwhile only
// if the first has not yet connected over TCP.
func TestNextRequestGetsTheOlderDial(t *testing.T) {
	for connected, wantDials := range map[bool]int64{true: 1, false: 2} {
		t.Run(fmt.Sprint("connected=", connected), func(t *testing.T) {
			runWithServer(t, echoBody, func(b *fixture) {
				dials := b.slowDownDials(connected)
				began := time.Now()
				ctx, cancel := context.WithTimeout(b.Context(), slowDial)
				defer cancel()
				b.sendRequest(ctx, "/", "")
				if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" || time.Since(began) != 7*time.Second {
					b.Errorf("after %v: %s", time.Since(began), got)
				}
				time.Sleep(dialTimeout)
				if dials.Load() != wantDials || b.dialed.Load() != 1 {
					b.Errorf("%d dials, and %d connections", dials.Load(), b.dialed.Load())
				}
			})
		})
	}
}

func TestDialContinuesWhileAnotherRequestNeedsIt(t *testing.T) {
	runWithServer(t, echoBody, func(b *fixture) {
		b.slowDownDials(true)
		ctx, cancel := context.WithTimeoutCause(b.Context(), time.Second, ErrNotNeeded)
		defer cancel()
		go b.sendRequest(ctx, "/", "")
		synctest.Wait()
		if got := b.sendRequest(b.Context(), "/", "x"); got != "200 x" {
			b.Errorf("response after the first caller gave up = %q, want 200 x", got)
		}
	})
}

// A request gives up during a slow handshake, and then another server responds. The pool cancels the abandoned handshake only if that
// response is a success, and the servers can replace each other.
func TestOnlyAUsefulConnectionCancelsAnAbandonedHandshake(t *testing.T) {
	for name, c := range map[string]struct {
		notesConnected bool // the dial calls NoteConnected, which marks the servers as interchangeable
		otherStatus    int
		wantDials      int64 // dials to the slow server: 2 if the first was cancelled
	}{
		"another node serves":        {true, http.StatusOK, 2},
		"another node has no quorum": {true, http.StatusServiceUnavailable, 1},
		"another node refuses":       {true, http.StatusForbidden, 1},
		"the servers are unrelated":  {false, http.StatusOK, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runWithServer(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(c.otherStatus) }, func(b *fixture) {
				dials := b.slowDownDials(c.notesConnected)
				ctx, cancel := context.WithTimeout(b.Context(), time.Second)
				defer cancel()
				b.sendRequest(ctx, "/", "")
				b.askFastServer()
				b.sendRequest(b.Context(), "/", "")
				if dials.Load() != c.wantDials {
					b.Errorf("the slow server was dialed %d times, want %d", dials.Load(), c.wantDials)
				}
			})
		})
	}
}

// askFastServer sends a request to a different address than sendRequest does, over a connection that opens at once.
func (b *fixture) askFastServer() {
	synctest.Wait()
	slow := b.pool.dial
	b.pool.dial = b.dial
	r, err := http.NewRequestWithContext(b.Context(), http.MethodGet, "https://other:1/", nil)
	if err != nil {
		b.Fatal(err)
	}
	res, err := b.pool.Do(r, nil)
	if err != nil {
		b.Fatal(err)
	}
	res.Body.Close()
	b.pool.dial = slow
}

// DrainSlowly tells one client to leave every 100 ms, and leaves the last ten to Shutdown. With many clients, it speeds up to finish in
// maxDrainTime. The table maps the number of connections to the expected duration.
func TestDrainSlowly(t *testing.T) {
	const spacing = 100 * time.Millisecond
	for conns, want := range map[int]time.Duration{10: 0, 40: 3 * time.Second, 410: maxDrainTime} {
		t.Run(fmt.Sprint(conns), func(t *testing.T) {
			runWithServer(t, echoBody, func(b *fixture) {
				told := b.openIdleConns(conns)
				if want > 0 {
					time.AfterFunc(want/2-time.Millisecond, func() {
						if n := told.Load(); n != int64(conns-10)/2 {
							b.Errorf("%d clients were told to leave in half of the time", n)
						}
						if _, err := b.dial(b.Context(), "", ""); err == nil {
							b.Error("the listener is still open")
						}
					})
				}
				began := time.Now()
				b.server.DrainSlowly(b.Context(), spacing)
				if err := b.server.Shutdown(b.Context()); err != nil {
					b.Error(err)
				}
				if took := time.Since(began); took != want || told.Load() != int64(conns) {
					b.Errorf("%d clients were told to leave in %v", told.Load(), took)
				}
			})
		})
	}
}

// openIdleConns opens connections that close when the server sends a frame, and counts those frames.
func (b *fixture) openIdleConns(count int) *atomic.Int64 {
	told := new(atomic.Int64)
	for range count {
		conn, err := b.dial(b.Context(), "", "")
		if err != nil {
			b.Fatal(err)
		}
		go func() {
			defer conn.Close()
			if _, err := io.ReadFull(conn, controlFrame(kindClosing, 0)); err == nil {
				told.Add(1)
			}
		}()
	}
	synctest.Wait()
	return told
}
