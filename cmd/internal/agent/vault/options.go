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
	// maxBodyWithProducts lets all ciphertext and signatures come back. Each item has grown by some 130 bytes, and clients escape "/" and "+".
	maxBodyWithProducts = 6 << 20
)

// options are the members of a request's body. Each getter takes its member away, so done can refuse those that nobody has read.
type options struct {
	members map[string]json.RawMessage
	err     error // the first
}

func readOptions(w http.ResponseWriter, r *http.Request, limit int64) (*options, error) {
	if r.URL.RawQuery != "" {
		return nil, badRequest("transit takes its options in the body, and none in the query")
	}
	room, taken := httpserver.GuestOf(r.Context()), 0 // the server's room bounds the large bodies that arrive at one time
	defer func() { room.Give(taken) }()
	raw, err := httpserver.ReadBody(w, r, limit, func(more int64) bool {
		ok := room.Take(int(more))
		if ok {
			taken += int(more)
		}
		return ok
	})
	if errors.Is(err, httpserver.ErrTooLarge) {
		return nil, refuse(http.StatusRequestEntityTooLarge, "%v: encrypt large data with a key of transit/datakey", err)
	}
	if errors.Is(err, httpserver.ErrNoRoom) { // the request is good, and clients repeat it after 503
		return nil, refuse(http.StatusServiceUnavailable, "%v", err)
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

func (o *options) fail(format string, args ...any) {
	if o.err == nil {
		o.err = badRequest(format, args...)
	}
}

// failWhole is fail for a fault that no item of a batch is to blame for.
func (o *options) failWhole(format string, args ...any) {
	o.err = &refusal{http.StatusBadRequest, fmt.Sprintf(format, args...), true}
}

// ignore takes members away that change nothing here.
func (o *options) ignore(names ...string) {
	for _, name := range names {
		delete(o.members, name)
	}
}

func (o *options) has(name string) bool {
	raw, ok := o.members[name]
	return ok && string(raw) != "null"
}

// text returns a string, a number or a boolean as text. The vault command sends them all as strings.
func (o *options) text(name string) (text string) {
	raw := o.members[name]
	delete(o.members, name)
	switch {
	case len(raw) == 0 || string(raw) == "null":
	case raw[0] == '"' && !slices.Contains(raw, '\\'):
		text = string(raw[1 : len(raw)-1])
	case raw[0] == '"':
		_ = json.Unmarshal(raw, &text) // readOptions has checked it
	case raw[0] == '{' || raw[0] == '[':
		o.fail("%s must be a single value", name)
	default:
		text = string(raw)
	}
	return text
}

func (o *options) bytes(name string) []byte {
	raw, err := base64.StdEncoding.DecodeString(o.text(name))
	if err != nil {
		o.fail("%s is not base64 with padding", name)
	}
	return raw
}

// required is bytes for a member that may be empty, but not absent. Go's clients write an empty slice as null.
func (o *options) required(name string) []byte {
	if o.members[name] == nil {
		o.fail("missing %s", name)
	}
	return o.bytes(name)
}

func (o *options) number(name string) uint64 {
	text := o.text(name)
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil && text != "" {
		o.fail("%s must be a non-negative integer", name)
	}
	return n
}

func (o *options) flag(name string) bool {
	text := o.text(name)
	yes, err := strconv.ParseBool(text)
	if err != nil && text != "" {
		o.fail("%s is neither true nor false", name)
	}
	return yes
}

// batch returns the items of batch_input, or nil. Each also has the remaining options of the request, unless it has its own.
func (o *options) batch() (items []*options) {
	if !o.has("batch_input") {
		return nil
	}
	var list []map[string]json.RawMessage
	if json.Unmarshal(o.members["batch_input"], &list) != nil || len(list) == 0 || len(list) > maxBatch {
		o.fail("batch_input must be a list of 1 to %d objects", maxBatch)
		return nil
	}
	o.ignore("batch_input", "plaintext", "ciphertext", "input", "signature") // hvac must send these, and they belong to no item
	shared := 0
	for name, raw := range o.members {
		if shared += len(name) + len(raw) + 32; shared*len(list) > 4*maxBody {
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

// unset are the values by which clients say that they do not use an option.
var unset = []string{`null`, `""`, `false`, `"false"`, `0`, `"0"`, `"0s"`, `[]`, `{}`}

// done returns the first fault, or refuses an option that was not read. Vault ignores those, so a misspelt context binds nothing there.
func (o *options) done() error {
	o.ignore("name", "mount_point", "requestOptions")      // node-vault sends all its arguments
	o.ignore("reference", "partial_failure_response_code") // VaultSharp has the same members in a request and in an item
	for name, raw := range o.members {
		if o.err == nil && !slices.Contains(unset, string(raw)) {
			o.failWhole("the Claviger agent does not support the option %.64q here", name)
		}
	}
	return o.err
}
