package state

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A ShareOut entry needs an epoch, a statement's sequence number, a recovery key and at least one share, all within their
// limits.
func TestIncompleteShareOutIsMalformed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(*ShareOut)
		good   bool
	}{
		"whole":             {func(*ShareOut) {}, true},
		"no epoch":          {func(e *ShareOut) { e.Epoch = 0 }, false},
		"no statement":      {func(e *ShareOut) { e.Sequence = 0 }, false},
		"no key":            {func(e *ShareOut) { e.RecoveryKey = nil }, false},
		"the longest key":   {func(e *ShareOut) { e.RecoveryKey = make([]byte, api.MaxRecoveryKey) }, true},
		"a longer key":      {func(e *ShareOut) { e.RecoveryKey = make([]byte, api.MaxRecoveryKey+1) }, false},
		"no share files":    {func(e *ShareOut) { e.Files = nil }, false},
		"an empty share":    {func(e *ShareOut) { e.Files = [][]byte{{1}, nil} }, false},
		"for all operators": {func(e *ShareOut) { e.Files = filesOf(api.MaxOperators) }, true},
		"for more of them":  {func(e *ShareOut) { e.Files = filesOf(api.MaxOperators + 1) }, false},
	} {
		e := &ShareOut{Epoch: 1, Sequence: 1, RecoveryKey: []byte{1}, Files: filesOf(1)}
		c.change(e)
		if err := e.checkWellFormed(); (err == nil) != c.good {
			t.Errorf("%s: %v, want well-formed: %t", name, err, c.good)
		}
	}
}

func filesOf(n int) (list [][]byte) {
	for range n {
		list = append(list, []byte{1})
	}
	return list
}
