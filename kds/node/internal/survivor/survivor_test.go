package survivor

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// cannedConn is a connection that delivers fixed bytes, and discards writes.
type cannedConn struct {
	net.Conn
	io.Reader
}

func (c cannedConn) Read(b []byte) (int, error) { return c.Reader.Read(b) }
func (cannedConn) SetDeadline(time.Time) error  { return nil }
func (cannedConn) Write(b []byte) (int, error)  { return len(b), nil }

// A peer on recover/1 is attested, but may still be faulty. Incomplete or misordered messages are refused, with bounded
// resources.
func FuzzSurvivorMessages(f *testing.F) {
	var out bytes.Buffer
	w := recordingConn{&out}
	if err := sendRecords(w, []raftstore.Record{{Kind: raftstore.RecordLog, Index: 1, Term: 1, Data: []byte{1}}, {Kind: raftstore.RecordLog, Index: 2, Term: 1}}); err != nil {
		f.Fatal(err)
	}
	f.Add(bytes.Clone(out.Bytes()))
	f.Add(out.Bytes()[:out.Len()-6])
	out.Reset()
	for _, m := range []any{Request{Version: 1, Statement: []byte{0x80}, Approvals: []api.Approval{{Key: []byte{1}}}}, Stopped{Secrets: []byte{1}}, logHeader{Stopped: true}} {
		if err := frame.Send(w, kindRequest, m); err != nil {
			f.Fatal(err)
		}
	}
	f.Add(out.Bytes())
	f.Fuzz(func(t *testing.T, raw []byte) {
		c := cannedConn{Reader: bytes.NewReader(raw)}
		if h, err := history.Collect(receiveRecords(c), raftstore.Chain{Epoch: 1}); err == nil && h.Complete() != nil {
			t.Fatal("an incomplete history was accepted")
		}
		if req, err := ReadRequest(cannedConn{Reader: bytes.NewReader(raw)}); err == nil {
			if s, err := api.ParseRecovery(req.Statement); err == nil && s.Check(s.ClusterID, &api.Operators{Threshold: 1, Keys: [][]byte{make([]byte, 32)}}, req.Approvals) == nil {
				t.Fatal("forged approvals were accepted")
			}
		}
		_, _, _ = Look(cannedConn{Reader: bytes.NewReader(raw)})
		_, _ = Stop(cannedConn{Reader: bytes.NewReader(raw)}, VersionLog, nil, nil)
	})
}

// recordingConn is a connection that records what is written.
type recordingConn struct{ *bytes.Buffer }

func (recordingConn) Close() error                     { return nil }
func (recordingConn) LocalAddr() net.Addr              { return nil }
func (recordingConn) RemoteAddr() net.Addr             { return nil }
func (recordingConn) SetDeadline(time.Time) error      { return nil }
func (recordingConn) SetReadDeadline(time.Time) error  { return nil }
func (recordingConn) SetWriteDeadline(time.Time) error { return nil }
