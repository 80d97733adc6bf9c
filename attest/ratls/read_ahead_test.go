package ratls

import (
	"io"
	"net"
	"testing"
)

func TestReadAheadLosesNoBytes(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	go func() {
		defer far.Close()
		io.WriteString(far, "evidence, early")
		io.WriteString(far, ", late")
	}()
	conn := &coalescingConn{Conn: near}
	stop := conn.readAhead()
	first := make([]byte, len("evidence"))
	_, err := io.ReadFull(conn, first)
	stop()
	if err != nil || string(first) != "evidence" || len(conn.unread) == 0 {
		t.Fatalf("read %q, and %q ahead: %v", first, conn.unread, err)
	}
	if rest, err := io.ReadAll(conn); err != nil || string(rest) != ", early, late" {
		t.Errorf("then read %q: %v", rest, err)
	}
}
