package egress

import (
	"bufio"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"context"
	"io"
	"net/http"
	"strings"
)

var errBodyTooLarge = fetchError("the response's body exceeds 64 MiB")

// boundedReader reads up to a limit, and fails with errBodyTooLarge if there are more bytes.
type boundedReader struct {
	io.Reader
	remaining int64
}

func (b *boundedReader) Read(p []byte) (int, error) {
	// Read at most one byte beyond the limit, which shows whether the body is too large.
	if int64(len(p)) > b.remaining+1 {
		p = p[:b.remaining+1]
	}
	n, err := b.Reader.Read(p)
	b.remaining -= int64(n)
	if b.remaining < 0 {
		return 0, errBodyTooLarge
	}
	return n, err
}

// responseBody is a response body as the script sees it. It is decompressed, and its size is bounded both before and after
// decompression.
type responseBody struct {
	io.Reader
	ctx context.Context // of the call
	to  origin
	raw *readAheadBody
	err error // the first error, which all later reads return
}

func newBody(ctx context.Context, to origin, h http.Header, raw *readAheadBody) *responseBody {
	b := &responseBody{Reader: raw, ctx: ctx, to: to, raw: raw}
	if codings := contentCodings(h); len(codings) > 0 {
		decoded := &decoder{from: bufio.NewReader(raw), codings: codings}
		b.Reader = &boundedReader{decoded, MaxResponseBody}
	}
	return b
}

func (b *responseBody) Read(p []byte) (int, error) {
	if b.err == nil {
		// Check the context here, so that decompressing data that has already arrived also stops when the call ends.
		b.err = context.Cause(b.ctx)
	}
	if b.err != nil {
		return 0, b.err
	}
	n, err := b.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = explainFailure(b.ctx, b.to, err)
	}
	b.err = err
	return n, err
}

func (b *responseBody) Close() error { return b.raw.Close() }

// contentCodings returns the content codings of a body, with the outermost last. If one of them is unknown, it returns none,
// and the script gets the bytes unchanged. Some object stores put values such as aws-chunked into Content-Encoding, which do
// not denote a compression.
func contentCodings(h http.Header) (list []string) {
	for _, name := range strings.Split(strings.Join(h["Content-Encoding"], ","), ",") {
		name = strings.ToLower(strings.TrimSpace(name))
		switch name {
		case "", "identity":
		case "gzip", "x-gzip", "deflate", "br", "zstd", "compress", "x-compress", "dcb", "dcz":
			list = append(list, name)
		default:
			return nil
		}
	}
	return list
}

// decoder decompresses a body. It sets up its decompressors only when the first byte arrives, because a response without a
// body may still name codings.
type decoder struct {
	from    *bufio.Reader
	codings []string
	out     io.Reader
}

var errTooManyCodings = fetchError("the response's body is compressed more than twice")

func (d *decoder) Read(p []byte) (int, error) {
	if d.out == nil {
		if err := d.openDecompressors(); err != nil {
			return 0, err
		}
	}
	return d.out.Read(p)
}

// openDecompressors waits for the first byte, and sets d.out to a chain of decompressors, from the outermost coding inwards.
func (d *decoder) openDecompressors() error {
	if _, err := d.from.Peek(1); err != nil {
		return err
	}
	if len(d.codings) > 2 {
		return errTooManyCodings
	}
	d.out = d.from
	for len(d.codings) > 0 {
		last := len(d.codings) - 1
		var err error
		d.out, err = newDecompressor(d.codings[last], d.out)
		if err != nil {
			return err
		}
		d.codings = d.codings[:last]
	}
	return nil
}

// newDecompressor returns a reader that decompresses one coding.
func newDecompressor(coding string, r io.Reader) (io.Reader, error) {
	switch coding {
	case "gzip", "x-gzip":
		return gzip.NewReader(r)
	case "deflate":
		// Some servers send deflate without its zlib header, which browsers accept.
		b := bufio.NewReader(r)
		if head, err := b.Peek(2); err == nil && isZlibHeader(head) {
			return zlib.NewReader(b)
		}
		return flate.NewReader(b), nil
	}
	// The request did not offer this coding, but a server may store the resource in it.
	return nil, fetchError("the response body is compressed with " + coding + ", but fetch supports only gzip and deflate")
}

// isZlibHeader reports whether two bytes name the deflate method and have a valid check value (RFC 1950, section 2.2).
func isZlibHeader(head []byte) bool {
	const deflateMethod = 8
	return head[0]&0x0f == deflateMethod && (int(head[0])<<8+int(head[1]))%31 == 0
}
