package persist

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/canonical"
)

// Commits of all processes meet in the store of the heads. Processes that take turns there wait longer with each one that joins. So one
// process can make the steps of all: they share its commits and its swaps.

// Courier takes a message to [Heads.Serve] of another process, and returns the answer.
//
// The answer says that a commit is confirmed. So the Courier must know that it comes from a process of the same code, and belongs to this message.
// A message may arrive late, twice or never. After an error, the sender makes its commits itself.
type Courier func(ctx context.Context, message []byte) (answer []byte, err error)

// MaxMessage bounds what a Courier carries, in bytes.
const MaxMessage = 3 << 20

const (
	mostHanded  = 32      // steps in one message
	handedAhead = 4       // messages at a time: a step that waits here would miss the next commit there
	mostUnused  = 1 << 10 // pages that a step in a message frees
)

// Answers to a step.
const (
	stepMade     = 1
	stepConflict = 2 // another version was first
	stepOpen     = 3 // it may have happened or not; making it again tells
)

var stepCodec = canonical.New(mostUnused)

// handedStep is a headStep in a message.
type handedStep struct {
	Key     []byte       `cbor:"1,keyasint"`
	Version uint64       `cbor:"2,keyasint"`
	Digest  [32]byte     `cbor:"3,keyasint"`
	Store   string       `cbor:"4,keyasint,omitempty"` // empty: the version is in the Table already
	Number  uint64       `cbor:"5,keyasint,omitempty"` // of the version in the Table
	Head    []byte       `cbor:"6,keyasint,omitempty"`
	Pages   []handedPage `cbor:"7,keyasint,omitempty"`
	Unused  []PageID     `cbor:"8,keyasint,omitempty"`
}

type handedPage struct {
	ID   PageID `cbor:"1,keyasint"`
	Data []byte `cbor:"2,keyasint"`
}

func (s *headStep) handed() handedStep {
	out := handedStep{Key: s.key, Version: s.version, Digest: s.digest}
	if s.along != nil {
		c := s.along.Commit
		out.Store, out.Number, out.Head, out.Unused = s.along.Store, c.Head.Version, c.Head.Sealed, c.Unused
		for _, p := range c.Pages {
			out.Pages = append(out.Pages, handedPage(p))
		}
	}
	return out
}

func (s *handedStep) step() headStep {
	out := headStep{key: s.Key, version: s.Version, digest: s.Digest}
	if s.Store != "" {
		c := &Commit{Head: Head{s.Number, s.Head}, Unused: s.Unused}
		for _, p := range s.Pages {
			c.Pages = append(c.Pages, Page(p))
		}
		out.along = &StoreCommit{s.Store, c}
	}
	return out
}

// HandOver lets another process make the commits of this one. To returns the way to that process, or nil while this one is to make them itself.
// Call HandOver before the first commit.
func (h *Heads) HandOver(to func() Courier) {
	h.to = to
	h.handed.Do, h.handed.Most, h.handed.Width = h.send, mostHanded, handedAhead
}

// step makes one step, here or in another process. A step that is made twice has happened once.
func (h *Heads) step(ctx context.Context, s headStep) error {
	if h.to != nil && s.arrives == nil && (s.along == nil || len(s.along.Commit.Unused) <= mostUnused) && h.to() != nil {
		switch answers, err := h.handed.Call(ctx, s.handed()); {
		case err != nil:
		case answers[0] == stepMade:
			return nil
		case answers[0] == stepConflict:
			return fmt.Errorf("%w: version %d was to come, and another one was first", ErrConflict, s.version)
		}
	}
	answers, err := h.here(ctx, s)
	if err != nil {
		return err
	}
	return answers[0]
}

var errNoCourier = errors.New("persist: no other process makes the commits")

// send hands steps over that arrived together.
func (h *Heads) send(ctx context.Context, steps []handedStep) ([]byte, error) {
	carry := h.to()
	if carry == nil {
		return nil, errNoCourier
	}
	message, err := stepCodec.Marshal(steps)
	if err != nil {
		return nil, err
	}
	return carry(ctx, message)
}

// Serve makes the commits in a message of another process, together with those of this one, and returns the answer for its [Courier].
// The caller must know that the message comes from a process of the same code.
func (h *Heads) Serve(ctx context.Context, message []byte) (answer []byte, err error) {
	if len(message) > MaxMessage {
		return nil, fmt.Errorf("%w: a message of %d bytes", ErrTooLarge, len(message))
	}
	var handed []handedStep
	if err := stepCodec.UnmarshalAny(message, &handed); err != nil { // a field of a later version could change what a step means
		return nil, fmt.Errorf("persist: the commits of another process: %w", err)
	}
	if len(handed) > mostHanded {
		return nil, fmt.Errorf("%w: %d commits in one message", ErrTooLarge, len(handed))
	}
	steps := make([]headStep, len(handed))
	for i := range handed {
		steps[i] = handed[i].step()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTime) // a commit that is cut short would leave work to the next one
	defer cancel()
	outcomes, err := h.here(ctx, steps...)
	answer = make([]byte, len(steps))
	for i := range answer {
		switch {
		case err == nil && outcomes[i] == nil:
			answer[i] = stepMade
		case err == nil && errors.Is(outcomes[i], ErrConflict):
			answer[i] = stepConflict
		default:
			answer[i] = stepOpen
		}
	}
	return answer, nil
}
