package engine

import (
	"bufio"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"iter"
)

// Bounds of the codecs behind CompressionStream and DecompressionStream.
const (
	maxCodecs  = 8       // of one call: a compressor takes more than a megabyte
	codecInput = 1 << 20 // bytes of one step
	codecPiece = 1 << 20 // bytes of output, about, before the script is asked to take them
)

// errJunk: something follows the end of what was compressed.
var errJunk = errors.New("engine: trailing bytes after the compressed data")

// codecs are those of one call, by number, that have not ended.
type codecs struct {
	last int32
	open map[int32]*codec
}

// end gives up all of them.
func (c *codecs) end() {
	for id, x := range c.open {
		x.stop()
		delete(c.open, id)
	}
}

// codec compresses or decompresses piece by piece. It runs as a coroutine: a step gives it input and returns when it wants
// more, or when there is enough output to be taken first.
type codec struct {
	input []byte
	last  bool // no more input comes
	out   bytes.Buffer
	more  bool // there is more output without further input
	ended bool
	err   error
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
}

var errStopped = errors.New("engine: the call has ended")

func newCodec(work func(io.Reader, io.Writer) error) *codec {
	c := &codec{}
	c.next, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		c.yield = yield
		c.err = work(codecReader{c}, codecWriter{c})
		c.more, c.ended = false, true
	})
	return c
}

// step gives input and returns the output that there is.
func (c *codec) step(input []byte, last bool) (out []byte, more bool, err error) {
	c.input, c.last = input, last
	c.next()
	out = bytes.Clone(c.out.Bytes())
	c.out.Reset()
	return out, c.more, c.err
}

type codecReader struct{ *codec }

// Read implements io.Reader.
func (r codecReader) Read(p []byte) (int, error) {
	for len(r.input) == 0 {
		if r.last {
			return 0, io.EOF
		}
		if r.more = false; !r.yield(struct{}{}) {
			return 0, errStopped
		}
	}
	n := copy(p, r.input)
	r.input = r.input[n:]
	return n, nil
}

type codecWriter struct{ *codec }

// Write implements io.Writer.
func (w codecWriter) Write(p []byte) (int, error) {
	w.out.Write(p)
	if w.out.Len() >= codecPiece {
		if w.more = true; !w.yield(struct{}{}) {
			return 0, errStopped
		}
	}
	return len(p), nil
}

// codecFormats are what the streams can be made for.
var codecFormats = map[string]struct {
	compress   func(io.Writer) io.WriteCloser
	decompress func(*bufio.Reader) (io.Reader, error)
}{
	"gzip": {
		func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) },
		func(r *bufio.Reader) (io.Reader, error) {
			z, err := gzip.NewReader(r)
			if err == nil {
				z.Multistream(false)
			}
			return z, err
		},
	},
	"deflate": {
		func(w io.Writer) io.WriteCloser { return zlib.NewWriter(w) },
		func(r *bufio.Reader) (io.Reader, error) { return zlib.NewReader(r) },
	},
	"deflate-raw": {
		func(w io.Writer) io.WriteCloser {
			z, err := flate.NewWriter(w, flate.DefaultCompression)
			if err != nil {
				panic(err) // the level is a constant
			}
			return z
		},
		func(r *bufio.Reader) (io.Reader, error) { return flate.NewReader(r), nil },
	},
}

func compressor(format string) *codec {
	return newCodec(func(r io.Reader, w io.Writer) error {
		z := codecFormats[format].compress(w)
		_, err := io.Copy(z, r)
		return errors.Join(err, z.Close())
	})
}

func decompressor(format string) *codec {
	return newCodec(func(r io.Reader, w io.Writer) error {
		from := bufio.NewReader(r) // flate reads no further than it has to from one of these
		z, err := codecFormats[format].decompress(from)
		if err != nil {
			return err
		}
		if _, err := io.Copy(w, z); err != nil {
			return err
		}
		if _, err := from.ReadByte(); !errors.Is(err, io.EOF) {
			return errJunk
		}
		return nil
	})
}

// codec makes a codec, with a format and whether it compresses, or steps one, with its number, input and whether that is the
// last. The answer of a step begins with whether there is more output.
func (c *hostCall) codec() value {
	if tagOf(c.arg(1)) != tagInt {
		return c.openCodec()
	}
	id, input, last := c.integer(1), c.copied(2, codecInput), c.integer(3) != 0
	x := c.st.codecs.open[id]
	if c.bad || x == nil {
		return c.refuse(refuseInvalid)
	}
	out, more, err := x.step(input, last)
	if x.ended {
		delete(c.st.codecs.open, id)
	}
	if err != nil || (x.ended && !last && len(x.input) > 0) {
		return c.refuse(refuseCodec)
	}
	if !c.st.charge(len(input) + len(out)) {
		return c.refuse(refuseQuota)
	}
	flag := byte(0)
	if more {
		flag = 1
	}
	return c.give(append([]byte{flag}, out...))
}

func (c *hostCall) openCodec() value {
	format, compresses := string(c.text(1, 16)), c.integer(2) != 0
	if _, known := codecFormats[format]; c.bad || !known {
		return c.refuse(refuseInvalid)
	}
	all := &c.st.codecs
	if len(all.open) >= maxCodecs {
		return c.tooMany(maxCodecs, "open compression streams", "close one first")
	}
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	open := decompressor
	if compresses {
		open = compressor
	}
	if all.open == nil {
		all.open = map[int32]*codec{}
	}
	all.last++
	all.open[all.last] = open(format)
	return mkInt(all.last)
}
