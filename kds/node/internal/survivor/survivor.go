// Package survivor speaks recover/1, between a recovering boot and an old server
// that still lives. Messages are framed as those of join/1 are, with one question
// for each channel:
//
//	recovering boot → survivor: request, without a statement: who are you, and what do you hold?
//	survivor → recovering boot: refusal | head, records …, end
//
//	recovering boot → survivor: request, with the operators' statement: stop
//	survivor → recovering boot: refusal | stopped (with the secrets, if the statement makes it the source)
//
// Version 2 of the request is for a boot without the roots:
//
//	recovering boot → survivor: request, without a statement: open archives
//	survivor → recovering boot: refusal | ready
//	both, in turn:              sealed records, opened records …
//
//	recovering boot → survivor: request, with the operators' statement: stop
//	survivor → recovering boot: refusal | stopped (with the secrets)
package survivor

import (
	"errors"
	"net"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
)

const (
	kindRequest frame.Kind = 16
	kindHead    frame.Kind = 17
	kindRecords frame.Kind = 18
	kindEnd     frame.Kind = 19
	kindStopped frame.Kind = 20
	kindReady   frame.Kind = 21
	kindSealed  frame.Kind = 22
	kindOpened  frame.Kind = 23
)

// Versions of a Request.
const (
	VersionLog      = 1
	VersionArchives = 2
)

// Patience bounds an answer that needs a replay of the log, or the end of a store.
const Patience = 2 * time.Minute

// Request is what a recovering boot asks.
type Request struct {
	_         struct{} `cbor:",toarray"`
	Version   uint64
	Statement []byte         // api.RecoveryStatement; empty: only a look
	Approvals []api.Approval // of it
}

// head begins the history that a survivor shows. What that is follows from the
// records, by whoever reads them.
type head struct {
	_       struct{} `cbor:",toarray"`
	Stopped bool     // its store has been stopped for good
}

// Stopped is the proof that a survivor has stopped: it is an enclave of this
// cluster's node policy that says so, over a channel to its key.
type Stopped struct {
	_       struct{}           `cbor:",toarray"`
	Head    api.RecoverySource // after it had stopped
	Secrets []byte             // kds.Secrets.Reveal; for the source, and for VersionArchives
}

// ReadRequest is the survivor's first step.
func ReadRequest(c net.Conn) (*Request, error) {
	var r Request
	if err := frame.Expect(c, kindRequest, &r); err != nil {
		return nil, err
	}
	return &r, nil
}

// Answer says that this server has stopped.
func (s *Stopped) Answer(c net.Conn) error { return frame.Send(c, kindStopped, s) }

// Stop brings the operators' statement to a survivor.
func Stop(c net.Conn, version uint64, statement []byte, approvals []api.Approval) (*Stopped, error) {
	if err := frame.Send(c, kindRequest, Request{Version: version, Statement: statement, Approvals: approvals}); err != nil {
		return nil, err
	}
	var s Stopped
	if err := answered(c, kindStopped, &s); err != nil {
		return nil, err
	}
	return &s, nil
}

// answered receives what may take long to say.
func answered(c net.Conn, want frame.Kind, v any) error {
	k, body, err := frame.ReceiveUpTo(c, frame.Max, Patience)
	if err != nil {
		return err
	}
	err = frame.Decode(k, body, want, v)
	if r, ok := errors.AsType[*frame.Refusal](err); ok {
		return refusal{r}
	}
	return err
}

// refusal says whose the words are.
type refusal struct{ *frame.Refusal }

func (e refusal) Error() string { return "it refuses: " + e.Text }
func (e refusal) Unwrap() error { return e.Refusal }
