// Package keyupdate keeps a peer from deadlocking a TLS connection in a program that was built with a Go before 1.26.2, as EGo 1.9 does.
//
// In those versions, crypto/tls locks its output twice if further data follows a KeyUpdate message that asks for a reply
// (GO-2026-4870). No deadline ends that wait, so the connection would keep its memory and its handshake slot forever.
// crypto/tls writes the reply first, and returns before the second lock if that write fails. So the connection below TLS refuses it.
//
// Go's TLS clients never ask for a key update. Remove this package when go.mod requires a later Go.
package keyupdate

import (
	"errors"
	"go/version"
	"runtime"
	"strings"
)

var errRefused = errors.New("the peer asked for a TLS key update, which this build's version of Go cannot do safely")

var affected = isAffected(runtime.Version())

// isAffected takes a result of runtime.Version. A version that it cannot parse counts as affected.
func isAffected(goVersion string) bool {
	release, _, _ := strings.Cut(goVersion, " ") // experiments may follow
	return version.Compare(release, "go1.26.2") < 0
}

// CheckWrite returns an error if record is the reply of an affected crypto/tls to a KeyUpdate. A connection below TLS calls it at the
// start of Write, and returns that error.
func CheckWrite(record []byte) error {
	if affected && isReply(record) {
		return errRefused
	}
	return nil
}

// replySize is the size of an encrypted KeyUpdate: the record's header, the message, its content type, and the AEAD tag.
const replySize = 5 + 5 + 1 + 16

// isReply looks at the call stack, because the encrypted reply looks like five bytes of application data.
func isReply(record []byte) bool {
	if len(record) != replySize {
		return false
	}
	var callers [16]uintptr // enough for crypto/tls and several wrapped connections
	n := runtime.Callers(1, callers[:])
	frames := runtime.CallersFrames(callers[:n])
	for {
		frame, more := frames.Next()
		if frame.Function == "crypto/tls.(*Conn).handleKeyUpdate" {
			return true
		}
		if !more {
			return false
		}
	}
}
