package raftstore

import (
	"bufio"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/claviger/claviger/internal/framing"
)

// frameType identifies the payload of a frame. A frame consists of a 4-byte big-endian payload length, a type byte and the
// payload, which is a CBOR array of the message's fields. A snapshot is sent as a request frame, followed by chunk frames with a
// total of Size bytes.
type frameType uint8

const (
	frameAppend         frameType = 1
	frameVote           frameType = 2
	framePreVote        frameType = 3
	frameSnapshot       frameType = 4
	frameTimeoutNow     frameType = 5
	frameChunk          frameType = 6
	frameForward        frameType = 7    // proposals for the leader; a connection that carries one carries nothing else
	frameReadIndex      frameType = 8    // requests a read index
	frameReply          frameType = 0x40 // a wireReply, which answers each of raft's own requests
	frameRefusal        frameType = 0x41 // one byte: refusedPeer or refusedFailed
	frameOutcome        frameType = 0x42 // answers frameForward
	frameReadIndexReply frameType = 0x43 // answers frameReadIndex
)

// Refusals are numeric codes. Raft interprets some error strings, so a peer's text must never reach it.
const (
	refusedPeer   byte = 1 // the peer or its message is not acceptable (ErrPeer)
	refusedFailed byte = 2 // the request failed for another reason
)

// isPeerRefusal reports whether a frame is a refusal with the code refusedPeer.
func isPeerRefusal(t frameType, payload []byte) bool {
	return t == frameRefusal && len(payload) == 1 && payload[0] == refusedPeer
}

// maxPayload returns the size limit for the payload of a frame type, or -1 if the type is unknown.
func maxPayload(t frameType) int {
	switch t {
	case frameAppend:
		return maxAppendFrame
	case frameSnapshot:
		return maxSnapshotFrame
	case frameChunk:
		return chunkSize
	case frameForward:
		return maxForwardFrame
	case frameVote, framePreVote, frameTimeoutNow, frameReadIndex, frameReply, frameRefusal, frameOutcome, frameReadIndexReply:
		return maxSmallFrame
	}
	return -1
}

func writeFrame(w *bufio.Writer, t frameType, payload []byte) error {
	if len(payload) > maxPayload(t) {
		return fmt.Errorf("raftstore: frame type %d with %d bytes is over its limit", t, len(payload))
	}
	if _, err := w.Write(framing.AppendHead(w.AvailableBuffer(), t, len(payload))); err != nil {
		return err
	}
	_, err := w.Write(payload)
	return err
}

func writeFrameAndFlush(w *bufio.Writer, t frameType, payload []byte) error {
	if err := writeFrame(w, t, payload); err != nil {
		return err
	}
	return w.Flush()
}

// readFrame reads one frame, and checks its length against the limit for its type. If onHead is not nil, readFrame calls it
// with that length before it reads the payload, so that the caller can set a deadline.
func readFrame(r *bufio.Reader, onHead func(n int)) (frameType, []byte, error) {
	t, n, err := framing.ReadHead[frameType](r)
	if err != nil {
		return 0, nil, err
	}
	limit := maxPayload(t)
	if limit < 0 {
		return 0, nil, fmt.Errorf("%w: unknown frame type %d", ErrPeer, t)
	}
	if n > int64(limit) {
		return 0, nil, fmt.Errorf("%w: frame type %d claims %d bytes, the limit is %d", ErrPeer, t, n, limit)
	}
	if onHead != nil {
		onHead(int(n))
	}
	payload, err := framing.ReadN(r, int(n))
	if err != nil {
		return t, nil, fmt.Errorf("%w: truncated frame: %w", ErrPeer, err)
	}
	return t, payload, nil
}

type wireHeader struct {
	_       struct{} `cbor:",toarray"`
	Version uint8
	ID      []byte
	Addr    []byte
}

type wireEntry struct {
	_     struct{} `cbor:",toarray"`
	Index uint64
	Term  uint64
	Type  uint8
	Data  []byte
}

type wireAppend struct {
	_         struct{} `cbor:",toarray"`
	Header    wireHeader
	Term      uint64
	PrevIndex uint64
	PrevTerm  uint64
	Commit    uint64
	Entries   []wireEntry
}

// wireVote is a vote, a pre-vote (Transfer unused) or a TimeoutNow (header only).
type wireVote struct {
	_         struct{} `cbor:",toarray"`
	Header    wireHeader
	Term      uint64
	LastIndex uint64
	LastTerm  uint64
	Transfer  bool
}

type wireSnapshot struct {
	_           struct{} `cbor:",toarray"`
	Header      wireHeader
	Term        uint64
	LastIndex   uint64
	LastTerm    uint64
	Config      []byte
	ConfigIndex uint64
	Size        int64
}

// wireReply is the reply to each of raft's requests. OK stands for Success or Granted. The reply does not name its sender,
// because the channel already identifies the peer.
type wireReply struct {
	_              struct{} `cbor:",toarray"`
	Term           uint64
	LastLog        uint64
	OK             bool
	NoRetryBackoff bool
}

func toWireHeader(h raft.RPCHeader) wireHeader {
	return wireHeader{Version: uint8(h.ProtocolVersion), ID: h.ID, Addr: h.Addr}
}

// checkSender checks that the header names the channel's authenticated peer.
func (h wireHeader) checkSender(peer ServerID) (raft.RPCHeader, error) {
	if h.Version != uint8(raft.ProtocolVersionMax) {
		return raft.RPCHeader{}, fmt.Errorf("%w: raft protocol version %d", ErrPeer, h.Version)
	}
	if string(h.ID) != peer.String() {
		return raft.RPCHeader{}, fmt.Errorf("%w: the header names another server than the authenticated peer", ErrPeer)
	}
	if id, _, err := parseRaftAddress(raft.ServerAddress(h.Addr)); err != nil || id != peer {
		return raft.RPCHeader{}, fmt.Errorf("%w: the header's address does not belong to the authenticated peer", ErrPeer)
	}
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: h.ID, Addr: h.Addr}, nil
}

func encodeAppend(a *raft.AppendEntriesRequest) ([]byte, error) {
	w := wireAppend{
		Header:    toWireHeader(a.RPCHeader),
		Term:      a.Term,
		PrevIndex: a.PrevLogEntry,
		PrevTerm:  a.PrevLogTerm,
		Commit:    a.LeaderCommitIndex,
		Entries:   make([]wireEntry, len(a.Entries)),
	}
	for i, e := range a.Entries {
		w.Entries[i] = wireEntry{Index: e.Index, Term: e.Term, Type: uint8(e.Type), Data: e.Data}
	}
	return codec.Marshal(&w)
}

// decodeAppend rejects requests that raft would panic on or store unchecked. It also clamps the commit index to the
// last entry that this request matches, because a follower's later entries may differ from the leader's.
func decodeAppend(payload []byte, peer ServerID) (*raft.AppendEntriesRequest, error) {
	var w wireAppend
	if err := decodeCBOR(payload, &w); err != nil {
		return nil, fmt.Errorf("%w: append entries: %w", ErrPeer, err)
	}
	h, err := w.Header.checkSender(peer)
	if err != nil {
		return nil, err
	}
	if len(w.Entries) > maxAppendEntries {
		return nil, fmt.Errorf("%w: %d entries in one request", ErrPeer, len(w.Entries))
	}
	a := &raft.AppendEntriesRequest{RPCHeader: h, Term: w.Term, Leader: h.Addr, PrevLogEntry: w.PrevIndex, PrevLogTerm: w.PrevTerm}
	previousTerm := w.PrevTerm
	for i, e := range w.Entries {
		indexFollows := e.Index == w.PrevIndex+1+uint64(i) && e.Index > w.PrevIndex // the second test fails if the sum has wrapped around
		termInRange := previousTerm <= e.Term && e.Term <= w.Term
		if !indexFollows || !termInRange {
			return nil, fmt.Errorf("%w: entry %d does not follow the one before it", ErrPeer, e.Index)
		}
		if err := checkEntry(e); err != nil {
			return nil, err
		}
		previousTerm = e.Term
		a.Entries = append(a.Entries, &raft.Log{Index: e.Index, Term: e.Term, Type: raft.LogType(e.Type), Data: e.Data})
	}
	a.LeaderCommitIndex = min(w.Commit, w.PrevIndex+uint64(len(w.Entries)))
	return a, nil
}

func checkEntry(e wireEntry) error {
	switch raft.LogType(e.Type) {
	case raft.LogCommand:
		if len(e.Data) == 0 || len(e.Data) > MaxEntry {
			return fmt.Errorf("%w: entry %d has %d bytes", ErrPeer, e.Index, len(e.Data))
		}
		return nil
	case raft.LogNoop, raft.LogBarrier:
		if len(e.Data) != 0 {
			return fmt.Errorf("%w: entry %d carries data it may not have", ErrPeer, e.Index)
		}
		return nil
	case raft.LogConfiguration:
		_, err := decodeConfiguration(e.Data)
		return err
	}
	return fmt.Errorf("%w: entry %d has the unknown type %d", ErrPeer, e.Index, e.Type)
}

// decodeConfiguration decodes a configuration, recovers from the panics of raft's decoder, and validates the result.
func decodeConfiguration(data []byte) (c raft.Configuration, err error) {
	if len(data) == 0 || len(data) > maxConfigSize {
		return c, fmt.Errorf("%w: a configuration of %d bytes", ErrPeer, len(data))
	}
	defer func() {
		if r := recover(); r != nil {
			c = raft.Configuration{}
			err = fmt.Errorf("%w: malformed configuration", ErrPeer)
		}
	}()
	c = raft.DecodeConfiguration(data)
	if len(c.Servers) == 0 || len(c.Servers) > MaxServers {
		return raft.Configuration{}, fmt.Errorf("%w: a configuration of %d servers", ErrPeer, len(c.Servers))
	}
	seen := map[ServerID]bool{}
	voters := 0
	for _, s := range c.Servers {
		id, _, err := parseRaftAddress(s.Address)
		knownSuffrage := s.Suffrage == raft.Voter || s.Suffrage == raft.Nonvoter
		if err != nil || id.raftID() != s.ID || seen[id] || !knownSuffrage {
			return raft.Configuration{}, fmt.Errorf("%w: malformed server in a configuration", ErrPeer)
		}
		seen[id] = true
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	if voters == 0 {
		return raft.Configuration{}, fmt.Errorf("%w: a configuration without a voter", ErrPeer)
	}
	return c, nil
}

func decodeVote(payload []byte, peer ServerID) (raft.RPCHeader, wireVote, error) {
	var w wireVote
	if err := decodeCBOR(payload, &w); err != nil {
		return raft.RPCHeader{}, w, fmt.Errorf("%w: vote: %w", ErrPeer, err)
	}
	h, err := w.Header.checkSender(peer)
	return h, w, err
}

func decodeSnapshot(payload []byte, peer ServerID) (*raft.InstallSnapshotRequest, error) {
	var w wireSnapshot
	if err := decodeCBOR(payload, &w); err != nil {
		return nil, fmt.Errorf("%w: install snapshot: %w", ErrPeer, err)
	}
	h, err := w.Header.checkSender(peer)
	if err != nil {
		return nil, err
	}
	if w.Size < 0 || w.Size > snapshotLimit {
		return nil, fmt.Errorf("%w: a snapshot of %d bytes", ErrPeer, w.Size)
	}
	if w.LastTerm > w.Term || w.ConfigIndex > w.LastIndex || w.LastIndex == 0 {
		return nil, fmt.Errorf("%w: the snapshot has an inconsistent index or term", ErrPeer)
	}
	if _, err := decodeConfiguration(w.Config); err != nil {
		return nil, err
	}
	return &raft.InstallSnapshotRequest{
		RPCHeader:          h,
		SnapshotVersion:    1,
		Term:               w.Term,
		Leader:             h.Addr,
		LastLogIndex:       w.LastIndex,
		LastLogTerm:        w.LastTerm,
		Configuration:      w.Config,
		ConfigurationIndex: w.ConfigIndex,
		Size:               w.Size,
	}, nil
}
