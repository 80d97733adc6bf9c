package engine

import (
	"context"
	"io"
)

// Fetcher is an optional interface of a Host that lets functions make HTTP requests. The engine calls Fetch
// concurrently from its own goroutines, and only during Program.Call, which waits for all of them before it returns. So
// Fetch, and any read of the response body, must return soon after the context ends.
type Fetcher interface {
	Fetch(ctx context.Context, r *FetchRequest) (*FetchResponse, error)
}

// Sleeper is an optional interface of a Host that lets other calls run while one call waits for the network.
type Sleeper interface {
	// Sleep releases the call's slot in the Host, and returns a function that acquires it again. The context passed to
	// that function ends with the call. Sleep returns nil if the call must keep its slot, because it holds a resource
	// that other calls wait for.
	Sleep() (wake func(ctx context.Context) error)
}

// FetchRequest is an HTTP request made by a script, within the call's limits. In the names and values of header fields,
// each code point up to U+00FF stands for one byte, as in the Fetch Standard.
type FetchRequest struct {
	Method   string
	URL      string // absolute, http or https, serialised by the URL Standard, without a fragment
	Header   [][2]string
	Body     []byte // nil if there is none
	Redirect string // follow, error or manual
}

// FetchResponse is a server's response, whose body has not been read yet.
type FetchResponse struct {
	Status     int
	StatusText string
	URL        string // after redirects
	Redirected bool
	Header     [][2]string
	Body       io.ReadCloser // may be nil; the engine reads it in bounded chunks and closes it, possibly during a read
}

// FetchError is an error of Fetch whose reason the script may see, as a TypeError. For any other error, the script
// learns only that the request failed.
type FetchError struct{ Reason string }

func (e *FetchError) Error() string { return "engine: fetch failed: " + e.Reason }
