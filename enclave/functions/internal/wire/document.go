package wire

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// CodeUnknown is the code of an error response whose body is not a problem document.
const CodeUnknown Code = "unknown"

const (
	maxProblemSize = 64 << 10 // bytes of a problem document
	maxProblemText = 1 << 10  // bytes that are kept of its code and of its detail
)

// ParseProblem returns the *Problem in the body of an error response. Any other body gives a *Problem with CodeUnknown.
func ParseProblem(status int, raw []byte) error {
	p := &Problem{}
	if len(raw) > maxProblemSize || json.Unmarshal(raw, p) != nil || p.Code == "" {
		p = &Problem{Code: CodeUnknown, Detail: "the response did not come from a function host"}
	}
	p.Status = status
	p.Code = Code(sanitizeText(string(p.Code)))
	p.Detail = sanitizeText(p.Detail)
	return p
}

// sanitizeText truncates text and replaces its unprintable characters, so that a malicious host cannot write control
// sequences to a terminal.
func sanitizeText(text string) string {
	text = text[:min(len(text), maxProblemText)]
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, text)
}

// ParseDocument parses a JSON object that contains each of the given members exactly once, with a string value. All bodies
// of this protocol have that form. It is stricter than the standard decoder, which accepts duplicates and names in a
// different case. Other members are refused, unless allowUnknown is set.
func ParseDocument(raw []byte, members map[string]*string, allowUnknown bool) error {
	if len(raw) > MaxDocument {
		return fmt.Errorf("%w: the document has %d bytes, and the limit is %d", ErrTooLarge, len(raw), MaxDocument)
	}
	if parsePlain(raw, members) {
		return nil
	}
	return parseAny(raw, members, allowUnknown)
}

// parseAny is the slow path of ParseDocument, which handles every form that JSON allows.
func parseAny(raw []byte, members map[string]*string, allowUnknown bool) error {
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
		if (members[key] == nil && !allowUnknown) || seen[key] {
			return fmt.Errorf("%w: unknown or repeated member %.40q", ErrFormat, key)
		}
		seen[key] = true
		if members[key] == nil {
			// Skip the value of an unknown member.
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

	// Consume the closing brace.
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

// parsePlain is the fast path of ParseDocument. It handles the usual form: exactly these members in any order, no spaces,
// and plain ASCII values. For any other form it returns false and sets nothing.
func parsePlain(raw []byte, members map[string]*string) bool {
	type member struct {
		to    *string
		value []byte
	}
	rest, ok := bytes.CutPrefix(bytes.TrimSuffix(raw, []byte("\n")), []byte("{"))
	if !ok {
		return false
	}

	found := make([]member, 0, 4)
	for i := range len(members) {
		var name, value []byte
		name, value, rest, ok = cutPlainMember(rest)
		if !ok {
			return false
		}
		to := members[string(name)]
		if to == nil || slices.ContainsFunc(found, func(m member) bool { return m.to == to }) {
			return false // unknown or repeated
		}
		found = append(found, member{to, value})

		end := byte(',')
		if i == len(members)-1 {
			end = '}'
		}
		rest, ok = bytes.CutPrefix(rest, []byte{end})
		if !ok {
			return false
		}
	}
	if len(rest) > 0 {
		return false
	}

	for _, m := range found {
		*m.to = string(m.value)
	}
	return true
}

// cutPlainMember cuts "name":"value" from the start of raw.
func cutPlainMember(raw []byte) (name, value, rest []byte, ok bool) {
	name, rest, ok = cutPlainString(raw)
	if !ok {
		return nil, nil, nil, false
	}
	rest, ok = bytes.CutPrefix(rest, []byte(":"))
	if !ok {
		return nil, nil, nil, false
	}
	value, rest, ok = cutPlainString(rest)
	return name, value, rest, ok
}

// cutPlainString cuts a JSON string from the start of raw. The string must be printable ASCII without escapes.
func cutPlainString(raw []byte) (text, rest []byte, ok bool) {
	if len(raw) == 0 || raw[0] != '"' {
		return nil, nil, false
	}
	for i, c := range raw[1:] {
		switch {
		case c == '"':
			closingQuote := 1 + i // the index in raw; i counts from after the opening quote
			return raw[1:closingQuote], raw[closingQuote+1:], true
		case c < ' ' || c > '~' || c == '\\':
			return nil, nil, false
		}
	}
	return nil, nil, false
}

// Base64Strict is the standard Base64 encoding, which also requires the padding bits to be zero.
var Base64Strict = base64.StdEncoding.Strict()

// ParseBase64 decodes a member of a document. The member's name appears in the error.
func ParseBase64(name, text string) ([]byte, error) {
	raw, err := Base64Strict.DecodeString(text)
	if err != nil {
		return nil, fmt.Errorf("%w: %s is not Base64", ErrFormat, name)
	}
	return raw, nil
}

// CallDocument is the body of a call.
type CallDocument struct {
	CodeHash string `json:"code_hash"`
	Request  []byte `json:"request"` // the encrypted CallMessage, in Base64
}

// DeployDocument is the body of a deployment.
type DeployDocument struct {
	Request []byte `json:"request"` // the encrypted DeployMessage, in Base64
}

// ReplyDocument is the body of every encrypted reply.
type ReplyDocument struct {
	Reply []byte `json:"reply"` // the encrypted ReplyMessage, in Base64
}

// RuntimeDocument describes a runtime. The untrusted host can forge it, so a client gets the key and the constraint from
// the key service, and uses only the session from this document. A forged session only makes the runtime refuse the request.
type RuntimeDocument struct {
	Constraint string `json:"constraint"`
	PublicKey  string `json:"public_key"` // Base64, 32 bytes
	Session    string `json:"session"`    // Base64, 16 bytes
}
