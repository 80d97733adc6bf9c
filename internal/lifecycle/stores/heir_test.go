package stores

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/kds/api"
)

// answer is a register that says one thing.
type answer struct {
	version uint64
	err     error
}

func (a answer) Read(context.Context) (uint64, [32]byte, error) {
	return a.version, [32]byte{0x91}, a.err
}
func (a answer) Swap(context.Context, uint64, [32]byte) error { return a.err }

// TestHeir: a recovered cluster may know an old value only, with a policy that operators have taken back since. It does not count.
func TestHeir(t *testing.T) {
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
		"a cluster that has no registers":  {answer{0, &api.Problem{Code: api.CodeNodeOutdated}}, "", nil},
		"no answer is not 'nobody has it'": {answer{0, lost}, "", lost},
	} {
		if got, err := Heir(t.Context(), c.says); got != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}
