package pcsserver

import (
	"bytes"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// Answer is a response that has not been sent yet. A Fault may change it.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
	Delay  time.Duration // before the first byte; it ends early if the client disconnects
	Cut    int           // how many bytes at the end of Body are declared but not sent
}

// Fault describes one way in which a response goes wrong. The zero Fault changes nothing.
type Fault struct {
	at     time.Time // if set, the collateral of this time is served
	change func(*Answer)
}

// Change returns a fault that applies f to the response.
func Change(f func(*Answer)) Fault { return Fault{change: f} }

// AsOf serves the collateral that was current at another time. If that is more than 30 days ago, it has expired.
func AsOf(at time.Time) Fault { return Fault{at: at} }

// Slow delays the response by d.
func Slow(d time.Duration) Fault { return Change(func(a *Answer) { a.Delay = d }) }

// Truncated declares the whole body, sends half of it and closes the connection.
func Truncated() Fault { return Change(func(a *Answer) { a.Cut = len(a.Body) - len(a.Body)/2 }) }

// WrongSignature changes the last digit of a signed document's signature, or the last bit of a revocation list's.
func WrongSignature() Fault {
	return Change(func(a *Answer) {
		a.Body = bytes.Clone(a.Body)
		if !bytes.HasSuffix(a.Body, []byte(`"}`)) { // a revocation list
			a.Body[len(a.Body)-1] ^= 1
			return
		}
		lastDigit := len(a.Body) - 3 // before the closing quote and brace
		if a.Body[lastDigit] == '0' {
			a.Body[lastDigit] = '1'
		} else {
			a.Body[lastDigit] = '0'
		}
	})
}

// Status answers with a status code and no body.
func Status(code int) Fault {
	return Change(func(a *Answer) { *a = Answer{Status: code, Header: http.Header{}} })
}

// RetryAfter answers with a status code and a Retry-After header, whose value is a number of seconds or a date.
func RetryAfter(code int, value string) Fault {
	return Change(func(a *Answer) {
		*a = Answer{Status: code, Header: http.Header{"Retry-After": {value}}}
	})
}

// Oversized answers with a JSON object that holds a string of n bytes.
func Oversized(n int) Fault {
	return Change(func(a *Answer) {
		a.Body = slices.Concat([]byte(`{"x":"`), bytes.Repeat([]byte{'x'}, n), []byte(`"}`))
	})
}

// Content replaces the body and its content type, for example with a login page.
func Content(kind, body string) Fault {
	return Change(func(a *Answer) {
		a.Header.Set("Content-Type", kind)
		a.Body = []byte(body)
	})
}

// Header sets a header, or removes it if value is empty.
func Header(name, value string) Fault {
	return Change(func(a *Answer) {
		a.Header.Del(name)
		if value != "" {
			a.Header.Set(name, value)
		}
	})
}

// Redirect redirects the client to url.
func Redirect(url string) Fault {
	return Change(func(a *Answer) { *a = Answer{Status: http.StatusFound, Header: http.Header{"Location": {url}}} })
}

// write sends the answer.
func (a *Answer) write(w http.ResponseWriter, r *http.Request) {
	if a.Delay > 0 {
		timer := time.NewTimer(a.Delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-r.Context().Done():
			return
		}
	}
	for name, values := range a.Header {
		w.Header()[name] = values
	}
	w.Header().Set("Content-Length", strconv.Itoa(len(a.Body)))
	w.WriteHeader(a.Status)
	// An error means that the client has gone. After fewer bytes than declared, net/http closes the connection.
	_, _ = w.Write(a.Body[:len(a.Body)-min(a.Cut, len(a.Body))])
}
