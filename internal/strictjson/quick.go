package strictjson

import "encoding/json"

const (
	quickKeys   = 64 // of all objects that are open at one place
	quickNumber = 64 // bytes: no such number without an exponent is too large for encoding/json
)

// quick looks for what nearly all texts are: in order, and simply written. It takes no memory for that.
type quick struct {
	raw     []byte // valid JSON
	at      int
	members bool              // whether keys have to be plain
	keys    [quickKeys][]byte // of the open objects, the innermost last
	known   int
}

// inOrder reports whether check accepts a text. It also says no where it would have to look more closely.
func inOrder(raw []byte, depth int, members bool) bool {
	if !json.Valid(raw) {
		return false
	}
	q := quick{raw: raw, members: members}
	return q.value(depth)
}

// next returns the next byte that is neither space nor a comma or colon, which stand where they belong.
func (q *quick) next() byte {
	for {
		switch c := q.raw[q.at]; c {
		case ' ', '\t', '\r', '\n', ',', ':':
			q.at++
		default:
			return c
		}
	}
}

func (q *quick) value(depth int) bool {
	switch c := q.next(); c {
	case '"':
		q.text()
		return true
	case '{', '[':
		q.at++
		return depth > 0 && q.container(c == '{', depth-1)
	default:
		return q.word(c == '-' || (c >= '0' && c <= '9'))
	}
}

// container reads up to the end of an object or array.
func (q *quick) container(named bool, depth int) bool {
	outer := q.known
	for {
		if c := q.next(); c == '}' || c == ']' {
			q.at++
			q.known = outer
			return true
		}
		if (named && !q.key(outer)) || !q.value(depth) {
			return false
		}
	}
}

// key reads the key of a member, whose object has those from outer on.
func (q *quick) key(outer int) bool {
	key, simple := q.text()
	if !simple || q.known == len(q.keys) || (q.members && !plain(string(key))) {
		return false
	}
	for _, other := range q.keys[outer:q.known] {
		if string(other) == string(key) {
			return false
		}
	}
	q.keys[q.known] = key
	q.known++
	return true
}

// text reads a string. It is simple if it means its own bytes.
func (q *quick) text() (inner []byte, simple bool) {
	simple = true
	start := q.at + 1
	for q.at = start; q.raw[q.at] != '"'; q.at++ {
		if q.raw[q.at] == '\\' {
			simple = false
			q.at++
		} else if q.raw[q.at] >= 0x80 {
			simple = false
		}
	}
	q.at++
	return q.raw[start : q.at-1], simple
}

// word reads a number, true, false or null. encoding/json refuses numbers that no float64 holds.
func (q *quick) word(number bool) bool {
	start := q.at
	for ; q.at < len(q.raw); q.at++ {
		switch c := q.raw[q.at]; {
		case number && (c == 'e' || c == 'E'):
			return false
		case c == ',' || c == '}' || c == ']' || c <= ' ':
			return q.at-start <= quickNumber
		}
	}
	return q.at-start <= quickNumber
}
