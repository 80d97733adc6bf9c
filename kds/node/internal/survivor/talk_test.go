package survivor

import (
	"bytes"
	"errors"
	"net"
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
)

// connectToSurvivor runs the survivor's side of a connection in the background, and returns the recovering boot's side.
func connectToSurvivor(t *testing.T, survivor func(net.Conn, *Request) error) net.Conn {
	t.Helper()
	near, far := net.Pipe()
	done := make(chan error, 1)
	go func() {
		defer far.Close()
		req, err := ReadRequest(far)
		if err == nil {
			err = survivor(far, req)
		}
		done <- err
	}()
	t.Cleanup(func() {
		near.Close()
		if err := <-done; err != nil {
			t.Errorf("the survivor: %v, want no error", err)
		}
	})
	return near
}

// A log arrives complete, however many batches it takes.
func TestLook(t *testing.T) {
	t.Parallel()
	big := func(n, size int) (log []raftstore.Record) {
		for i := range n {
			log = append(log, raftstore.Record{Kind: raftstore.RecordLog, Index: uint64(i + 1), Term: 1, Data: make([]byte, size)})
		}
		return log
	}
	for name, log := range map[string][]raftstore.Record{
		"nothing": nil, "one": big(1, 0), "a full batch": big(batchRecords, 1), "one more": big(batchRecords+1, 1), "two full ones": big(2*batchRecords, 1),
		"by size": big(5, batchBytes/2), "an entry above a batch": big(2, batchBytes+1),
	} {
		for _, stopped := range []bool{false, true} {
			c := connectToSurvivor(t, func(c net.Conn, r *Request) error {
				if r.Version != 1 || len(r.Statement) != 0 {
					t.Errorf("%s: asked %+v, want version 1 without a statement", name, r)
				}
				return Show(c, stopped, log)
			})
			reported, records, err := Look(c)
			if err != nil || reported != stopped {
				t.Fatalf("%s: stopped %t, %v, want %t", name, reported, err, stopped)
			}
			var got []raftstore.Record
			for r, err := range records {
				if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				got = append(got, r)
			}
			if !slices.EqualFunc(got, log, func(a, b raftstore.Record) bool { return a.Index == b.Index && bytes.Equal(a.Data, b.Data) }) {
				t.Errorf("%s: %d records of %d, want an identical log", name, len(got), len(log))
			}
		}
	}
}

// A host that cuts the channel, or a survivor that is broken, does not pass off a part of a log as the whole.
func TestIncompleteLogIsRefused(t *testing.T) {
	t.Parallel()
	one := recordsMessage{Records: []raftstore.Record{{Kind: raftstore.RecordLog, Index: 1, Term: 1}}}
	for name, say := range map[string]func(net.Conn) error{
		"an end too early": func(c net.Conn) error { return frame.Send(c, kindEnd, frame.Index{Index: 2}) },
		"an empty batch":   func(c net.Conn) error { return frame.Send(c, kindRecords, recordsMessage{}) },
		"no end":           func(net.Conn) error { return nil },
		"another kind":     func(c net.Conn) error { return frame.Send(c, kindHead, logHeader{}) },
	} {
		_, list, err := Look(connectToSurvivor(t, func(c net.Conn, _ *Request) error {
			return errors.Join(frame.Send(c, kindHead, logHeader{}), frame.Send(c, kindRecords, one), say(c))
		}))
		if err != nil {
			t.Fatal(err)
		}
		count := 0
		var last error
		for _, last = range list {
			count++
		}
		if count != 2 || last == nil {
			t.Errorf("%s: %d records, the last with %v, want one record and then an error", name, count, last)
		}
	}
}

func TestStop(t *testing.T) {
	t.Parallel()
	want := Stopped{Head: api.RecoverySource{Epoch: 1, Applied: 7}, Secrets: []byte("secrets")}
	got, err := Stop(connectToSurvivor(t, func(c net.Conn, r *Request) error {
		if r.Version != 1 || string(r.Statement) != "statement" || len(r.Approvals) != 1 {
			t.Errorf("asked %+v, want version 1 with the statement and its approval", r)
		}
		return want.Answer(c)
	}), VersionLog, []byte("statement"), []api.Approval{{Key: []byte{1}}})
	if err != nil || got.Head != want.Head || string(got.Secrets) != "secrets" {
		t.Errorf("Stop = %+v, %v, want the survivor's head and secrets", got, err)
	}
	refuse := func(c net.Conn, _ *Request) error {
		frame.Refuse(c, &frame.Refusal{Retry: true, Text: "no"})
		return nil
	}
	_, err = Stop(connectToSurvivor(t, refuse), VersionLog, []byte{1}, nil)
	_, _, look := Look(connectToSurvivor(t, refuse))
	for _, err := range []error{err, look} {
		if r, ok := errors.AsType[*frame.Refusal](err); !ok || !r.Retry || err.Error() != "it refuses: no" {
			t.Errorf("refused with %v, want the survivor's retryable refusal", err)
		}
	}
}
