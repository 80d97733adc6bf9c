package strictjson

import "encoding/json"

const (
	maxFastKeys       = 64 // total number of keys in the objects that are open at the same time
	maxFastNumberSize = 64 // bytes; a number of this length without an exponent always fits in a float64
)

// fastScanner checks ordinary input without allocating memory. Its methods return false if the input breaks a rule, and also
// if it is too unusual to decide. The caller then falls back to the full check.
type fastScanner struct {
	raw        []byte              // valid JSON
	at         int                 // the offset of the next byte
	structKeys bool                // keys must satisfy isFieldName
	keys       [maxFastKeys][]byte // the keys of the open objects, with those of the innermost last
	keyCount   int                 // the number of elements of keys that are in use
}

// passesFastCheck reports whether raw certainly passes checkForm. False means that the full check has to decide.
func passesFastCheck(raw []byte, depth int, structKeys bool) bool {
	if !json.Valid(raw) {
		return false
	}
	q := fastScanner{raw: raw, structKeys: structKeys}
	return q.scanValue(depth)
}

// peekToken skips white space, commas and colons, and returns the next byte without consuming it. json.Valid has already
// checked that the separators are in the right places.
func (q *fastScanner) peekToken() byte {
	for {
		switch c := q.raw[q.at]; c {
		case ' ', '\t', '\r', '\n', ',', ':':
			q.at++
		default:
			return c
		}
	}
}

func (q *fastScanner) scanValue(depth int) bool {
	switch c := q.peekToken(); c {
	case '"':
		q.scanString()
		return true
	case '{', '[':
		q.at++
		return depth > 0 && q.scanContainer(c == '{', depth-1)
	default:
		return q.scanLiteral(c == '-' || (c >= '0' && c <= '9'))
	}
}

// scanContainer reads the rest of an object or array, after its opening bracket.
func (q *fastScanner) scanContainer(isObject bool, depth int) bool {
	firstKey := q.keyCount
	for {
		if c := q.peekToken(); c == '}' || c == ']' {
			q.at++
			q.keyCount = firstKey
			return true
		}
		if isObject && !q.scanKey(firstKey) {
			return false
		}
		if !q.scanValue(depth) {
			return false
		}
	}
}

// scanKey reads an object key and checks that it is not a duplicate. The object's earlier keys begin at q.keys[firstKey].
func (q *fastScanner) scanKey(firstKey int) bool {
	key, simple := q.scanString()
	if !simple || q.keyCount == len(q.keys) {
		return false
	}
	if q.structKeys && !isFieldName(string(key)) {
		return false
	}
	for _, other := range q.keys[firstKey:q.keyCount] {
		if string(other) == string(key) {
			return false
		}
	}
	q.keys[q.keyCount] = key
	q.keyCount++
	return true
}

// scanString reads a string, and returns the bytes between its quotes. The string is simple if it is ASCII without escapes,
// so that these bytes are its value.
func (q *fastScanner) scanString() (inner []byte, simple bool) {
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

// scanLiteral reads a number, true, false or null. It returns false for a long number and for one with an exponent, because
// encoding/json refuses numbers that do not fit in a float64.
func (q *fastScanner) scanLiteral(isNumber bool) bool {
	start := q.at
	for ; q.at < len(q.raw); q.at++ {
		switch c := q.raw[q.at]; {
		case isNumber && (c == 'e' || c == 'E'):
			return false
		case c == ',' || c == '}' || c == ']' || c <= ' ':
			return q.at-start <= maxFastNumberSize
		}
	}
	return q.at-start <= maxFastNumberSize
}
