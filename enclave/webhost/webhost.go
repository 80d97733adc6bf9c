package webhost

import (
	"context"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path"
	"time"

	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/internal/cors"
	"github.com/claviger/claviger/internal/httpserver"
)

// ErrConfig means that a Config is invalid. The error's text names the field.
var ErrConfig = errors.New("webhost: invalid configuration")

// Mailbox accepts letters (messages from clients), and answers polls for posts (messages to clients). *mailbox.Box implements it. Both
// methods write an encrypted response, or return an error before they have written anything.
type Mailbox interface {
	Deliver(ctx context.Context, in io.Reader, out io.Writer) error
	Poll(ctx context.Context, in io.Reader, out io.Writer) error
}

// Config describes what a Host serves. Either Attestation or Mailbox may be nil, and its routes then do not exist.
type Config struct {
	Attestation *attested.Source
	Mailbox     Mailbox
	// Origins are the web origins that may call from browsers, such as "https://shop.example.org" or "http://localhost:*". The value
	// "*" allows all origins.
	Origins []string
	Limits  Limits
	// Ready returns nil, or the reason why the app cannot accept letters now. Unauthenticated clients can read the error's text. If
	// Ready is nil, the app is always ready.
	Ready func() error
	// Logger gets the reason when evidence is unavailable. If it is nil, nothing is logged.
	Logger *slog.Logger
}

// Limits bounds the resources that clients can use. A zero field has the default in brackets.
type Limits struct {
	Letter     int64         // size of an encrypted letter in bytes; the mailbox has its own limits for the contents [5 GiB]
	Deliveries int           // concurrent deliveries [1024]
	Polls      int           // concurrent polls, most of which are waiting [4096]
	Grace      time.Duration // the time that a client gets in addition to what Rate allows [10 s]
	Rate       int64         // the minimum rate at which a client must send and read, in bytes per second [16 KiB]
}

func (l Limits) withDefaults() Limits {
	if l.Letter <= 0 {
		l.Letter = 5 << 30
	}
	if l.Deliveries <= 0 {
		l.Deliveries = 1024
	}
	if l.Polls <= 0 {
		l.Polls = 4096
	}
	if l.Grace <= 0 {
		l.Grace = 10 * time.Second
	}
	if l.Rate <= 0 {
		l.Rate = 16 << 10
	}
	return l
}

// Code identifies the reason why there is no encrypted response. It is not authenticated, so any proxy can change it.
type Code string

// These are the codes. Later releases may add more.
const (
	CodeNotFound    Code = "not_found"   // no such resource
	CodeMethod      Code = "method"      // the resource does not support the method
	CodeMalformed   Code = "malformed"   // the body is not a letter, or is truncated
	CodeCannotOpen  Code = "cannot_open" // the letter is encrypted to another key: fetch the attestation again
	CodeTooLarge    Code = "too_large"
	CodeTimeout     Code = "timeout"     // the request arrived too slowly
	CodeBusy        Code = "busy"        // try again after Retry-After
	CodeUnavailable Code = "unavailable" // the app is stopping, or cannot reach its store or get evidence now
	CodeInternal    Code = "internal"    // the letter may have been accepted: send the same letter again
)

//go:embed openapi.json
var openAPI []byte

// Host is an http.Handler. It is safe for concurrent use.
type Host struct {
	cfg               Config
	handler           http.Handler
	deliveries, polls chan struct{} // semaphores for Limits.Deliveries and Limits.Polls
}

// New checks the configuration, and returns a Host.
func New(cfg Config) (*Host, error) {
	if cfg.Attestation == nil && cfg.Mailbox == nil {
		return nil, fmt.Errorf("%w: set Attestation or Mailbox", ErrConfig)
	}
	if err := cors.Check(cfg.Origins); err != nil {
		return nil, fmt.Errorf("%w: Origins: %w", ErrConfig, err)
	}
	cfg.Limits = cfg.Limits.withDefaults()
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	h := &Host{
		cfg:        cfg,
		deliveries: make(chan struct{}, cfg.Limits.Deliveries),
		polls:      make(chan struct{}, cfg.Limits.Polls),
	}
	h.handler = cors.Allow(cfg.Origins, nil, nil, http.HandlerFunc(h.route))
	return h, nil
}

// ServeHTTP implements http.Handler.
func (h *Host) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.handler.ServeHTTP(w, r) }

// route dispatches on the last element of the path only. So it works under any prefix, whether or not a proxy has removed it.
func (h *Host) route(w http.ResponseWriter, r *http.Request) {
	method := http.MethodGet
	var serve http.HandlerFunc
	switch name := path.Base(r.URL.Path); {
	case name == "attestation" && h.cfg.Attestation != nil:
		serve = h.serveAttestation
	case name == "openapi.json":
		serve = func(w http.ResponseWriter, _ *http.Request) {
			httpserver.Write(w, http.StatusOK, "application/json", openAPI)
		}
	case name == "readyz":
		serve = h.serveReadiness
	case name == "deliver" && h.cfg.Mailbox != nil:
		method = http.MethodPost
		serve = h.mailboxHandler(h.deliveries, h.cfg.Mailbox.Deliver)
	case name == "poll" && h.cfg.Mailbox != nil:
		method = http.MethodPost
		serve = h.mailboxHandler(h.polls, h.cfg.Mailbox.Poll)
	default:
		httpserver.Refuse(w, http.StatusNotFound, CodeNotFound, "there is no such resource")
		return
	}

	if r.Method == method || (r.Method == http.MethodHead && method == http.MethodGet) {
		serve(w, r)
		return
	}
	allow := method
	if method == http.MethodGet {
		allow = "GET, HEAD"
	}
	w.Header().Set("Allow", allow)
	httpserver.Refuse(w, http.StatusMethodNotAllowed, CodeMethod, "this method is not allowed for the resource")
}

func (h *Host) serveReadiness(w http.ResponseWriter, _ *http.Request) {
	if h.cfg.Ready != nil {
		if err := h.cfg.Ready(); err != nil {
			httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, err.Error())
			return
		}
	}
	httpserver.Write(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ready\n"))
}

func (h *Host) serveAttestation(w http.ResponseWriter, r *http.Request) {
	var raw []byte
	var err error
	if text := r.URL.Query().Get("challenge"); text == "" {
		raw, err = h.cfg.Attestation.Document(r.Context())
	} else {
		challenge, decodeErr := hex.DecodeString(text)
		if decodeErr != nil || len(challenge) != attested.ChallengeSize {
			httpserver.Refuse(w, http.StatusBadRequest, CodeMalformed,
				fmt.Sprintf("a challenge must be %d hexadecimal digits", 2*attested.ChallengeSize))
			return
		}
		raw, err = h.cfg.Attestation.Challenged(r.Context(), challenge)
	}
	switch {
	case errors.Is(err, attested.ErrBusy):
		refuseBusy(w)
	case err != nil:
		h.cfg.Logger.ErrorContext(r.Context(), "attestation evidence is unavailable", "error", err)
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable,
			"the app cannot provide attestation evidence at the moment; see its log for the cause")
	default:
		httpserver.Write(w, http.StatusOK, "application/json", raw)
	}
}

// mailboxHandler returns a handler that calls run, which is a method of the mailbox. The semaphore slots limits the concurrent calls.
func (h *Host) mailboxHandler(slots chan struct{}, run func(context.Context, io.Reader, io.Writer) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > h.cfg.Limits.Letter {
			httpserver.Refuse(w, http.StatusRequestEntityTooLarge, CodeTooLarge,
				fmt.Sprintf("a message can have at most %d bytes", h.cfg.Limits.Letter))
			return
		}
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			refuseBusy(w)
			return
		}
		pace := h.cfg.Limits.pace()
		in := http.MaxBytesReader(w, pace.Body(w, r), h.cfg.Limits.Letter)
		out := &pacedWriter{response: w, pace: pace}
		if err := run(r.Context(), in, out); err != nil {
			h.writeMailboxError(w, out.started, err)
		}
	}
}

// writeMailboxError reports why there is no encrypted response. If the response has already started, it aborts the connection instead,
// and the client notices the truncation.
func (h *Host) writeMailboxError(w http.ResponseWriter, started bool, err error) {
	if started {
		panic(http.ErrAbortHandler)
	}
	switch {
	case errors.Is(err, mailbox.ErrUnavailable):
		// This case must come first. The error wraps the failure of the connection to the store, which could match a later case.
		w.Header().Set("Retry-After", "1")
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable,
			"this instance of the app cannot reach its data or its keys; send the same message again")
	case errors.Is(err, mailbox.ErrBusy):
		refuseBusy(w)
	case errors.Is(err, mail.ErrOpen):
		httpserver.Refuse(w, http.StatusBadRequest, CodeCannotOpen,
			"the message cannot be decrypted: fetch the attestation document again, and encrypt to its key")
	case errors.Is(err, mail.ErrSender), errors.Is(err, mail.ErrFormat), errors.Is(err, mail.ErrCut), errors.Is(err, io.ErrUnexpectedEOF):
		httpserver.Refuse(w, http.StatusBadRequest, CodeMalformed, "the message is truncated, or has an unsupported format")
	case errors.Is(err, mail.ErrTooLarge), isTooLarge(err):
		httpserver.Refuse(w, http.StatusRequestEntityTooLarge, CodeTooLarge,
			fmt.Sprintf("a message can have at most %d bytes", h.cfg.Limits.Letter))
	case errors.Is(err, os.ErrDeadlineExceeded):
		w.Header().Set("Connection", "close")
		httpserver.Refuse(w, http.StatusRequestTimeout, CodeTimeout, "timed out reading the message")
	case errors.Is(err, mailbox.ErrClosed):
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, "the app is stopping; try again")
	default:
		httpserver.Refuse(w, http.StatusInternalServerError, CodeInternal, "the app failed; send the same message again")
	}
}

func isTooLarge(err error) bool {
	_, ok := errors.AsType[*http.MaxBytesError](err)
	return ok
}

func refuseBusy(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	httpserver.Refuse(w, http.StatusServiceUnavailable, CodeBusy, "too many concurrent requests; try again")
}
