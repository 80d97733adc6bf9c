package tcb

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strconv"
	"sync"
	"time"
	"unicode/utf8"
)

// Bounds on a document's structure. Real documents have a depth of 6 and about 700 values.
const (
	maxDepth  = 16
	maxValues = 1 << 14
)

// The kinds of a jsonValue. The kind of an object, an array or a string is the character with which it begins.
const (
	kindObject  = '{'
	kindArray   = '['
	kindString  = '"'
	kindNumber  = '0'
	kindLiteral = 'w' // true, false or null
)

// jsonValue is one decoded JSON value. Its byte slices share memory with the input.
type jsonValue struct {
	kind    byte
	key     []byte      // the value's key in the enclosing object, if any
	text    []byte      // for a string, its content without quotes and escapes; otherwise the text as written
	members []jsonValue // of an object or an array, in order
}

// decoder reads one JSON text (RFC 8259) strictly. It refuses repeated keys and invalid UTF-8, and bounds the depth and
// the number of values.
//
// It exists because encoding/json ignores the case of keys and lets the last of repeated keys win. That would allow two
// readings of one signed document.
type decoder struct {
	data  []byte
	pos   int
	count int // number of values read so far

	stack []jsonValue // the unfinished objects and arrays, each followed by the members that it has so far
	slab  []jsonValue // backing storage for the members of finished objects and arrays
}

// decoders is a pool, because a document's tree of values is many times larger than the result that is kept.
var decoders = sync.Pool{New: func() any {
	return &decoder{stack: make([]jsonValue, 0, 128), slab: make([]jsonValue, 0, 1024)}
}}

// release returns the decoder to the pool, which invalidates every value that it has returned. A decoder that has grown
// large is left to the garbage collector instead.
func (d *decoder) release() {
	if cap(d.slab) > 4096 || cap(d.stack) > 1024 {
		return
	}
	clear(d.stack[:cap(d.stack)])
	clear(d.slab) // the part beyond its length is already zero
	*d = decoder{stack: d.stack[:0], slab: d.slab[:0]}
	decoders.Put(d)
}

// closeContainer finishes the object or array at d.stack[firstMember-1]. It moves that container's members,
// d.stack[firstMember:], from the stack to the slab.
func (d *decoder) closeContainer(firstMember int) {
	n := len(d.stack) - firstMember
	if len(d.slab)+n > cap(d.slab) {
		d.slab = make([]jsonValue, 0, max(n, 2*cap(d.slab))) // earlier values keep referring to the old slab
	}
	start := len(d.slab)
	d.slab = append(d.slab, d.stack[firstMember:]...)
	d.stack = d.stack[:firstMember]
	d.stack[firstMember-1].members = d.slab[start : start+n : start+n]
}

// decode reads all of data as one value. The value is valid until d is released or decodes again.
func (d *decoder) decode(data []byte) (jsonValue, error) {
	clear(d.slab)
	d.data = data
	d.pos = 0
	d.count = 0
	d.stack = d.stack[:0]
	d.slab = d.slab[:0]

	if !utf8.Valid(data) {
		return jsonValue{}, fmt.Errorf("%w: not UTF-8", ErrFormat)
	}
	if err := d.parseValue(nil, 0); err != nil {
		return jsonValue{}, err
	}
	d.skipSpace()
	if d.pos != len(data) {
		return jsonValue{}, d.syntaxError("text after the document")
	}
	return d.stack[0], nil // the top-level value is the only one left on the stack
}

func (d *decoder) syntaxError(what string) error {
	return fmt.Errorf("%w: %s at byte %d", ErrFormat, what, d.pos)
}

func (d *decoder) skipSpace() {
	for d.pos < len(d.data) {
		switch d.data[d.pos] {
		case ' ', '\t', '\r', '\n':
			d.pos++
		default:
			return
		}
	}
}

// accept skips white space. If the next byte is c, it consumes that byte and reports true.
func (d *decoder) accept(c byte) bool {
	d.skipSpace()
	if d.pos < len(d.data) && d.data[d.pos] == c {
		d.pos++
		return true
	}
	return false
}

// parseValue reads one value, and pushes it onto the stack with the given key.
func (d *decoder) parseValue(key []byte, depth int) (err error) {
	d.count++
	if d.count > maxValues || depth > maxDepth {
		return d.syntaxError("too many or too deeply nested values")
	}
	d.skipSpace()
	start := d.pos
	if start == len(d.data) {
		return d.syntaxError("unexpected end")
	}

	slot := len(d.stack)
	d.stack = append(d.stack, jsonValue{key: key, kind: d.data[start]})
	firstMember := slot + 1 // the members of an object or array follow it on the stack
	switch c := d.data[start]; {
	case c == '{':
		err = d.parseObject(firstMember, depth)
	case c == '[':
		err = d.parseArray(firstMember, depth)
	case c == '"':
		d.stack[slot].text, err = d.parseString()
		return err
	case c == '-' || (c >= '0' && c <= '9'):
		d.stack[slot].kind = kindNumber
		err = d.parseNumber()
	default:
		d.stack[slot].kind = kindLiteral
		err = d.parseLiteral()
	}
	d.stack[slot].text = d.data[start:d.pos]
	return err
}

// parseObject reads an object whose opening brace is next. Its members are collected in d.stack[firstMember:].
func (d *decoder) parseObject(firstMember, depth int) error {
	d.pos++
	if d.accept('}') {
		return nil
	}
	for {
		d.skipSpace()
		if d.pos == len(d.data) || d.data[d.pos] != '"' {
			return d.syntaxError("a key is missing")
		}
		key, err := d.parseString()
		if err != nil {
			return err
		}
		for i := firstMember; i < len(d.stack); i++ {
			if bytes.Equal(d.stack[i].key, key) {
				return d.syntaxError("repeated key " + strconv.Quote(string(key)))
			}
		}
		if len(d.stack)-firstMember == maxKeys {
			return d.syntaxError("too many keys")
		}
		if !d.accept(':') {
			return d.syntaxError("a colon is missing")
		}
		if err := d.parseValue(key, depth+1); err != nil {
			return err
		}
		if d.accept('}') {
			d.closeContainer(firstMember)
			return nil
		}
		if !d.accept(',') {
			return d.syntaxError("a comma is missing")
		}
	}
}

// parseArray reads an array whose opening bracket is next. Its members are collected in d.stack[firstMember:].
func (d *decoder) parseArray(firstMember, depth int) error {
	d.pos++
	if d.accept(']') {
		return nil
	}
	for {
		if err := d.parseValue(nil, depth+1); err != nil {
			return err
		}
		if d.accept(']') {
			d.closeContainer(firstMember)
			return nil
		}
		if !d.accept(',') {
			return d.syntaxError("a comma is missing")
		}
	}
}

// parseString reads a string whose opening quote is next, and returns its unescaped content.
func (d *decoder) parseString() ([]byte, error) {
	start := d.pos
	escaped := false
	for d.pos++; d.pos < len(d.data); d.pos++ {
		switch c := d.data[d.pos]; {
		case c == '"':
			d.pos++
			literal := d.data[start:d.pos]
			if !escaped {
				return literal[1 : len(literal)-1], nil
			}
			var s string
			if err := json.Unmarshal(literal, &s); err != nil {
				return nil, d.syntaxError("invalid escape")
			}
			return []byte(s), nil
		case c == '\\':
			escaped = true
			d.pos++ // skip the escaped character, which may be a quote
		case c < 0x20:
			return nil, d.syntaxError("control character in a string")
		}
	}
	d.pos = len(d.data) // a final backslash has moved pos beyond the end
	return nil, d.syntaxError("unterminated string")
}

// parseNumber reads any valid JSON number. The documents contain only small integers, but callers check the range.
func (d *decoder) parseNumber() error {
	start := d.pos
	onlyDigits := true
	for ; d.pos < len(d.data); d.pos++ {
		c := d.data[d.pos]
		if c >= '0' && c <= '9' {
			continue
		}
		if bytes.IndexByte([]byte("+-.eE"), c) < 0 {
			break
		}
		onlyDigits = false
	}
	text := d.data[start:d.pos]
	hasLeadingZero := text[0] == '0' && len(text) > 1
	if onlyDigits && !hasLeadingZero {
		return nil // the common case needs no call of json.Valid
	}
	if !json.Valid(text) {
		return d.syntaxError("invalid number")
	}
	return nil
}

func (d *decoder) parseLiteral() error {
	for _, word := range []string{"true", "false", "null"} {
		if bytes.HasPrefix(d.data[d.pos:], []byte(word)) {
			d.pos += len(word)
			return nil
		}
	}
	return d.syntaxError("unexpected character")
}

// jsonPath is a position in a document, for error messages.
type jsonPath struct {
	parent *jsonPath
	name   string
	index  int // the element's index in the named array; negative if this is not an array element
}

func rootPath(name string) *jsonPath {
	return &jsonPath{name: name, index: -1}
}

func (p *jsonPath) member(name string) *jsonPath {
	return &jsonPath{parent: p, name: name, index: -1}
}

func (p *jsonPath) element(name string, index int) *jsonPath {
	return &jsonPath{parent: p, name: name, index: index}
}

// String formats p as a path such as tcbInfo.tcbLevels[3].tcb.
func (p *jsonPath) String() string {
	text := p.name
	if p.parent != nil {
		text = p.parent.String() + "." + text
	}
	if p.index >= 0 {
		text += "[" + strconv.Itoa(p.index) + "]"
	}
	return text
}

// objectReader reads typed members of an object. It records the first error, so that a caller can read many members and
// check err once.
type objectReader struct {
	object jsonValue
	path   *jsonPath
	err    error
}

func newObjectReader(v jsonValue, path *jsonPath) objectReader {
	r := objectReader{object: v, path: path}
	if v.kind != kindObject {
		r.err = fmt.Errorf("%w: %s is not an object", ErrFormat, path)
	}
	return r
}

// recordError records what is wrong with the member that has the given key, unless an error is recorded already.
func (r *objectReader) recordError(key, what string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s.%s %s", ErrFormat, r.path, key, what)
	}
}

// lookup finds a member by its exact key.
func (v *jsonValue) lookup(key string) (jsonValue, bool) {
	for i := range v.members {
		if v.kind == kindObject && string(v.members[i].key) == key {
			return v.members[i], true
		}
	}
	return jsonValue{}, false
}

func (r *objectReader) lookup(key string) (jsonValue, bool) { return r.object.lookup(key) }

// requireMember returns a mandatory member of the given kind. It records an error if there is none.
func (r *objectReader) requireMember(key string, kind byte) (jsonValue, bool) {
	v, ok := r.lookup(key)
	if !ok {
		r.recordError(key, "is missing")
		return jsonValue{}, false
	}
	if v.kind != kind {
		r.recordError(key, "has the wrong type")
		return jsonValue{}, false
	}
	return v, true
}

func (r *objectReader) readString(key string) string {
	v, _ := r.requireMember(key, kindString)
	return string(v.text)
}

// readUint reads an integer from 0 to limit.
func (r *objectReader) readUint(key string, limit uint64) uint64 {
	v, ok := r.requireMember(key, kindNumber)
	if !ok {
		return 0
	}
	n, ok := v.asUint(limit)
	if !ok {
		r.recordError(key, fmt.Sprintf("is not an integer from 0 to %d", limit))
	}
	return n
}

// asUint returns v as an integer. It reports false unless v is an integer from 0 to limit.
func (v jsonValue) asUint(limit uint64) (n uint64, ok bool) {
	n, err := strconv.ParseUint(string(v.text), 10, 64)
	if v.kind != kindNumber || err != nil || n > limit {
		return 0, false
	}
	return n, true
}

// readHex reads a hexadecimal string of exactly len(dst) bytes into dst.
func (r *objectReader) readHex(key string, dst []byte) {
	v, ok := r.requireMember(key, kindString)
	if !ok {
		return
	}
	if len(v.text) != 2*len(dst) {
		r.recordError(key, fmt.Sprintf("is not %d bytes of hex", len(dst)))
		return
	}
	if _, err := hex.Decode(dst, v.text); err != nil {
		r.recordError(key, "is not hex")
	}
}

// readTime reads a time in the only form that Intel uses: UTC, with whole seconds.
func (r *objectReader) readTime(key string) time.Time {
	v, ok := r.requireMember(key, kindString)
	if !ok {
		return time.Time{}
	}
	// time.Parse accepts a one-digit hour and fractions of a second. So the length is checked too, and the positions of
	// the colon after the hour (13) and of the final Z (19).
	const layout = "2006-01-02T15:04:05Z"
	t, err := time.Parse(layout, string(v.text))
	hasExactLayout := len(v.text) == len(layout) && v.text[13] == ':' && v.text[19] == 'Z'
	if err != nil || !hasExactLayout {
		r.recordError(key, "is not a date such as 2026-01-31T12:00:00Z")
		return time.Time{}
	}
	return t
}

// readArray reads an array of at least one and at most limit members.
func (r *objectReader) readArray(key string, limit int) []jsonValue {
	v, ok := r.requireMember(key, kindArray)
	if ok && (len(v.members) == 0 || len(v.members) > limit) {
		r.recordError(key, fmt.Sprintf("does not have 1 to %d members", limit))
		return nil
	}
	return v.members
}

// readOptionalStrings reads an optional array of at most limit strings.
func (r *objectReader) readOptionalStrings(key string, limit int) []string {
	v, ok := r.lookup(key)
	if !ok {
		return nil
	}
	if v.kind != kindArray || len(v.members) > limit {
		r.recordError(key, fmt.Sprintf("is not a list of at most %d strings", limit))
		return nil
	}
	out := make([]string, 0, len(v.members))
	for _, m := range v.members {
		if m.kind != kindString || len(m.text) == 0 {
			r.recordError(key, "holds something that is not a string")
			return nil
		}
		out = append(out, string(m.text))
	}
	return out
}
