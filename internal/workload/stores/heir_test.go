package stores

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// answer is a rollback register with a fixed reply.
type answer struct {
	version uint64
	err     error
}

func (a answer) Read(context.Context) (uint64, [32]byte, error) {
	return a.version, [32]byte{0x91}, a.err
}
func (a answer) Swap(context.Context, uint64, [32]byte) error { return a.err }

// Heir does not trust a value from before a recovery, because operators may have withdrawn that policy since.
func TestHeirIgnoresValuesFromBeforeARecovery(t *testing.T) {
	t.Parallel()
	named := "POLICY:91" + strings.Repeat("0", 62)
	lost := errors.New("no answer")
	for name, c := range map[string]struct {
		says answer
		want string
		err  error
	}{
		"never used":                       {answer{}, "", nil},
		"a policy":                         {answer{version: 1}, named, nil},
		"a value from before a recovery":   {answer{1, persist.ErrUnconfirmed}, "", persist.ErrUnconfirmed},
		"never used before a recovery":     {answer{0, persist.ErrUnconfirmed}, "", nil},
		"no answer is not 'nobody has it'": {answer{0, lost}, "", lost},
	} {
		if got, err := Heir(t.Context(), c.says); got != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
			t.Errorf("%s: Heir = %q, %v; want %q, %v", name, got, err, c.want, c.err)
		}
	}
}
