package raftstore

import (
	"bufio"
	"bytes"
	"errors"
	"log/slog"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// The attack: the host repeatedly cuts a leader's connection during a snapshot, and hides that from the receiver. Each new
// transfer ends the previous one.
func TestSnapshotsAreReceivedOneAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLeader(t)
		head := mustMarshal(t, &wireSnapshot{Header: makeHeader(p.leaderID, "boss:1"), Term: 3, LastIndex: 5, LastTerm: 2, Config: p.conf, ConfigIndex: 1, Size: 10 * chunkSize})
		begin := func() *wireClient {
			c := dialAs(p.n, p.leaderID)
			if err := errors.Join(writeFrame(c.w, frameSnapshot, head), writeFrame(c.w, frameChunk, make([]byte, chunkSize)), c.w.Flush()); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			return c
		}
		var last *wireClient
		for i := range maxInboundPerPeer + 4 {
			next := begin()
			defer next.Close()
			if last != nil {
				last.SetDeadline(time.Now().Add(time.Second))
				if _, _, err := readFrame(last.r, nil); err == nil || errTimeout(err) == err {
					t.Fatalf("snapshot %d goes on beside the next: %v", i, err)
				}
			}
			last = next
		}
		if rep := p.sendSnapshot(3, 5, 2, "a", "b"); !rep.OK || len(p.n.machine.appliedEntries()) != 2 {
			t.Errorf("the snapshot that is sent whole: %+v, %q", rep, p.n.machine.appliedEntries())
		}
	})
}

// Receiving a snapshot allocates memory for each chunk once, and does not grow one large slice.
func TestSnapshotsAreReceivedWithoutCopying(t *testing.T) {
	const chunks = 512
	peer := ServerID{2}
	tr := newTransport(ServerID{1}, "a:1", failingDialer{}, Timeouts{}.withDefaults(), newFence(), slog.New(slog.DiscardHandler))
	defer tr.Close()
	conf := raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: peer.raftID(), Address: raftAddress(peer, "b:1")}}})
	head := mustMarshal(t, &wireSnapshot{Header: makeHeader(peer, "b:1"), Term: 3, LastIndex: 5, LastTerm: 2, Config: conf, ConfigIndex: 1, Size: (chunks + 1) * chunkSize})
	var stream bytes.Buffer
	w := bufio.NewWriter(&stream)
	for range chunks {
		if err := writeFrame(w, frameChunk, make([]byte, chunkSize)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	conn, other := net.Pipe()
	defer conn.Close()
	defer other.Close()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := tr.handleSnapshot(conn, bufio.NewReader(&stream), peer, head)
	runtime.ReadMemStats(&after)
	if !errors.Is(err, ErrPeer) || stream.Len() > 0 {
		t.Fatalf("a snapshot without its last chunk: %v, %d bytes are unread", err, stream.Len())
	}
	if took := after.TotalAlloc - before.TotalAlloc; took > 3*chunks*chunkSize { // the factor is 2 under the race detector, and 7 with a growing slice
		t.Errorf("receiving %d bytes allocated %d, want at most three times as much", chunks*chunkSize, took)
	}
}
