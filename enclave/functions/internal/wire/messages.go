package wire

import (
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/canonical"
)

// OpenReply decrypts and decodes a reply. It returns no error for a reply that holds a refusal; see RefusalOf.
func OpenReply(opener *mail.ReplyOpener, sealed []byte) (*ReplyMessage, error) {
	raw, err := opener.Open(nil, sealed)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReply, err)
	}
	m, err := DecodeOpen[ReplyMessage](raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrReply, err)
	}
	return &m, nil
}

// LogLine is one line that a function has logged.
type LogLine = engineapi.LogLine

// The messages below are encoded in deterministic CBOR with integer keys, and then encrypted. In a request, Reader is the
// highest protocol revision that the sender can read in the reply; see revision.go.

// CallMessage is the plaintext of an encrypted call.
type CallMessage struct {
	Session    [IDSize]byte `cbor:"1,keyasint"`
	Invocation [IDSize]byte `cbor:"2,keyasint"`
	Args       []byte       `cbor:"3,keyasint"` // JSON array
	Reader     uint64       `cbor:"4,keyasint,omitempty" since:"2,hint"`
	// Promise is the weakest Settings.Data that the caller accepts. Trusted lists the code versions whose data the deployed
	// code may have inherited.
	Promise string     `cbor:"5,keyasint,omitempty" since:"3"`
	Trusted []CodeHash `cbor:"6,keyasint,omitempty" since:"3"`
	// Key is the caller's key, if the project lists its callers. TellOwner lets the owner read the call's log and error.
	Key       []byte `cbor:"7,keyasint,omitempty" since:"4"`
	TellOwner bool   `cbor:"8,keyasint,omitempty" since:"4,hint"`
	// Later makes the call asynchronous. To fetch its result, the caller sends a second call, whose field Result holds the
	// first call's Invocation.
	Later  bool   `cbor:"9,keyasint,omitempty" since:"4"`
	Result []byte `cbor:"10,keyasint,omitempty" since:"4"`
	// Seen holds the state tokens (see State in ReplyMessage) of the newest states that the caller has seen.
	Seen [][]byte `cbor:"11,keyasint,omitempty" since:"6"`
	// Registered requires the project's store to have a rollback register. With the Promise DataNone, it also makes the
	// runtime read that register, as it always does for a project with data.
	Registered bool `cbor:"12,keyasint,omitempty" since:"6"`
}

// DeployMessage is the plaintext of an encrypted deployment.
type DeployMessage struct {
	Deployment Deployment `cbor:"1,keyasint"`
	Code       []byte     `cbor:"2,keyasint"`
	Reader     uint64     `cbor:"3,keyasint,omitempty" since:"2,hint"`
	// Anew is an optional encoded OrderMessage. OrderAnew lets the project start here without data, although another host has
	// its data. With OrderReceive, the project waits for that data to arrive.
	Anew []byte `cbor:"4,keyasint,omitempty" since:"7"`
}

// ReplyMessage is the plaintext of the reply to any request. An empty Code means success.
type ReplyMessage struct {
	Code      Code         `cbor:"1,keyasint"`
	Value     []byte       `cbor:"2,keyasint,omitempty"` // JSON
	Message   string       `cbor:"3,keyasint,omitempty"`
	Name      string       `cbor:"4,keyasint,omitempty"`
	Stack     string       `cbor:"5,keyasint,omitempty"`
	Logs      []LogMessage `cbor:"6,keyasint,omitempty"`
	Truncated bool         `cbor:"7,keyasint,omitempty"`
	Sequence  uint64       `cbor:"8,keyasint,omitempty"` // for a deployment, the current sequence number
	// InForce is the hash of the deployed code. It is set with CodeHashMismatch and CodePromise, when nothing has run.
	InForce []byte `cbor:"9,keyasint,omitempty" since:"3"`
	// Origins is set in the reply to a deployment. It lists the code versions whose data the new code has inherited.
	Origins []CodeHash `cbor:"10,keyasint,omitempty" since:"3"`
	// State is an opaque token ("mark") for the state of the project's data that the reply is based on. Callers send it back to
	// detect a rollback. It is empty if the call has not accessed any data.
	State []byte `cbor:"11,keyasint,omitempty" since:"6"`
	// Fetched is set on a refusal if the call has sent a request with fetch.
	Fetched bool `cbor:"12,keyasint,omitempty" since:"9"`
}

// Size estimates the reply's size in bytes.
func (m *ReplyMessage) Size() int {
	const replyOverhead, lineOverhead = 1 << 10, 8 // allowances for the other fields, and for the encoding
	n := replyOverhead + len(m.Value) + len(m.Name) + len(m.Message) + len(m.Stack)
	for _, l := range m.Logs {
		n += len(l.Level) + len(l.Text) + lineOverhead
	}
	return n
}

// LogMessage is a LogLine in a reply.
type LogMessage struct {
	Level string `cbor:"1,keyasint"`
	Text  string `cbor:"2,keyasint"`
}

func packLogs(lines []LogLine) []LogMessage {
	out := make([]LogMessage, len(lines))
	for i, l := range lines {
		out[i] = LogMessage(l)
	}
	return out
}

// UnpackLogs returns the log lines of a reply.
func UnpackLogs(lines []LogMessage) []LogLine {
	out := make([]LogLine, len(lines))
	for i, l := range lines {
		out[i] = LogLine(l)
	}
	return out
}

// Codec is the canonical CBOR encoding of all messages.
var Codec = canonical.NewWithNull(4096)

// Decode parses exactly one CBOR message, which must be in the canonical encoding.
func Decode[T any](raw []byte) (T, error) {
	var v, zero T
	if err := Codec.Unmarshal(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}

// DecodeOpen parses a message that may be of a later revision, and drops the fields that T does not have. Use it only for
// a message that its encryption authenticates, and that is never hashed.
func DecodeOpen[T any](raw []byte) (T, error) {
	var v, zero T
	if err := Codec.UnmarshalOpen(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}
