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

// ErrConfig: the Config is incomplete; the message names the field.
var ErrConfig = errors.New("webhost: invalid configuration")

// Mailbox takes letters and answers questions for posts, as a *mailbox.Box does. Both write a sealed answer, or return an error
// before they have written anything.
type Mailbox interface {
	Deliver(ctx context.Context, in io.Reader, out io.Writer) error
	Poll(ctx context.Context, in io.Reader, out io.Writer) error
}

// Config says what is served. Attestation or Mailbox may be nil: then it is not there.
type Config struct {
	Attestation *attested.Source
	Mailbox     Mailbox
	// Origins are the pages that may call from browsers, such as "https://shop.example.org" or "http://localhost:*"; "*" is all.
	Origins []string
	Limits  Limits
	// Ready says why the app cannot take letters now, in words that everybody may read, or nil. A nil Ready means that it always can.
	Ready func() error
	// Logger gets why there is no evidence; nil means none.
	Logger *slog.Logger
}

// Limits bounds what callers take. Zero fields have the defaults in brackets.
type Limits struct {
	Letter     int64         // bytes of a sealed letter; the mailbox has limits of its own for contents [5 GiB]
	Deliveries int           // letters at a time [1024]
	Polls      int           // questions at a time, most of which wait [4096]
	Grace      time.Duration // how long a caller may take beside Rate [10 s]
	Rate       int64         // bytes per second that a caller has to send and read at least [16 KiB]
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

// Code says in one word why there is no sealed answer. It is the word of whoever carries it.
type Code string

// The codes. New ones may come.
const (
	CodeNotFound    Code = "not_found"   // no such resource
	CodeMethod      Code = "method"      // the resource has no such method
	CodeMalformed   Code = "malformed"   // not a letter, or not a whole one
	CodeCannotOpen  Code = "cannot_open" // sealed to another key: ask for the attestation again
	CodeTooLarge    Code = "too_large"
	CodeTimeout     Code = "timeout"     // it came too slowly
	CodeBusy        Code = "busy"        // try again after Retry-After
	CodeUnavailable Code = "unavailable" // the app is stopping, or has no store or no evidence now
	CodeInternal    Code = "internal"    // it may have been taken: send the same letter again
)

//go:embed openapi.json
var openAPI []byte

// Host is an http.Handler. It is safe for concurrent use.
type Host struct {
	cfg               Config
	handler           http.Handler
	deliveries, polls chan struct{}
}

// New checks the configuration.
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
	h := &Host{cfg: cfg, deliveries: make(chan struct{}, cfg.Limits.Deliveries), polls: make(chan struct{}, cfg.Limits.Polls)}
	h.handler = cors.Allow(cfg.Origins, nil, nil, http.HandlerFunc(h.route))
	return h, nil
}

// ServeHTTP implements http.Handler.
func (h *Host) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.handler.ServeHTTP(w, r) }

// route looks at the last part of the path only, so that it works under any prefix, whether a proxy has cut it or not.
func (h *Host) route(w http.ResponseWriter, r *http.Request) {
	method, serve := http.MethodGet, http.HandlerFunc(nil)
	switch name := path.Base(r.URL.Path); {
	case name == "attestation" && h.cfg.Attestation != nil:
		serve = h.attestation
	case name == "openapi.json":
		serve = func(w http.ResponseWriter, _ *http.Request) {
			httpserver.Write(w, http.StatusOK, "application/json", openAPI)
		}
	case name == "readyz":
		serve = h.ready
	case name == "deliver" && h.cfg.Mailbox != nil:
		method, serve = http.MethodPost, h.letters(h.deliveries, h.cfg.Mailbox.Deliver)
	case name == "poll" && h.cfg.Mailbox != nil:
		method, serve = http.MethodPost, h.letters(h.polls, h.cfg.Mailbox.Poll)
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

func (h *Host) ready(w http.ResponseWriter, _ *http.Request) {
	if h.cfg.Ready != nil {
		if err := h.cfg.Ready(); err != nil {
			httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, err.Error())
			return
		}
	}
	httpserver.Write(w, http.StatusOK, "text/plain; charset=utf-8", []byte("ready\n"))
}

func (h *Host) attestation(w http.ResponseWriter, r *http.Request) {
	var raw []byte
	var err error
	if text := r.URL.Query().Get("challenge"); text == "" {
		raw, err = h.cfg.Attestation.Document(r.Context())
	} else {
		challenge, bad := hex.DecodeString(text)
		if bad != nil || len(challenge) != attested.ChallengeSize {
			httpserver.Refuse(w, http.StatusBadRequest, CodeMalformed, fmt.Sprintf("a challenge must be %d hexadecimal digits", 2*attested.ChallengeSize))
			return
		}
		raw, err = h.cfg.Attestation.Challenged(r.Context(), challenge)
	}
	switch {
	case errors.Is(err, attested.ErrBusy):
		busy(w)
	case err != nil:
		h.cfg.Logger.ErrorContext(r.Context(), "attestation evidence is unavailable", "error", err)
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, "the app cannot provide attestation evidence at the moment; see its log for the cause")
	default:
		httpserver.Write(w, http.StatusOK, "application/json", raw)
	}
}

// letters serves a function of the mailbox, to so many callers at a time as places has room for.
func (h *Host) letters(places chan struct{}, run func(context.Context, io.Reader, io.Writer) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > h.cfg.Limits.Letter {
			httpserver.Refuse(w, http.StatusRequestEntityTooLarge, CodeTooLarge, fmt.Sprintf("a message can have at most %d bytes", h.cfg.Limits.Letter))
			return
		}
		select {
		case places <- struct{}{}:
			defer func() { <-places }()
		default:
			busy(w)
			return
		}
		pace := h.cfg.Limits.pace()
		in := http.MaxBytesReader(w, pace.Body(w, r), h.cfg.Limits.Letter)
		out := &pacedWriter{to: w, pace: pace}
		if err := run(r.Context(), in, out); err != nil {
			h.failed(w, out.begun, err)
		}
	}
}

// failed says why there is no sealed answer. One that has begun is cut off, which its reader notices.
func (h *Host) failed(w http.ResponseWriter, begun bool, err error) {
	if begun {
		panic(http.ErrAbortHandler)
	}
	switch {
	case errors.Is(err, mailbox.ErrUnavailable): // before the others: it wraps how the connection to the store has ended
		w.Header().Set("Retry-After", "1")
		httpserver.Refuse(w, http.StatusServiceUnavailable, CodeUnavailable, "this instance of the app cannot reach its data or its keys; send the same message again")
	case errors.Is(err, mailbox.ErrBusy):
		busy(w)
	case errors.Is(err, mail.ErrOpen):
		httpserver.Refuse(w, http.StatusBadRequest, CodeCannotOpen, "the message cannot be decrypted: fetch the attestation document again, and encrypt to its key")
	case errors.Is(err, mail.ErrSender), errors.Is(err, mail.ErrFormat), errors.Is(err, mail.ErrCut), errors.Is(err, io.ErrUnexpectedEOF):
		httpserver.Refuse(w, http.StatusBadRequest, CodeMalformed, "the message is truncated, or has an unsupported format")
	case errors.Is(err, mail.ErrTooLarge), isTooLarge(err):
		httpserver.Refuse(w, http.StatusRequestEntityTooLarge, CodeTooLarge, fmt.Sprintf("a message can have at most %d bytes", h.cfg.Limits.Letter))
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

func busy(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	httpserver.Refuse(w, http.StatusServiceUnavailable, CodeBusy, "too many concurrent requests; try again")
}
