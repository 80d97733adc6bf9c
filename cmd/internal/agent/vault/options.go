package vault

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/claviger/claviger/internal/httpserver"
)

const (
	maxBody  = 4 << 20
	maxBatch = 10_000
	// maxBodyWithResults is the limit for requests that contain ciphertexts or signatures. It lets a client send back all
	// results of a request of maxBody bytes. A result is about 130 bytes larger than its input, and some clients escape "/"
	// and "+".
	maxBodyWithResults = 6 << 20
	// maxSharedBytes limits the total size of the options that are copied into the items of a batch. Each copied option counts
	// as its size plus memberOverhead.
	maxSharedBytes = 4 * maxBody
	memberOverhead = 32
)

// options holds the members of a request's JSON body. Methods such as takeText remove the member that they read, so that the
// method finish can refuse the members that nothing has read. A method that finds an invalid value records an error, which finish
// returns.
type options struct {
	members map[string]json.RawMessage
	err     error // the first error, unless failRequest has replaced it
}

func readOptions(w http.ResponseWriter, r *http.Request, limit int64) (*options, error) {
	if r.URL.RawQuery != "" {
		return nil, badRequest("transit takes its options in the body, and none in the query")
	}
	// The body counts against the server's memory budget, which limits how many large bodies are read at the same time.
	budget := httpserver.GuestOf(r.Context())
	taken := 0
	defer func() { budget.Give(taken) }()
	raw, err := httpserver.ReadBody(w, r, limit, func(more int64) bool {
		ok := budget.Take(int(more))
		if ok {
			taken += int(more)
		}
		return ok
	})
	if errors.Is(err, httpserver.ErrTooLarge) {
		return nil, httpErrorf(http.StatusRequestEntityTooLarge, "%v: encrypt large data with a key of transit/datakey", err)
	}
	if errors.Is(err, httpserver.ErrNoRoom) { // the request is valid, and clients retry after a 503
		return nil, httpErrorf(http.StatusServiceUnavailable, "%v", err)
	}
	if err != nil {
		return nil, badRequest("%v", err)
	}
	o := new(options)
	if len(raw) > 0 && json.Unmarshal(raw, &o.members) != nil {
		return nil, badRequest("failed to parse JSON input: the body is not a JSON object")
	}
	return o, nil
}

// fail records an error, unless there already is one.
func (o *options) fail(format string, args ...any) {
	if o.err == nil {
		o.err = badRequest(format, args...)
	}
}

// failRequest records an error that is not the fault of a single item, and so fails a whole batch. It replaces any earlier error.
func (o *options) failRequest(format string, args ...any) {
	o.err = &httpError{status: http.StatusBadRequest, text: fmt.Sprintf(format, args...), failsBatch: true}
}

// ignore removes members that have no effect in the agent.
func (o *options) ignore(names ...string) {
	for _, name := range names {
		delete(o.members, name)
	}
}

func (o *options) has(name string) bool {
	raw, ok := o.members[name]
	return ok && string(raw) != "null"
}

// takeText returns a string, a number or a boolean as text, because the vault CLI sends all of them as strings.
func (o *options) takeText(name string) (text string) {
	raw := o.members[name]
	delete(o.members, name)
	switch {
	case len(raw) == 0 || string(raw) == "null": // absent: the text stays empty
	case raw[0] == '"' && !slices.Contains(raw, '\\'): // a string without escapes needs only its quotes removed
		text = string(raw[1 : len(raw)-1])
	case raw[0] == '"':
		_ = json.Unmarshal(raw, &text) // readOptions has validated the JSON
	case raw[0] == '{' || raw[0] == '[':
		o.fail("%s must be a single value", name)
	default:
		text = string(raw)
	}
	return text
}

func (o *options) takeBytes(name string) []byte {
	raw, err := base64.StdEncoding.DecodeString(o.takeText(name))
	if err != nil {
		o.fail("%s is not base64 with padding", name)
	}
	return raw
}

// takeRequiredBytes is like takeBytes, for a member that may be empty, but not absent. It accepts null, because Go clients encode
// an empty slice that way.
func (o *options) takeRequiredBytes(name string) []byte {
	if o.members[name] == nil {
		o.fail("missing %s", name)
	}
	return o.takeBytes(name)
}

func (o *options) takeNumber(name string) uint64 {
	text := o.takeText(name)
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil && text != "" {
		o.fail("%s must be a non-negative integer", name)
	}
	return n
}

func (o *options) takeBool(name string) bool {
	text := o.takeText(name)
	yes, err := strconv.ParseBool(text)
	if err != nil && text != "" {
		o.fail("%s is neither true nor false", name)
	}
	return yes
}

// takeBatch returns the items of batch_input, or nil if there is none. Each item inherits the request's remaining options, unless
// it sets them itself.
func (o *options) takeBatch() (items []*options) {
	if !o.has("batch_input") {
		return nil
	}
	var list []map[string]json.RawMessage
	if json.Unmarshal(o.members["batch_input"], &list) != nil || len(list) == 0 || len(list) > maxBatch {
		o.fail("batch_input must be a list of 1 to %d objects", maxBatch)
		return nil
	}
	// The client hvac requires these arguments even for a batch, where they belong to no item.
	o.ignore("batch_input", "plaintext", "ciphertext", "input", "signature")
	bytesPerItem := 0
	for name, raw := range o.members {
		bytesPerItem += len(name) + len(raw) + memberOverhead
		if bytesPerItem*len(list) > maxSharedBytes {
			o.fail("the options outside batch_input are too large for this many items")
			return nil
		}
	}
	for _, members := range list {
		if members == nil {
			members = map[string]json.RawMessage{}
		}
		for name, raw := range o.members {
			if members[name] == nil {
				members[name] = raw
			}
		}
		items = append(items, &options{members: members})
	}
	return items
}

// unsetValues are the values that clients send for an option that they do not use.
var unsetValues = []string{`null`, `""`, `false`, `"false"`, `0`, `"0"`, `"0s"`, `[]`, `{}`}

// finish returns the recorded error, or refuses an option that nothing has read. Vault itself ignores unknown options, so
// there a misspelled "context" silently binds the ciphertext to nothing.
func (o *options) finish() error {
	o.ignore("name", "mount_point", "requestOptions")      // node-vault sends all its arguments
	o.ignore("reference", "partial_failure_response_code") // VaultSharp sends the same members in a request and in each item
	for name, raw := range o.members {
		if o.err == nil && !slices.Contains(unsetValues, string(raw)) {
			o.failRequest("the Claviger agent does not support the option %.64q here", name)
		}
	}
	return o.err
}
