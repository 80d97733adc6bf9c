package wire

import (
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/canonical"
)

// OpenReply opens and decodes a sealed reply. A refusal in it is no error here; see RefusalOf.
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

// The sealed messages, in deterministic CBOR with integer keys. Reader is the
// revision that the reply may have; see revision.go.

// CallMessage is the content of a sealed call.
type CallMessage struct {
	Session    [IDSize]byte `cbor:"1,keyasint"`
	Invocation [IDSize]byte `cbor:"2,keyasint"`
	Args       []byte       `cbor:"3,keyasint"` // JSON array
	Reader     uint64       `cbor:"4,keyasint,omitempty" since:"2,hint"`
	// Promise is the least that Settings.Data must say. Trusted lists the versions whose data the code may have taken over.
	Promise string     `cbor:"5,keyasint,omitempty" since:"3"`
	Trusted []CodeHash `cbor:"6,keyasint,omitempty" since:"3"`
	// Key is the caller's key, if the project lists its callers. TellOwner lets the owner read the call's log and error.
	Key       []byte `cbor:"7,keyasint,omitempty" since:"4"`
	TellOwner bool   `cbor:"8,keyasint,omitempty" since:"4,hint"`
	// Later starts a call without waiting. A second call asks for its result, with the first one's Invocation in Result.
	Later  bool   `cbor:"9,keyasint,omitempty" since:"4"`
	Result []byte `cbor:"10,keyasint,omitempty" since:"4"`
	// Seen are marks of the newest states of the project's data that the caller has seen.
	Seen [][]byte `cbor:"11,keyasint,omitempty" since:"6"`
	// Registered demands that the project's store has a register.
	Registered bool `cbor:"12,keyasint,omitempty" since:"6"`
}

// DeployMessage is the content of a sealed deployment.
type DeployMessage struct {
	Deployment Deployment `cbor:"1,keyasint"`
	Code       []byte     `cbor:"2,keyasint"`
	Reader     uint64     `cbor:"3,keyasint,omitempty" since:"2,hint"`
	// Anew is an orderMessage: the project may begin here without data, although another host has it. With OrderReceive it waits for that data.
	Anew []byte `cbor:"4,keyasint,omitempty" since:"7"`
}

// ReplyMessage answers both. An empty Code is success.
type ReplyMessage struct {
	Code      Code         `cbor:"1,keyasint"`
	Value     []byte       `cbor:"2,keyasint,omitempty"` // JSON
	Message   string       `cbor:"3,keyasint,omitempty"`
	Name      string       `cbor:"4,keyasint,omitempty"`
	Stack     string       `cbor:"5,keyasint,omitempty"`
	Logs      []LogMessage `cbor:"6,keyasint,omitempty"`
	Truncated bool         `cbor:"7,keyasint,omitempty"`
	Sequence  uint64       `cbor:"8,keyasint,omitempty"` // deployments: the one in force
	// With CodeHashMismatch and CodePromise, when nothing has run: the code in force.
	InForce []byte `cbor:"9,keyasint,omitempty" since:"3"`
	// Origins answers a deployment. It lists the versions whose data the code has taken over.
	Origins []CodeHash `cbor:"10,keyasint,omitempty" since:"3"`
	// State is a mark of the project's data that the answer comes from. A call that has not looked at any has none.
	State []byte `cbor:"11,keyasint,omitempty" since:"6"`
	// Fetched is set on a refusal if the call has sent a request with fetch.
	Fetched bool `cbor:"12,keyasint,omitempty" since:"9"`
}

// Size estimates the reply's size in bytes.
func (m *ReplyMessage) Size() int {
	n := 1<<10 + len(m.Value) + len(m.Name) + len(m.Message) + len(m.Stack)
	for _, l := range m.Logs {
		n += len(l.Level) + len(l.Text) + 8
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

var Codec = canonical.NewWithNull(4096)

// Decode parses one whole CBOR message in its one encoding.
func Decode[T any](raw []byte) (T, error) {
	var v, zero T
	if err := Codec.Unmarshal(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}

// DecodeOpen parses a message that may be of a later revision, and drops the fields that T lacks. Use it only for a message that is
// authenticated by its seal, and is never hashed.
func DecodeOpen[T any](raw []byte) (T, error) {
	var v, zero T
	if err := Codec.UnmarshalOpen(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}
