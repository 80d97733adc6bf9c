package seal

import (
	"errors"
	"fmt"
)

var (
	// ErrConfig says that a Config cannot be used.
	ErrConfig = errors.New("seal: invalid configuration")
	// ErrFormat says that bytes are no blob of this package.
	ErrFormat = errors.New("seal: not a sealed blob")
	// ErrForeign says that a blob is bound to a constraint or a name that the Sealer does not open, or is of another cluster.
	ErrForeign = errors.New("this sealer is not configured to open the blob")
	// ErrDamaged says that a blob does not open under its key: a byte or the end of it is another one, or the additional data is.
	ErrDamaged = errors.New("the blob was changed, or sealed with different additional data")
	// ErrCut says that the end of a blob is missing. It is an ErrDamaged.
	ErrCut = fmt.Errorf("%w: its end is missing", ErrDamaged)
	// ErrClosed says that the Sealer was closed.
	ErrClosed = errors.New("seal: closed")
)

// BlobError says which key a blob needs, and why it was not opened. What the cluster said is wrapped, such as an *api.Problem.
type BlobError struct {
	Header Header // as the blob has it; proved by nothing
	Err    error
}

// Error names the key and the reason.
func (e *BlobError) Error() string { return fmt.Sprintf("seal: blob of %s: %v", &e.Header, e.Err) }

// Unwrap returns the reason.
func (e *BlobError) Unwrap() error { return e.Err }
