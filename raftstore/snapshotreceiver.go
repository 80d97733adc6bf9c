package raftstore

import (
	"net"
	"sync"
)

// snapshotReceiver allows one incoming snapshot at a time. Each is held in memory, up to snapshotLimit. If the host cuts a
// connection, the leader resends the snapshot on another while this server is still waiting on the first.
type snapshotReceiver struct {
	mu       sync.Mutex
	conn     net.Conn // the connection that carries the snapshot, or nil
	complete bool     // the snapshot has arrived, and raft is installing it or about to
}

// beginReceiving makes conn the current transfer, and aborts an incomplete transfer on another connection. It returns false
// while a complete snapshot is waiting for raft; the sender will retry.
func (r *snapshotReceiver) beginReceiving(conn net.Conn) bool {
	r.mu.Lock()
	if r.complete {
		r.mu.Unlock()
		return false
	}
	old := r.conn
	r.conn = conn
	r.mu.Unlock()
	if old != nil {
		old.Close()
	}
	return true
}

// markComplete records that the snapshot has arrived. It returns false if another transfer has replaced it.
func (r *snapshotReceiver) markComplete(conn net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn == conn {
		r.complete = true
	}
	return r.conn == conn
}

func (r *snapshotReceiver) endReceiving(conn net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conn == conn {
		r.conn = nil
		r.complete = false
	}
}
