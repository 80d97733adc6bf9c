package persisttest

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
)

// Register is an in-memory rollback register. The zero value has never been written.
type Register struct {
	mu      sync.Mutex
	version uint64
	digest  [32]byte
	removed bool

	// LoseAnswer makes the next Swaps take effect and then report an error, as
	// when the network fails between the two.
	LoseAnswer int
	// Refuse makes the next Swaps fail without effect.
	Refuse int
}

// ErrLost is the error of a Swap whose answer was lost or that was refused.
var ErrLost = errors.New("persisttest: no answer from the register")

// Lose sets LoseAnswer. It is safe while other goroutines use the register.
func (r *Register) Lose(answers int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.LoseAnswer = answers
}

func (r *Register) clone() *Register {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &Register{version: r.version, digest: r.digest, removed: r.removed}
}

// Read implements persist.Register.
func (r *Register) Read(ctx context.Context) (uint64, [32]byte, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.removed {
		return 0, [32]byte{}, persist.ErrRemoved
	}
	return r.version, r.digest, ctx.Err()
}

// Remove implements persist.RemovableRegister.
func (r *Register) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case r.removed: // and the answer was lost
		return nil
	case r.version != version || r.digest != digest:
		return persist.ErrConflict
	}
	r.removed = true
	return nil
}

// Swap implements persist.Register.
func (r *Register) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Refuse > 0 {
		r.Refuse--
		return ErrLost
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case r.removed:
		return persist.ErrRemoved
	case r.version == version && r.digest == digest:
	case r.version+1 == version:
		r.version, r.digest = version, digest
	default:
		return persist.ErrConflict
	}
	if r.LoseAnswer > 0 {
		r.LoseAnswer--
		return ErrLost
	}
	return nil
}
