package httpserver

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// Pace is the minimum transfer speed of a client. A transfer may take Grace, plus one second for every Rate bytes.
type Pace struct {
	Grace time.Duration
	Rate  int64 // bytes per second
}

// Time returns the time allowed for transferring the given number of bytes.
func (p Pace) Time(bytes int64) time.Duration {
	return p.Grace + time.Duration(float64(bytes)/float64(p.Rate)*float64(time.Second))
}

// Body returns the request's body. Reading it fails with os.ErrDeadlineExceeded if the client is slower than p.
func (p Pace) Body(w http.ResponseWriter, r *http.Request) io.ReadCloser {
	start := time.Now()
	until := func(bytes int64) time.Time { return start.Add(p.Time(bytes)) }
	// A connection has only one read deadline, so replace the stall timeout with this stricter one.
	if b, ok := r.Body.(*deadlineBody); ok {
		b.deadlineFor = until
		return b
	}
	return &deadlineBody{ReadCloser: r.Body, setDeadline: http.NewResponseController(w).SetReadDeadline, deadlineFor: until}
}

// withBodyStallTimeout makes reading a request's body fail if it makes no progress for 30 seconds (the constant Stall).
func withBodyStallTimeout(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength != 0 {
			b := &deadlineBody{
				ReadCloser:  r.Body,
				setDeadline: http.NewResponseController(w).SetReadDeadline,
				deadlineFor: func(int64) time.Time { return time.Now().Add(Stall) },
			}
			// Set a deadline now, because the server drains the body itself if the handler never reads it.
			_ = b.setDeadline(b.deadlineFor(0))
			// The server of early Go 1.26 releases, such as 1.26.8, must find its own body in its request. Otherwise it waits
			// for a body that it has not invited, and takes the rest of a malformed body as the next request.
			original := r
			if r.Trailer == nil && len(r.TransferEncoding) > 0 {
				r.Trailer = http.Header{} // shared with the copy, which would otherwise miss undeclared trailers
			}
			r = new(*original)
			r.Body = b
			defer func() { original.MultipartForm = r.MultipartForm }() // so that the server removes its temporary files
		}
		h.ServeHTTP(w, r)
	})
}

// discardPace lets a refused client send for five seconds, at any speed.
var discardPace = Pace{Grace: 5 * time.Second, Rate: 1 << 60}

// DiscardBody reads what a client is still sending. Many clients read the response only afterwards, and would otherwise see a broken
// connection instead. It does not invite the body of a client that still waits for 100 Continue, which the first read sends.
func DiscardBody(w http.ResponseWriter, r *http.Request) {
	body, _ := r.Body.(*deadlineBody)
	hasBegun := body != nil && body.read > 0
	awaitsContinue := r.Header.Get("Expect") != "" && !hasBegun
	if r.ContentLength == 0 || awaitsContinue {
		return
	}
	_, _ = io.Copy(io.Discard, discardPace.Body(w, r)) // a slower client loses its connection
}

// deadlineBody is a request body that extends its read deadline before each read.
type deadlineBody struct {
	io.ReadCloser
	setDeadline func(time.Time) error
	deadlineFor func(bytes int64) time.Time // takes the bytes read so far, plus the size of the next read
	read        int64
	sawEOF      bool
}

func (b *deadlineBody) Read(p []byte) (int, error) {
	if b.sawEOF {
		return 0, io.EOF
	}
	_ = b.setDeadline(b.deadlineFor(b.read + int64(len(p)))) // only the ResponseWriters of tests lack deadlines
	n, err := b.ReadCloser.Read(p)
	b.read += int64(n)
	if errors.Is(err, io.EOF) {
		// net/http now reads in the background to detect a disconnect. The body's deadline must not apply to that read.
		b.sawEOF = true
		_ = b.setDeadline(time.Time{})
	}
	return n, err
}

// Errors of ReadBody.
var (
	ErrTooLarge = errors.New("the body is too large")
	ErrSlow     = errors.New("the body arrived too slowly")
	ErrCut      = errors.New("the body could not be read to its end; send it again")
	ErrNoRoom   = errors.New("other requests are using all the memory for request bodies")
)

// Own is the memory that each request may use for its body without a reservation, in bytes.
const Own = 64 << 10

// ReadBody reads a body of at most limit bytes. It allocates memory as the data arrives, so a large Content-Length alone
// reserves nothing. The first 64 KiB (the constant Own) need no reservation. Before the buffer grows beyond that,
// ReadBody calls the optional reserve function with the number of additional bytes, and returns ErrNoRoom if it refuses.
func ReadBody(w http.ResponseWriter, r *http.Request, limit int64, reserve func(more int64) bool) ([]byte, error) {
	return ReadBounded(http.MaxBytesReader(w, r.Body, limit), r.ContentLength, limit, reserve)
}

// ReadBounded is like ReadBody, for a reader that ends where the body ends. A negative length means that the length is unknown.
func ReadBounded(from io.Reader, length, limit int64, reserve func(more int64) bool) ([]byte, error) {
	if length > limit {
		return nil, fmt.Errorf("%w: it has %d bytes, and the limit is %d", ErrTooLarge, length, limit)
	}
	expected := limit
	if length >= 0 {
		expected = length
	}
	raw := make([]byte, 0, min(expected+1, Own)) // the extra byte lets Read report EOF without growing the buffer
	for {
		if len(raw) == cap(raw) {
			needed := max(expected, int64(len(raw))+1) // at least one more byte, even if the expected length has been read
			size := min(needed, 2*int64(cap(raw)))     // grow by doubling, but not beyond the expected length
			if reserve != nil && !reserve(size-int64(cap(raw))) {
				return nil, ErrNoRoom
			}
			raw = append(make([]byte, 0, size), raw...)
		}
		n, err := from.Read(raw[len(raw):cap(raw)])
		raw = raw[:len(raw)+n]
		_, tooLarge := errors.AsType[*http.MaxBytesError](err)
		switch {
		case err == nil: // keep reading
		case errors.Is(err, io.EOF):
			return raw, nil
		case tooLarge:
			return nil, fmt.Errorf("%w: it has more than %d bytes", ErrTooLarge, limit)
		case errors.Is(err, os.ErrDeadlineExceeded):
			return nil, ErrSlow
		default:
			return nil, fmt.Errorf("%w: %w", ErrCut, err)
		}
	}
}
