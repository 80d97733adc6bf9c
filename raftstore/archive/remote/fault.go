package remote

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
)

var (
	// ErrExists means that an archive of this name already exists, and belongs to another boot. It matches fs.ErrExist.
	ErrExists = fmt.Errorf("archive/remote: the server already has an archive for this server id (%w); each boot needs a new id", fs.ErrExist)
	// ErrMissing means that the server has no such archive.
	ErrMissing = errors.New("archive/remote: the server has no archive of this server id")
	// ErrBusy means that the archive cannot be read because it is being written, or that the server has too many connections.
	ErrBusy = errors.New("archive/remote: the archive is in use, or the server has too many connections")
	// ErrRecordSize is returned for an empty or oversized record.
	ErrRecordSize = fmt.Errorf("archive/remote: a record must have 1 to %d bytes", MaxRecord)
	// ErrClosed means that the archive is closed.
	ErrClosed = errors.New("archive/remote: closed")
)

// ServerError is a failure that the server has reported. Its text comes from the untrusted host, so programs must not interpret it.
// If the server's disk is full, the error matches syscall.ENOSPC.
type ServerError struct {
	Text     string // printable ASCII, at most 200 bytes
	diskFull bool
}

func (e *ServerError) Error() string {
	return fmt.Sprintf("archive/remote: the server failed: %s", e.Text)
}

// Is reports whether target is syscall.ENOSPC and the server's disk is full.
func (e *ServerError) Is(target error) bool { return e.diskFull && target == syscall.ENOSPC }

// dropError reports that a drop request did not remove everything. The archive remains usable.
type dropError struct{ ServerError }

// These are the codes of a fault frame. The client treats an unknown code as codeFailed.
const (
	codeFailed     byte = 0
	codeExists     byte = 1
	codeMissing    byte = 2
	codeBusy       byte = 3
	codeFull       byte = 4
	codeDropFailed byte = 5 // only in reply to a drop request
)

// encodeFault encodes err as the payload of a fault frame.
func encodeFault(err error) []byte {
	code := codeFailed
	_, dropFailed := errors.AsType[*dropError](err)
	switch {
	case dropFailed:
		code = codeDropFailed
	case errors.Is(err, fs.ErrExist):
		code = codeExists
	case errors.Is(err, ErrMissing):
		code = codeMissing
	case errors.Is(err, ErrBusy):
		code = codeBusy
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		code = codeFull
	}
	text := sanitizeText(err.Error())
	return append([]byte{code}, text...)
}

// parseFault is the inverse of encodeFault. The payload must have at least one byte.
func parseFault(payload []byte) error {
	switch payload[0] {
	case codeExists:
		return ErrExists
	case codeMissing:
		return ErrMissing
	case codeBusy:
		return ErrBusy
	}
	e := ServerError{Text: sanitizeText(string(payload[1:])), diskFull: payload[0] == codeFull}
	if payload[0] == codeDropFailed {
		return &dropError{e}
	}
	return &e
}

// sanitizeText makes a text safe to log, because it may come from the peer. It replaces everything but printable ASCII with dots,
// and truncates the result to maxText bytes.
func sanitizeText(s string) string {
	s = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '.'
		}
		return r
	}, s)
	return s[:min(len(s), maxText)]
}
