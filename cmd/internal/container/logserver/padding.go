package logserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/internal/container/logapi"
	"github.com/claviger/claviger/internal/pause"
)

// TLS hides neither the length nor the time of a line. So a response consists of equal blocks, and one leaves in each interval even
// if there is nothing to report.
const (
	blockSize     = 8 << 10
	blockInterval = time.Second
)

// streamValues responds with the values that produce sends. After a failed write, net/http ends the request's context.
func streamValues[T any](w http.ResponseWriter, produce func(send func(T) error) error) {
	w.Header().Set("Content-Type", logapi.ContentType)
	w.Header().Set("Trailer", logapi.FailureTrailer)
	out := &blockWriter{w: w}

	ctx, stopPadding := context.WithCancel(context.Background())
	var padding sync.WaitGroup
	padding.Go(func() {
		for pause.For(ctx, blockInterval) == nil {
			out.completeBlock()
		}
	})
	err := produce(func(value T) error { return out.writeLine(value) })
	stopPadding()
	padding.Wait()

	out.completeBlock()
	if err != nil {
		w.Header().Set(logapi.FailureTrailer, fmt.Sprintf("%+.200q", err))
	}
}

// blockWriter sends lines of JSON in blocks of blockSize.
type blockWriter struct {
	mu      sync.Mutex
	w       http.ResponseWriter
	pending bytes.Buffer
	err     error // of the first failed write
}

func (b *blockWriter) writeLine(value any) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := json.NewEncoder(&b.pending).Encode(value); err != nil {
		return err
	}
	b.sendFullBlocks()
	return b.err
}

// completeBlock fills the current block with empty lines, and sends it.
func (b *blockWriter) completeBlock() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending.Write(bytes.Repeat([]byte{'\n'}, blockSize-b.pending.Len()))
	b.sendFullBlocks()
}

// sendFullBlocks leaves less than a block pending, also after an error. The caller holds mu.
func (b *blockWriter) sendFullBlocks() {
	for b.pending.Len() >= blockSize {
		block := b.pending.Next(blockSize)
		if b.err == nil {
			b.err = sendBlock(b.w, block)
		}
	}
}

func sendBlock(w http.ResponseWriter, block []byte) error {
	if _, err := w.Write(block); err != nil {
		return err
	}
	return http.NewResponseController(w).Flush()
}
