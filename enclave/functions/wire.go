package functions

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/canonical"
)

// The sealed messages, in deterministic CBOR with integer keys. Reader is the
// revision that the reply may have; see revision.go.

type callMessage struct {
	Session    [idSize]byte `cbor:"1,keyasint"`
	Invocation [idSize]byte `cbor:"2,keyasint"`
	Args       []byte       `cbor:"3,keyasint"` // JSON array
	Reader     uint64       `cbor:"4,keyasint,omitempty" since:"2,hint"`
	// With a Promise, the least that Settings.Data must say, Trusted is whose data the
	// code may have taken over.
	Promise string     `cbor:"5,keyasint,omitempty" since:"3"`
	Trusted []CodeHash `cbor:"6,keyasint,omitempty" since:"3"`
	// Key is the caller's, where the project lists its callers. TellOwner lets the owner read what the call logs and how
	// it fails.
	Key       []byte `cbor:"7,keyasint,omitempty" since:"4"`
	TellOwner bool   `cbor:"8,keyasint,omitempty" since:"4,hint"`
	// Later is a call whose result is asked for with another one, which has the Invocation as its Result and nothing else.
	Later  bool   `cbor:"9,keyasint,omitempty" since:"4"`
	Result []byte `cbor:"10,keyasint,omitempty" since:"4"`
	// Seen are marks of the newest states of the project's data that the caller has seen.
	Seen [][]byte `cbor:"11,keyasint,omitempty" since:"6"`
	// Registered demands that the project's store has a register.
	Registered bool `cbor:"12,keyasint,omitempty" since:"6"`
}

type deployMessage struct {
	Deployment Deployment `cbor:"1,keyasint"`
	Code       []byte     `cbor:"2,keyasint"`
	Reader     uint64     `cbor:"3,keyasint,omitempty" since:"2,hint"`
	// Anew is an orderMessage: the project may begin here without data, although another host has it.
	Anew []byte `cbor:"4,keyasint,omitempty" since:"7"`
}

// replyMessage answers both. An empty Code is success.
type replyMessage struct {
	Code      Code         `cbor:"1,keyasint"`
	Value     []byte       `cbor:"2,keyasint,omitempty"` // JSON
	Message   string       `cbor:"3,keyasint,omitempty"`
	Name      string       `cbor:"4,keyasint,omitempty"`
	Stack     string       `cbor:"5,keyasint,omitempty"`
	Logs      []logMessage `cbor:"6,keyasint,omitempty"`
	Truncated bool         `cbor:"7,keyasint,omitempty"`
	Sequence  uint64       `cbor:"8,keyasint,omitempty"` // deployments: the one in force
	// With CodeHashMismatch and CodePromise, when nothing has run: the code in force.
	InForce []byte `cbor:"9,keyasint,omitempty" since:"3"`
	// Deployments: whose data the code in force has taken over.
	Origins []CodeHash `cbor:"10,keyasint,omitempty" since:"3"`
	// State is a mark of the project's data that the answer comes from. A call that has not looked at any has none.
	State []byte `cbor:"11,keyasint,omitempty" since:"6"`
}

// size is about what the reply takes.
func (m *replyMessage) size() int {
	n := 1<<10 + len(m.Value) + len(m.Name) + len(m.Message) + len(m.Stack)
	for _, l := range m.Logs {
		n += len(l.Level) + len(l.Text) + 8
	}
	return n
}

type logMessage struct {
	Level string `cbor:"1,keyasint"`
	Text  string `cbor:"2,keyasint"`
}

func packLogs(lines []engine.LogLine) []logMessage {
	out := make([]logMessage, len(lines))
	for i, l := range lines {
		out[i] = logMessage(l)
	}
	return out
}

func unpackLogs(lines []logMessage) []engine.LogLine {
	out := make([]engine.LogLine, len(lines))
	for i, l := range lines {
		out[i] = engine.LogLine(l)
	}
	return out
}

var codec = canonical.NewWithNull(4096)

// decode parses one whole CBOR message in its one encoding.
func decode[T any](raw []byte) (T, error) {
	var v, zero T
	if err := codec.Unmarshal(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}

// decodeOpen parses a message that may be of a later revision: fields that T does
// not have are left out. Nobody hashes or stores such a message, and its seal says
// whose it is.
func decodeOpen[T any](raw []byte) (T, error) {
	var v, zero T
	if err := codec.UnmarshalOpen(raw, &v); err != nil {
		return zero, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return v, nil
}

// parseDocument parses a JSON object that has the given members, each once, with
// string values: all that this protocol has in the clear. The standard decoder
// would take duplicates and names in another case. Members beside them are refused,
// unless the document is open to those of a later revision.
func parseDocument(raw []byte, members map[string]*string, open bool) error {
	if len(raw) > maxDocument {
		return fmt.Errorf("%w: the document has %d bytes of %d", ErrTooLarge, len(raw), maxDocument)
	}
	if parsePlain(raw, members) {
		return nil
	}
	return parseAny(raw, members, open)
}

// parseAny is parseDocument for every form that JSON has.
func parseAny(raw []byte, members map[string]*string, open bool) error {
	d := json.NewDecoder(bytes.NewReader(raw))
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return fmt.Errorf("%w: a JSON object is expected", ErrFormat)
	}
	seen := make(map[string]bool, len(members))
	for d.More() {
		name, err := d.Token()
		if err != nil {
			return fmt.Errorf("%w: %w", ErrFormat, err)
		}
		key, _ := name.(string)
		if members[key] == nil && !open || seen[key] {
			return fmt.Errorf("%w: unknown or repeated member %.40q", ErrFormat, key)
		}
		seen[key] = true
		if members[key] == nil {
			if err := d.Decode(new(json.RawMessage)); err != nil {
				return fmt.Errorf("%w: %w", ErrFormat, err)
			}
			continue
		}
		value, err := d.Token()
		text, ok := value.(string)
		if err != nil || !ok {
			return fmt.Errorf("%w: member %q is not a string", ErrFormat, key)
		}
		*members[key] = text
	}
	if _, err := d.Token(); err != nil {
		return fmt.Errorf("%w: %w", ErrFormat, err)
	}
	if len(bytes.TrimSpace(raw[d.InputOffset():])) != 0 {
		return fmt.Errorf("%w: trailing bytes", ErrFormat)
	}
	for name := range members {
		if !seen[name] {
			return fmt.Errorf("%w: member %q is missing", ErrFormat, name)
		}
	}
	return nil
}

// parsePlain is parseDocument for what programs write: exactly these members, in any order, without spaces and with plain
// ASCII in their values. It reports whether it was that, and sets nothing else.
func parsePlain(raw []byte, members map[string]*string) bool {
	type member struct {
		to    *string
		value []byte
	}
	rest, ok := bytes.CutPrefix(bytes.TrimSuffix(raw, []byte("\n")), []byte("{"))
	found := make([]member, 0, 4)
	for i := 0; ok && i < len(members); i++ {
		var name, value []byte
		if name, rest, ok = plainText(rest); ok {
			rest, ok = bytes.CutPrefix(rest, []byte(":"))
		}
		if ok {
			value, rest, ok = plainText(rest)
		}
		to := members[string(name)]
		if !ok || to == nil || slices.ContainsFunc(found, func(m member) bool { return m.to == to }) {
			return false
		}
		found = append(found, member{to, value})
		end := byte(',')
		if i == len(members)-1 {
			end = '}'
		}
		rest, ok = bytes.CutPrefix(rest, []byte{end})
	}
	if !ok || len(rest) > 0 {
		return false
	}
	for _, m := range found {
		*m.to = string(m.value)
	}
	return true
}

// plainText reads a JSON string that stands for itself.
func plainText(raw []byte) (text, rest []byte, ok bool) {
	if len(raw) == 0 || raw[0] != '"' {
		return nil, nil, false
	}
	for i, c := range raw[1:] {
		switch {
		case c == '"':
			return raw[1 : 1+i], raw[2+i:], true
		case c < ' ' || c > '~' || c == '\\':
			return nil, nil, false
		}
	}
	return nil, nil, false
}

var base64Strict = base64.StdEncoding.Strict()

func parseBase64(name, text string) ([]byte, error) {
	raw, err := base64Strict.DecodeString(text)
	if err != nil {
		return nil, fmt.Errorf("%w: %s is not Base64", ErrFormat, name)
	}
	return raw, nil
}

// callDocument is the body of a call.
type callDocument struct {
	CodeHash string `json:"code_hash"`
	Request  []byte `json:"request"` // the sealed callMessage, in Base64
}

// deployDocument is the body of a deployment.
type deployDocument struct {
	Request []byte `json:"request"` // the sealed deployMessage, in Base64
}

// replyDocument is the body of every sealed answer.
type replyDocument struct {
	Reply []byte `json:"reply"` // the sealed replyMessage, in Base64
}

// runtimeDocument says what a runtime calls itself. The host can forge it: a
// client takes the key and the constraint from the key service, and from here
// only the session, which is not secret and which a forgery makes useless.
type runtimeDocument struct {
	Constraint string `json:"constraint"`
	PublicKey  string `json:"public_key"` // Base64, 32 bytes
	Session    string `json:"session"`    // Base64, 16 bytes
}
