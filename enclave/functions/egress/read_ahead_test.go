package egress

import (
	"io"
	"testing"
	"testing/synctest"
)

// countingSource is an endless body that counts the bytes read from it.
type countingSource struct{ taken int }

func (e *countingSource) Read(p []byte) (int, error) { e.taken += len(p); return len(p), nil }
func (*countingSource) Close() error                 { return nil }

// Read-ahead stops at its limit, and continues by as many bytes as the consumer reads.
func TestReadingAheadEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		from := &countingSource{}
		a := startReadAhead(from, func() {}, func() {})
		synctest.Wait()
		if from.taken != readAheadBytes {
			t.Errorf("%d bytes were read ahead, want %d", from.taken, readAheadBytes)
		}
		if _, err := io.ReadFull(a, make([]byte, readAheadBytes)); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		if from.taken != 2*readAheadBytes {
			t.Errorf("%d bytes were taken after half of them was read, want %d", from.taken, 2*readAheadBytes)
		}
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
}
