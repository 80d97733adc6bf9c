package raftstore

import "fmt"

// wireForward carries proposals to the leader. Seq counts the frames of the
// connection from 1, and the outcomes come back in that order.
type wireForward struct {
	_       struct{} `cbor:",toarray"`
	Header  wireHeader
	Seq     uint64
	Entries [][]byte
}

// wireReadIndexRequest asks the leader for a read index.
type wireReadIndexRequest struct {
	_      struct{} `cbor:",toarray"`
	Header wireHeader
}

// outcomeCode is the result of a forwarded proposal or a read index request.
type outcomeCode uint8

// Zero is not a valid code, so an unset field is never mistaken for a result.
const (
	outcomeDone      outcomeCode = 1 // the entry is committed at Index in Term, or the reply has a read index
	outcomeNotLeader outcomeCode = 2 // this server does not lead: nothing was appended
	outcomeUnknown   outcomeCode = 3 // appended, and leadership was lost
	outcomeBusy      outcomeCode = 4 // the leader's backlog is full: nothing was appended
	outcomeHalted    outcomeCode = 5 // the leader's machine has halted: nothing was appended
)

// wireOutcome is the outcome of one proposal. With outcomeDone, Index and Term locate the entry. Otherwise they are zero.
type wireOutcome struct {
	_     struct{} `cbor:",toarray"`
	Code  outcomeCode
	Index uint64
	Term  uint64
}

// checkWellFormed rejects an outcome that no correct leader sends.
func (o wireOutcome) checkWellFormed() error {
	switch {
	case o.Code < outcomeDone || o.Code > outcomeHalted:
		return fmt.Errorf("%w: outcome %d", ErrPeer, o.Code)
	case o.Code == outcomeDone && (o.Index == 0 || o.Term == 0):
		return fmt.Errorf("%w: a committed outcome has no index or term", ErrPeer)
	case o.Code != outcomeDone && (o.Index != 0 || o.Term != 0):
		return fmt.Errorf("%w: an uncommitted outcome has an index or term", ErrPeer)
	}
	return nil
}

// wireOutcomes is the reply to the wireForward with the same Seq. It has one outcome for each entry.
type wireOutcomes struct {
	_        struct{} `cbor:",toarray"`
	Seq      uint64
	Outcomes []wireOutcome
}

// wireReadIndexReply is the reply to a wireReadIndexRequest. With outcomeDone, Index covers everything that was committed
// before the request, and LeaderTerm is the term in which the leader proved its leadership. EntryTerm is the term of the entry
// at Index, or 0 if the leader has compacted that entry.
type wireReadIndexReply struct {
	_          struct{} `cbor:",toarray"`
	Code       outcomeCode
	LeaderTerm uint64
	Index      uint64
	EntryTerm  uint64
}

func decodeForward(payload []byte, peer ServerID, seq uint64) ([][]byte, error) {
	var w wireForward
	if err := decodeCBOR(payload, &w); err != nil {
		return nil, fmt.Errorf("%w: forwarded proposals: %w", ErrPeer, err)
	}
	if _, err := w.Header.checkSender(peer); err != nil {
		return nil, err
	}
	if w.Seq != seq {
		return nil, fmt.Errorf("%w: got frame %d, expected %d", ErrPeer, w.Seq, seq)
	}
	if len(w.Entries) == 0 || len(w.Entries) > maxForwardEntries {
		return nil, fmt.Errorf("%w: %d proposals in one frame", ErrPeer, len(w.Entries))
	}
	total := 0
	for _, e := range w.Entries {
		if len(e) == 0 || len(e) > MaxEntry {
			return nil, fmt.Errorf("%w: a proposal of %d bytes", ErrPeer, len(e))
		}
		total += len(e)
	}
	if total > maxForwardBytes {
		return nil, fmt.Errorf("%w: %d bytes of proposals in one frame", ErrPeer, total)
	}
	return w.Entries, nil
}

func decodeOutcomes(payload []byte, seq uint64, entryCount int) ([]wireOutcome, error) {
	var w wireOutcomes
	if err := decodeCBOR(payload, &w); err != nil {
		return nil, fmt.Errorf("%w: outcomes: %w", ErrPeer, err)
	}
	if w.Seq != seq || len(w.Outcomes) != entryCount {
		return nil, fmt.Errorf("%w: the outcomes do not match the frame that was sent", ErrPeer)
	}
	for _, o := range w.Outcomes {
		if err := o.checkWellFormed(); err != nil {
			return nil, err
		}
	}
	return w.Outcomes, nil
}

func decodeReadIndexRequest(payload []byte, peer ServerID) error {
	var w wireReadIndexRequest
	if err := decodeCBOR(payload, &w); err != nil {
		return fmt.Errorf("%w: read index request: %w", ErrPeer, err)
	}
	_, err := w.Header.checkSender(peer)
	return err
}

func decodeReadIndexReply(payload []byte) (wireReadIndexReply, error) {
	var w wireReadIndexReply
	if err := decodeCBOR(payload, &w); err != nil {
		return wireReadIndexReply{}, fmt.Errorf("%w: read index: %w", ErrPeer, err)
	}
	validCode := w.Code == outcomeDone || w.Code == outcomeNotLeader || w.Code == outcomeHalted
	allZero := w.LeaderTerm == 0 && w.Index == 0 && w.EntryTerm == 0
	switch {
	case !validCode:
		return wireReadIndexReply{}, fmt.Errorf("%w: invalid code %d in a read index reply", ErrPeer, w.Code)
	case w.Code == outcomeDone && (w.LeaderTerm == 0 || w.Index == 0 || w.EntryTerm > w.LeaderTerm):
		return wireReadIndexReply{}, fmt.Errorf("%w: a read index reply has an invalid index or term", ErrPeer)
	case w.Code != outcomeDone && !allZero:
		return wireReadIndexReply{}, fmt.Errorf("%w: a read index from a server that is not the leader", ErrPeer)
	}
	return w, nil
}
