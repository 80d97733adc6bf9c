package attest

import (
	"encoding/hex"
	"encoding/json"
	"strconv"
	"time"
)

// jsonWriter builds a JSON object. Its output is the same as that of encoding/json for the same members. Methods that
// begin with "write" add a member to the current object, and those that begin with "append" add a bare value.
type jsonWriter struct {
	buf []byte
	err error // the first error that occurred
}

// marshalObject returns a JSON object with the members that writeMembers adds.
func marshalObject(writeMembers func(*jsonWriter)) ([]byte, error) {
	const initialCapacity = 3 << 10
	w := &jsonWriter{buf: make([]byte, 0, initialCapacity)}
	w.buf = append(w.buf, '{')
	writeMembers(w)
	if w.err != nil {
		return nil, w.err
	}
	return append(w.buf, '}'), nil
}

// writeKey begins a member. The name must not need escaping.
func (w *jsonWriter) writeKey(name string) {
	if w.buf[len(w.buf)-1] != '{' { // every member but the first follows a comma
		w.buf = append(w.buf, ',')
	}
	w.buf = append(w.buf, '"')
	w.buf = append(w.buf, name...)
	w.buf = append(w.buf, `":`...)
}

func (w *jsonWriter) writeObject(name string, writeMembers func(*jsonWriter)) {
	w.writeKey(name)
	w.buf = append(w.buf, '{')
	writeMembers(w)
	w.buf = append(w.buf, '}')
}

// writeArray writes an array of n elements, and calls appendElement for each index.
func (w *jsonWriter) writeArray(name string, n int, appendElement func(i int)) {
	w.writeKey(name)
	w.buf = append(w.buf, '[')
	for i := range n {
		if i > 0 {
			w.buf = append(w.buf, ',')
		}
		appendElement(i)
	}
	w.buf = append(w.buf, ']')
}

// writeMarshaler writes a member whose value encodes itself.
func (w *jsonWriter) writeMarshaler(name string, v json.Marshaler) {
	w.writeKey(name)
	w.appendRaw(v.MarshalJSON())
}

// appendRaw appends the output of an encoder, and records the encoder's error if it is the first one.
func (w *jsonWriter) appendRaw(raw []byte, err error) {
	w.buf = append(w.buf, raw...)
	if w.err == nil {
		w.err = err
	}
}

func (w *jsonWriter) writeHex(name string, value []byte) {
	w.writeKey(name)
	w.appendHex(value)
}

// writeOptionalHex omits the member if value is nil.
func (w *jsonWriter) writeOptionalHex(name string, value []byte) {
	if value != nil {
		w.writeHex(name, value)
	}
}

func (w *jsonWriter) appendHex(value []byte) {
	w.buf = append(w.buf, '"')
	w.buf = hex.AppendEncode(w.buf, value)
	w.buf = append(w.buf, '"')
}

func (w *jsonWriter) writeString(name, value string) {
	w.writeKey(name)
	w.appendString(value)
}

// appendString appends a JSON string. It leaves strings that may need escaping to encoding/json.
func (w *jsonWriter) appendString(value string) {
	for i := range len(value) {
		if mayNeedEscaping(value[i]) {
			w.appendRaw(json.Marshal(value))
			return
		}
	}
	w.buf = append(w.buf, '"')
	w.buf = append(w.buf, value...)
	w.buf = append(w.buf, '"')
}

// mayNeedEscaping reports whether c is outside printable ASCII, or is a character that encoding/json escapes.
func mayNeedEscaping(c byte) bool {
	switch c {
	case '"', '\\', '<', '>', '&':
		return true
	}
	return c < ' ' || c > '~'
}

// writeStrings writes an array of strings. A nil slice becomes an empty array.
func (w *jsonWriter) writeStrings(name string, values []string) {
	w.writeArray(name, len(values), func(i int) { w.appendString(values[i]) })
}

func (w *jsonWriter) writeInt(name string, value int64) {
	w.writeKey(name)
	w.buf = strconv.AppendInt(w.buf, value, 10)
}

func (w *jsonWriter) writeBool(name string, value bool) {
	w.writeKey(name)
	w.buf = strconv.AppendBool(w.buf, value)
}

func (w *jsonWriter) writeTime(name string, value time.Time) {
	w.writeKey(name)
	withTime, err := value.AppendText(append(w.buf, '"')) // the whole buffer, the opening quote and the time
	if err != nil {
		w.appendRaw(nil, err) // only records the error
		return
	}
	w.buf = append(withTime, '"')
}

// writeOptionalTime omits the member if value is the zero time.
func (w *jsonWriter) writeOptionalTime(name string, value time.Time) {
	if !value.IsZero() {
		w.writeTime(name, value)
	}
}

// hexBytes is a byte string that JSON shows as lower-case hex.
type hexBytes []byte

// MarshalText encodes b as lower-case hex.
func (b hexBytes) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, b), nil }
