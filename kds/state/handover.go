package state

import (
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// HandOver is like Operate, for a change of the operators. The new operators get shares of a new recovery key, encrypted
// to their age recipients. The statement contains only a hash of the recipients, so this entry carries the full list. See
// api.OperatorsChange.Abridged.
type HandOver struct {
	_          struct{} `cbor:",toarray"`
	Operate    Operate
	Recipients []string // age recipients, in the order of the operators
}

func (*HandOver) kindNumber() uint64    { return kindHandOver }
func (*HandOver) requiredLevel() uint64 { return LevelRecipients }

func (e *HandOver) checkWellFormed() error {
	if n := len(e.Recipients); n == 0 || n > api.MaxOperators {
		return fmt.Errorf("%w: %d recipients, want 1 to %d", ErrEntry, n, api.MaxOperators)
	}
	return e.Operate.checkWellFormed()
}

// shareRecipients returns the recipients of the shares of a new recovery key. From LevelRecipients on, that is the list
// attached to the HandOver entry, which must match the hash in the statement.
func (d *data) shareRecipients(c *api.OperatorsChange, attached []string) ([]string, error) {
	if d.level < LevelRecipients {
		return c.Recipients, nil
	}
	full, err := c.Full(attached)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	return full.Recipients, nil
}
