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

var errBody = refuse("the response's body exceeds 64 MiB")

// bounded reads up to so many bytes and fails if there are more.
type bounded struct {
	io.Reader
	left int64
}

func (b *bounded) Read(p []byte) (int, error) {
	if int64(len(p)) > b.left+1 {
		p = p[:b.left+1]
	}
	n, err := b.Reader.Read(p)
	if b.left -= int64(n); b.left < 0 {
		return 0, errBody
	}
	return n, err
}

// body is a response's body as the script sees it: decompressed, and bounded before
// and after that.
type body struct {
	io.Reader
	ctx   context.Context // of the call
	to    origin
	raw   *ahead
	fault error
}

func newBody(ctx context.Context, to origin, h http.Header, raw *ahead) *body {
	b := &body{Reader: raw, ctx: ctx, to: to, raw: raw}
	if codings := codings(h); len(codings) > 0 {
		b.Reader = &bounded{&decoder{from: bufio.NewReader(raw), codings: codings}, MaxResponseBody}
	}
	return b
}

func (b *body) Read(p []byte) (int, error) {
	if b.fault == nil {
		// What is decompressed from bytes that are here already ends with the call, too.
		b.fault = context.Cause(b.ctx)
	}
	if b.fault != nil {
		return 0, b.fault
	}
	n, err := b.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = explain(b.ctx, b.to, err)
	}
	b.fault = err
	return n, err
}

func (b *body) Close() error { return b.raw.Close() }

// codings returns the codings that the body has, the outermost last; none if one of
// them is unknown, as then the script gets the bytes as they are. Some stores write
// there what is no compression, such as aws-chunked.
func codings(h http.Header) (list []string) {
	for _, name := range strings.Split(strings.Join(h["Content-Encoding"], ","), ",") {
		switch name = strings.ToLower(strings.TrimSpace(name)); name {
		case "", "identity":
		case "gzip", "x-gzip", "deflate", "br", "zstd", "compress", "x-compress", "dcb", "dcz":
			list = append(list, name)
		default:
			return nil
		}
	}
	return list
}

// decoder undoes codings. It begins with the first byte, since a response without a
// body may name codings all the same.
type decoder struct {
	from    *bufio.Reader
	codings []string
	out     io.Reader
}

var errCodings = refuse("the response's body is compressed more than twice")

func (d *decoder) Read(p []byte) (int, error) {
	if d.out == nil {
		if _, err := d.from.Peek(1); err != nil {
			return 0, err
		}
		if len(d.codings) > 2 {
			return 0, errCodings
		}
		d.out = d.from
		for len(d.codings) > 0 {
			var err error
			if d.out, err = undo(d.codings[len(d.codings)-1], d.out); err != nil {
				return 0, err
			}
			d.codings = d.codings[:len(d.codings)-1]
		}
	}
	return d.out.Read(p)
}

// undo decompresses one coding. Some servers send deflate without its zlib header,
// which browsers accept.
func undo(coding string, r io.Reader) (io.Reader, error) {
	switch coding {
	case "gzip", "x-gzip":
		return gzip.NewReader(r)
	case "deflate":
	default: // nobody has asked for it: the server keeps it so
		return nil, refuse("the response body is compressed with " + coding + ", but fetch supports only gzip and deflate")
	}
	b := bufio.NewReader(r)
	if head, err := b.Peek(2); err == nil && head[0]&0x0f == 8 && (int(head[0])<<8+int(head[1]))%31 == 0 {
		return zlib.NewReader(b)
	}
	return flate.NewReader(b), nil
}
