package exchange

import (
	"net"
	"net/http"
	"testing"
	"testing/synctest"
)

// There is room for requests up to the bound, to the byte.
func TestRoomToTheByte(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer ours.Close()
		defer theirs.Close()
		c := newServerConn(NewServer(&http.Server{}, nil), ours)
		defer c.cancel()
		c.held = MaxHeld - 10
		c.reserve(KindRequest, 10)
	})
}

// A request that arrives after the server has decided to end the connection is not looked at. The client may send it elsewhere.
func TestLateRequestsDoNotRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		defer theirs.Close()
		c := newServerConn(NewServer(&http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("it ran") })}, nil), ours)
		c.draining = true // and has not said so
		go c.serve()
		request := Begin(nil, KindRequest, nil, "GET", "/", "h")
		Seal(request, 1)
		if _, err := theirs.Write(request); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
	})
}
