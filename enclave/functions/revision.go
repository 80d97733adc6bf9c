package functions

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/revision"
)

// speaks is the revision of this protocol that this build speaks. A later field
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
const speaks = 8

// request is a sealed message that says which revision its sender reads.
type request interface{ reader() uint64 }

func (m callMessage) reader() uint64   { return max(1, m.Reader) }
func (m deployMessage) reader() uint64 { return max(1, m.Reader) }

// encodeRequest encodes a request for a runtime that speaks a revision. Nothing
// that a runtime has to understand is left out: ErrOutdated.
func encodeRequest(m request, runtime uint64) ([]byte, error) {
	if revision.Knows(runtime, m) {
		return codec.Marshal(m)
	}
	if needs, _ := revision.Of(m); needs > runtime {
		return nil, fmt.Errorf("%w: it speaks revision %d, and this needs %d", ErrOutdated, runtime, needs)
	}
	known, err := revision.For(m, runtime)
	if err != nil {
		return nil, err
	}
	return codec.Marshal(known)
}

// parseRequest reads a request. Fields that this runtime does not know are refused:
// ErrOutdated if they are later ones, and else ErrFormat. The message is for the
// reader of the reply, whatever the error.
func parseRequest[T request](raw []byte) (T, error) {
	m, err := decode[T](raw)
	if err == nil {
		return m, nil
	}
	if later, open := decodeOpen[T](raw); open == nil && later.reader() > speaks {
		return later, ErrOutdated
	}
	return m, err
}

// sealReply seals a reply without the fields that came after its reader's revision.
func sealReply(sealer *mail.ReplySealer, reply any, to request) ([]byte, error) {
	known, err := revision.For(reply, to.reader())
	if err == nil {
		var raw []byte
		if raw, err = codec.Marshal(known); err == nil {
			return sealer.Seal(nil, raw)
		}
	}
	return nil, fmt.Errorf("functions: encoding a reply: %w", err)
}

// refuseRequest is the answer to a request that parseRequest refused.
func refuseRequest(err error, code Code, format string, args ...any) *CallError {
	if errors.Is(err, ErrOutdated) {
		return refuse(CodeOutdated, "this runtime speaks revision %d of the protocol, and the request is of a later one; ask who runs the function host to update it", speaks)
	}
	return refuse(code, format, args...)
}
