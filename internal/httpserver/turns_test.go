package httpserver

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestInTurnsLimitsConcurrentResponses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var begun atomic.Int64
		gate := make(chan struct{})
		l, stop := startServer(t, Server{Handler: InTurns(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			begun.Add(1)
			<-gate
			_, _ = w.Write(make([]byte, 64<<10))
		}))})
		defer stop()
		for range 3 * maxConcurrentResponses {
			c := l.dial(attacker)
			defer c.Close()
			go io.WriteString(c, get)
		}
		synctest.Wait()
		if begun.Load() != maxConcurrentResponses {
			t.Errorf("%d answers are made at a time, want %d", begun.Load(), maxConcurrentResponses)
		}
		close(gate)
		synctest.Wait()
		if begun.Load() != 3*maxConcurrentResponses || !isServed(t, l, other) {
			t.Error("clients that do not read their responses block other requests")
		}
	})
}
