package ratls

import (
	"bytes"
	"compress/flate"
	"fmt"
	"io"
	"sync"
)

// Over claviger/3, a server compresses its boot evidence. With Intel's collateral, that evidence would exceed TCP's initial window
// of ten segments, and so cost a round trip. It is public, so its compressed size reveals nothing.
//
// A client's evidence is never compressed, so a server's limits on what it receives also bound what it holds.

// maxInflated bounds the encoding of an evidenceFrame, in bytes.
const maxInflated = MaxEvidence + 1<<10

// deflater compresses a Boot's evidence, which rarely changes. It is safe for concurrent use, and runs one compression at a time.
type deflater struct {
	mu       sync.Mutex
	last     Evidence
	deflated []byte
}

// deflate returns the encoding of f in the format of RFC 1951. The caller must not change the result.
func (d *deflater) deflate(f evidenceFrame) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	isSame := bytes.Equal(f.Quote, d.last.Quote) && bytes.Equal(f.Collateral, d.last.Collateral) && bytes.Equal(f.Attachment, d.last.Attachment)
	if isSame && d.deflated != nil {
		return d.deflated
	}
	var out bytes.Buffer
	w := must(flate.NewWriter(&out, flate.DefaultCompression))
	w.Write(encodeCBOR(f)) // a bytes.Buffer takes every write
	w.Close()
	d.last = Evidence{Quote: f.Quote, Collateral: f.Collateral, Attachment: f.Attachment}.clone()
	d.deflated = out.Bytes()
	return d.deflated
}

var inflaters = sync.Pool{New: func() any { return flate.NewReader(nil) }}

// inflateEvidence reverses deflate. It stops at maxInflated, before it parses anything.
func inflateEvidence(deflated []byte) (f evidenceFrame, err error) {
	source := bytes.NewReader(deflated)
	inflater := inflaters.Get().(io.ReadCloser)
	defer inflaters.Put(inflater)
	if err := inflater.(flate.Resetter).Reset(source, nil); err != nil {
		return f, err
	}
	b := frameBuffers.Get().(*bytes.Buffer)
	defer recycleBuffer(b) // the decoded value does not alias the buffer
	b.Reset()
	if _, err := b.ReadFrom(io.LimitReader(inflater, maxInflated+1)); err != nil {
		return f, fmt.Errorf("%w: compressed evidence: %v", ErrFrame, err)
	}
	if b.Len() > maxInflated {
		return f, fmt.Errorf("%w: the evidence inflates to more than %d bytes", ErrFrameSize, maxInflated)
	}
	if source.Len() > 0 {
		return f, fmt.Errorf("%w: %d bytes follow the compressed evidence", ErrFrame, source.Len())
	}
	err = decodeCBOR(b.Bytes(), &f)
	return f, err
}
