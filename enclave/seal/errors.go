package seal

import (
	"errors"
	"fmt"
)

var (
	// ErrConfig means that a Config is invalid.
	ErrConfig = errors.New("seal: invalid configuration")
	// ErrFormat means that the input is not a blob of this package.
	ErrFormat = errors.New("seal: not a sealed blob")
	// ErrForeign means that a blob is bound to a constraint or a key name that the Sealer does not accept, or belongs to another
	// cluster.
	ErrForeign = errors.New("this sealer is not configured to open the blob")
	// ErrDamaged means that a blob does not decrypt with its key: it was changed or truncated, or the additional data differs.
	ErrDamaged = errors.New("the blob was changed, or sealed with different additional data")
	// ErrCut means that the end of a blob is missing. It matches ErrDamaged.
	ErrCut = fmt.Errorf("%w: its end is missing", ErrDamaged)
	// ErrRotated means that the key of new blobs has changed while a Writer was open. Discard its output, and seal the data again.
	ErrRotated = errors.New("seal: the keys were rotated during the stream")
	// ErrClosed means that the Sealer was closed.
	ErrClosed = errors.New("seal: closed")
)

// BlobError reports which key a blob needs, and why the blob was not opened. If the cluster refused the key, Err wraps that error,
// such as an *api.Problem.
type BlobError struct {
	Header Header // as read from the blob; not authenticated
	Err    error
}

// Error names the key and the reason.
func (e *BlobError) Error() string { return fmt.Sprintf("seal: blob of %s: %v", &e.Header, e.Err) }

// Unwrap returns the reason.
func (e *BlobError) Unwrap() error { return e.Err }
