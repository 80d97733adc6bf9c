package survivor

import (
	"errors"
	"io"
	"iter"
	"net"
	"testing"

	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
)

// archiveOf yields records of these sizes, and then an error if there is one.
func archiveOf(end error, sizes ...int) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for _, size := range sizes {
			if !yield(make([]byte, size), nil) {
				return
			}
		}
		if end != nil {
			yield(nil, end)
		}
	}
}

func TestBatchesFitAMessageAndKeepWhatPrecedesATear(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		sizes            []int
		end, want        error
		batches, records int
	}{
		"empty":                {},
		"many small records":   {sizes: make([]int, 2*batchRecords+1), batches: 3, records: 2*batchRecords + 1},
		"the largest batch":    {sizes: []int{batchBytes - 1, maxSealed, 1}, batches: 2, records: 3},
		"a torn disk":          {sizes: []int{1, 1}, end: io.ErrUnexpectedEOF, want: io.ErrUnexpectedEOF, batches: 1, records: 2},
		"a record is too long": {sizes: []int{1, maxSealed + 1, 1}, want: raftstore.ErrRecord, batches: 1, records: 1},
	} {
		count, records, last := 0, 0, error(nil)
		for batch, err := range splitIntoBatches(archiveOf(x.end, x.sizes...), raftstore.ServerID{1}) {
			last = err
			if err != nil {
				continue
			}
			near, far := net.Pipe()
			go io.Copy(io.Discard, far)
			if err := frame.SendUpTo(near, kindSealed, batch, maxRecordsMessage); err != nil || batch.First != (count == 0) {
				t.Errorf("%s: batch %d: first %t, %v, want it to fit a message, and only batch 0 marked first", name, count, batch.First, err)
			}
			near.Close()
			count, records = count+1, records+len(batch.Records)
		}
		if count != x.batches || records != x.records || !errors.Is(last, x.want) {
			t.Errorf("%s: %d records in %d batches, %v, want %d in %d, %v", name, records, count, last, x.records, x.batches, x.want)
		}
	}
}

// A channel that is cut must not pass for a damaged archive.
func TestOpenerReportsACutChannel(t *testing.T) {
	t.Parallel()
	near, far := net.Pipe()
	far.Close()
	o := &Opener{c: near}
	if _, err := o.Inspect(archiveOf(nil, 64), raftstore.Chain{}); err == nil || o.Err() == nil {
		t.Errorf("Inspect on a closed channel: %v, channel error: %v, want both errors", err, o.Err())
	}
}
