package persist

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/batch"
	"github.com/claviger/claviger/internal/canonical"
)

// [Heads] protects many stores against rollback by recording their newest versions in one more store, the heads store.
// Every commit therefore updates the heads store. Such an update is called a step; see headStep. If several processes take
// turns at that store's lock, each additional process slows down all of them. They can instead forward their steps to one
// process, and share its commits and its updates of the rollback register.

// Courier delivers a message to [Heads.Serve] in another process, and returns the answer.
//
// The answer says that a commit is confirmed, so the Courier must verify that it comes from a process with the same
// code and belongs to this message. A message may arrive late, twice or never. After an error, the sender commits
// locally.
type Courier func(ctx context.Context, message []byte) (answer []byte, err error)

// MaxMessage is the maximum size in bytes of a Courier's message.
const MaxMessage = 3 << 20

const (
	maxForwardedSteps   = 32      // steps in one message
	maxForwardsInFlight = 4       // concurrent messages; more than one, because a step that waits here misses the receiver's next commit
	maxFreedPages       = 1 << 10 // pages that a forwarded step may free
)

// Outcomes of a forwarded step.
const (
	stepCommitted = 1
	stepConflict  = 2 // another writer committed this version first
	stepUnknown   = 3 // repeating the step reveals whether it was committed
)

var stepCodec = canonical.New(maxFreedPages)

// forwardedStep is the wire form of a headStep.
type forwardedStep struct {
	Key     []byte          `cbor:"1,keyasint"`
	Version uint64          `cbor:"2,keyasint"`
	Digest  [32]byte        `cbor:"3,keyasint"`
	Store   string          `cbor:"4,keyasint,omitempty"` // empty if the version is already in the Table
	Number  uint64          `cbor:"5,keyasint,omitempty"` // the version's number in the Table, whereas the field Version is its number in the heads store's entry
	Head    []byte          `cbor:"6,keyasint,omitempty"`
	Pages   []forwardedPage `cbor:"7,keyasint,omitempty"`
	Unused  []PageID        `cbor:"8,keyasint,omitempty"`
}

type forwardedPage struct {
	ID   PageID `cbor:"1,keyasint"`
	Data []byte `cbor:"2,keyasint"`
}

func (s *headStep) toForwarded() forwardedStep {
	out := forwardedStep{Key: s.key, Version: s.version, Digest: s.digest}
	if s.jointCommit != nil {
		c := s.jointCommit.Commit
		out.Store = s.jointCommit.Store
		out.Number = c.Head.Version
		out.Head = c.Head.Sealed
		out.Unused = c.Unused
		for _, p := range c.Pages {
			out.Pages = append(out.Pages, forwardedPage(p))
		}
	}
	return out
}

func (s *forwardedStep) toHeadStep() headStep {
	out := headStep{key: s.Key, version: s.Version, digest: s.Digest}
	if s.Store != "" {
		c := &Commit{Head: Head{s.Number, s.Head}, Unused: s.Unused}
		for _, p := range s.Pages {
			c.Pages = append(c.Pages, Page(p))
		}
		out.jointCommit = &StoreCommit{s.Store, c}
	}
	return out
}

// HandOver forwards this process's commits to another process. getCourier returns a Courier to that process, or nil while
// this process should commit locally. Call HandOver before the first commit.
func (h *Heads) HandOver(getCourier func() Courier) {
	h.courier = getCourier
	forwards := &batch.Group[forwardedStep, byte]{
		Do:    h.forwardSteps,
		Most:  maxForwardedSteps,   // steps per batch
		Width: maxForwardsInFlight, // concurrent batches
	}
	h.forwards = forwards.Call
}

// canForward reports whether s can be sent to another process now.
func (h *Heads) canForward(s headStep) bool {
	if h.courier == nil || s.migratesFrom != nil {
		return false
	}
	if s.jointCommit != nil && len(s.jointCommit.Commit.Unused) > maxFreedPages {
		return false
	}
	return h.courier() != nil
}

// submitStep commits one step, in another process if possible. If forwarding fails or its outcome is unknown, it commits
// the step locally. That is safe because steps are idempotent.
func (h *Heads) submitStep(ctx context.Context, s headStep) error {
	if h.canForward(s) {
		answers, err := h.forwards(ctx, s.toForwarded())
		if err == nil {
			switch answers[0] { // one step was submitted, so there is one answer
			case stepCommitted:
				return nil
			case stepConflict:
				return fmt.Errorf("%w: version %d was already committed", ErrConflict, s.version)
			}
		}
	}
	answers, err := h.commitLocally(ctx, s)
	if err != nil {
		return err
	}
	return answers[0]
}

var errNoCourier = errors.New("persist: there is no process to forward commits to")

// forwardSteps sends a batch of steps to the committing process.
func (h *Heads) forwardSteps(ctx context.Context, steps []forwardedStep) ([]byte, error) {
	send := h.courier()
	if send == nil {
		return nil, errNoCourier
	}
	message, err := stepCodec.Marshal(steps)
	if err != nil {
		return nil, err
	}
	return send(ctx, message)
}

// Serve commits the steps in another process's message together with the local ones, and returns the answer for its
// [Courier]. The caller must verify that the message comes from a process with the same code.
func (h *Heads) Serve(ctx context.Context, message []byte) (answer []byte, err error) {
	if len(message) > MaxMessage {
		return nil, fmt.Errorf("%w: a message of %d bytes", ErrTooLarge, len(message))
	}
	var forwarded []forwardedStep
	// Decoding rejects unknown fields, which could change a step's meaning.
	if err := stepCodec.UnmarshalAny(message, &forwarded); err != nil {
		return nil, fmt.Errorf("persist: decoding forwarded commits: %w", err)
	}
	if len(forwarded) > maxForwardedSteps {
		return nil, fmt.Errorf("%w: %d commits in one message", ErrTooLarge, len(forwarded))
	}
	steps := make([]headStep, len(forwarded))
	for i := range forwarded {
		steps[i] = forwarded[i].toHeadStep()
	}

	// Ignore the sender's cancellation, because an interrupted commit would leave work for the next one.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTimeout)
	defer cancel()
	outcomes, err := h.commitLocally(ctx, steps...)
	answer = make([]byte, len(steps))
	for i := range answer {
		switch {
		case err == nil && outcomes[i] == nil:
			answer[i] = stepCommitted
		case err == nil && errors.Is(outcomes[i], ErrConflict):
			answer[i] = stepConflict
		default:
			answer[i] = stepUnknown
		}
	}
	return answer, nil
}
