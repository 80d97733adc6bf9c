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

// Limits of the codecs that implement CompressionStream and DecompressionStream.
const (
	maxCodecs        = 8       // open codecs per call; a compressor needs more than a megabyte
	maxCodecInput    = 1 << 20 // input bytes per step
	codecOutputChunk = 1 << 20 // approximate output bytes after which a step returns to the script
)

// errTrailingBytes reports input that continues after the end of the compressed data.
var errTrailingBytes = errors.New("engine: trailing bytes after the compressed data")

// codecs holds the open codecs of one call, by ID.
type codecs struct {
	lastID int32
	open   map[int32]*codec
}

// stopAll stops and removes all open codecs.
func (c *codecs) stopAll() {
	for id, stream := range c.open {
		stream.stop()
		delete(c.open, id)
	}
}

// codec compresses or decompresses a stream incrementally. It runs as a coroutine. Each step passes it input, and
// returns when the codec needs more input, or has produced a chunk of output that the script must consume first.
type codec struct {
	input      []byte
	lastInput  bool // no input follows the current one
	out        bytes.Buffer
	moreOutput bool                    // the next step yields more output, even without new input
	ended      bool                    // the work has returned
	err        error                   // the error that the work returned
	next       func() (struct{}, bool) // resumes the coroutine
	stop       func()                  // ends the coroutine
	yield      func(struct{}) bool     // suspends the coroutine; returns false after stop
}

var errStopped = errors.New("engine: the call has ended")

// newCodec returns a codec whose coroutine runs work. The work starts with the first step.
func newCodec(work func(io.Reader, io.Writer) error) *codec {
	c := &codec{}
	c.next, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		c.yield = yield
		c.err = work(codecReader{c}, codecWriter{c})
		c.moreOutput = false
		c.ended = true
	})
	return c
}

// step resumes the codec with input, and returns the output that it produced. If last is set, no further input follows.
// The result more reports whether further output is available without new input.
func (c *codec) step(input []byte, last bool) (out []byte, more bool, err error) {
	c.input = input
	c.lastInput = last
	c.next()
	out = bytes.Clone(c.out.Bytes())
	c.out.Reset()
	return out, c.moreOutput, c.err
}

// codecReader is the input side of a codec. It suspends the coroutine when the input is used up.
type codecReader struct{ *codec }

// Read implements io.Reader.
func (r codecReader) Read(p []byte) (int, error) {
	for len(r.input) == 0 {
		if r.lastInput {
			return 0, io.EOF
		}
		r.moreOutput = false
		if !r.yield(struct{}{}) {
			return 0, errStopped
		}
	}
	n := copy(p, r.input)
	r.input = r.input[n:]
	return n, nil
}

// codecWriter is the output side of a codec. It suspends the coroutine when a chunk of output is ready.
type codecWriter struct{ *codec }

// Write implements io.Writer.
func (w codecWriter) Write(p []byte) (int, error) {
	w.out.Write(p)
	if w.out.Len() >= codecOutputChunk {
		w.moreOutput = true
		if !w.yield(struct{}{}) {
			return 0, errStopped
		}
	}
	return len(p), nil
}

// codecFormats maps each supported format name to the constructors of its compressor and decompressor.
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

func newCompressor(format string) *codec {
	return newCodec(func(r io.Reader, w io.Writer) error {
		z := codecFormats[format].compress(w)
		_, err := io.Copy(z, r)
		return errors.Join(err, z.Close())
	})
}

func newDecompressor(format string) *codec {
	return newCodec(func(r io.Reader, w io.Writer) error {
		from := bufio.NewReader(r) // with a bufio.Reader, flate does not read past the end of its stream
		z, err := codecFormats[format].decompress(from)
		if err != nil {
			return err
		}
		if _, err := io.Copy(w, z); err != nil {
			return err
		}
		if _, err := from.ReadByte(); !errors.Is(err, io.EOF) {
			return errTrailingBytes
		}
		return nil
	})
}

// runCodec implements opCodec. If argument 1 is not an integer, it opens a codec (see openCodec). Otherwise it runs one
// step, and the arguments are the codec's ID, the input, and whether this input is the last. The result is a flag
// byte, which is 1 if more output is available, followed by the output.
func (c *hostCall) runCodec() value {
	if tagOf(c.arg(1)) != tagInt {
		return c.openCodec()
	}
	id := c.intArg(1)
	input := c.copyBytesArg(2, maxCodecInput)
	last := c.intArg(3) != 0
	stream := c.st.codecs.open[id]
	if c.badArgs || stream == nil {
		return c.refuse(refuseInvalid)
	}
	out, more, err := stream.step(input, last)
	if stream.ended {
		delete(c.st.codecs.open, id)
	}
	hasUnusedInput := stream.ended && !last && len(stream.input) > 0
	if err != nil || hasUnusedInput {
		return c.refuse(refuseCodec)
	}
	if !c.st.chargeHostCall(len(input) + len(out)) {
		return c.refuse(refuseQuota)
	}
	flag := byte(0)
	if more {
		flag = 1
	}
	return c.newBytes(append([]byte{flag}, out...))
}

// openCodec creates a codec and returns its ID. The arguments are the format, and whether to compress.
func (c *hostCall) openCodec() value {
	const maxFormatName = 16 // bytes
	format := string(c.textArg(1, maxFormatName))
	compresses := c.intArg(2) != 0
	if _, known := codecFormats[format]; c.badArgs || !known {
		return c.refuse(refuseInvalid)
	}
	all := &c.st.codecs
	if len(all.open) >= maxCodecs {
		return c.refuseTooMany(maxCodecs, "open compression streams", "close one first")
	}
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	create := newDecompressor
	if compresses {
		create = newCompressor
	}
	if all.open == nil {
		all.open = map[int32]*codec{}
	}
	all.lastID++
	all.open[all.lastID] = create(format)
	return mkInt(all.lastID)
}
