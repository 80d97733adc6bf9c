package wire

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/revision"
)

// Speaks is the revision of this protocol that this build speaks. A later field
// gets the tag since; package internal/revision has the rules.
//
//	1  the first release
//	2  Reader in the sealed requests, and CodeOutdated
//	3  Settings of deployments
//	4  keys of callers, calls whose result comes later, orders of owners, calls on a mail.Line
//	5  a project's key that comes with its data from another runtime
//	6  states of a project's data, which callers keep
//	7  projects that begin anew at another host
//	8  code that finds texts in the order of a locale
//	9  refusals say whether the call has used fetch
//	10 secrets of projects, and the global env
//	11 moves by the runtime, and deletions that name their copy
const Speaks = 11

// Request is a sealed message that says which revision its sender reads.
type Request interface{ Revision() uint64 }

func (m CallMessage) Revision() uint64 { return max(1, m.Reader) }

func (m DeployMessage) Revision() uint64 { return max(1, m.Reader) }

// EncodeRequest encodes a request for a runtime that speaks a revision. Nothing
// that a runtime has to understand is left out: ErrOutdated.
func EncodeRequest(m Request, runtime uint64) ([]byte, error) {
	if revision.Knows(runtime, m) {
		return Codec.Marshal(m)
	}
	if needs, _ := revision.Of(m); needs > runtime {
		return nil, fmt.Errorf("%w: it uses protocol revision %d, but this request needs %d", ErrOutdated, runtime, needs)
	}
	known, err := revision.For(m, runtime)
	if err != nil {
		return nil, err
	}
	return Codec.Marshal(known)
}

// ParseRequest reads a request. Fields that this runtime does not know are refused:
// ErrOutdated if they are later ones, and else ErrFormat. The message is for the
// reader of the reply, whatever the error.
func ParseRequest[T Request](raw []byte) (T, error) {
	m, err := Decode[T](raw)
	if err == nil {
		return m, nil
	}
	if later, open := DecodeOpen[T](raw); open == nil && later.Revision() > Speaks {
		return later, ErrOutdated
	}
	return m, err
}

// SealReply seals a reply without the fields that came after its reader's revision.
func SealReply(sealer *mail.ReplySealer, reply any, to Request) ([]byte, error) {
	known, err := revision.For(reply, to.Revision())
	if err == nil {
		var raw []byte
		if raw, err = Codec.Marshal(known); err == nil {
			return sealer.Seal(nil, raw)
		}
	}
	return nil, fmt.Errorf("functions: encoding a reply: %w", err)
}

// RefuseRequest is the answer to a request that parseRequest refused.
func RefuseRequest(err error, code Code, format string, args ...any) *CallError {
	if errors.Is(err, ErrOutdated) {
		return Refuse(CodeOutdated, "this runtime uses protocol revision %d, but the request needs a later one; ask the function host's operator to update it", Speaks)
	}
	return Refuse(code, format, args...)
}

// SinceStates is the revision from which on runtimes know states.
const SinceStates = 6
