package ratls

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// A room evicts within the server's accept loop. A peer that does not read must not hold up that loop.
func TestEvictionDoesNotWaitForThePeer(t *testing.T) {
	t.Parallel()
	b := newBed(t)
	synctest.Test(t, func(t *testing.T) {
		inner := newPipes()
		l := NewListener(inner, serverConfig(b, "node"))
		defer l.Close()
		room := &httpserver.Room{Conns: 1, Log: slog.New(slog.DiscardHandler)}
		for range 2 {
			far := inner.connect()
			defer far.Close()
			if _, err := Client(context.Background(), far, clientConfig(b, "app")); err != nil {
				t.Fatal(err)
			}
			conn, err := l.Accept()
			if err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			room.Enter(conn)
			if waited := time.Since(start); waited > 0 {
				t.Errorf("the newcomer waited %v", waited)
			}
		}
	})
}
