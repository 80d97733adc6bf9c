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
	s := fastScanner{raw: raw, structKeys: structKeys}
	return s.scanValue(depth)
}

// peekToken skips white space, commas and colons, and returns the next byte without consuming it. json.Valid has already
// checked that the separators are in the right places.
func (s *fastScanner) peekToken() byte {
	for {
		switch c := s.raw[s.at]; c {
		case ' ', '\t', '\r', '\n', ',', ':':
			s.at++
		default:
			return c
		}
	}
}

func (s *fastScanner) scanValue(depth int) bool {
	switch c := s.peekToken(); c {
	case '"':
		s.scanString()
		return true
	case '{', '[':
		s.at++
		return depth > 0 && s.scanContainer(c == '{', depth-1)
	default:
		return s.scanLiteral(c == '-' || (c >= '0' && c <= '9'))
	}
}

// scanContainer reads the rest of an object or array, after its opening bracket.
func (s *fastScanner) scanContainer(isObject bool, depth int) bool {
	firstKey := s.keyCount
	for {
		if c := s.peekToken(); c == '}' || c == ']' {
			s.at++
			s.keyCount = firstKey // forget the keys of the object that has ended
			return true
		}
		if isObject && !s.scanKey(firstKey) {
			return false
		}
		if !s.scanValue(depth) {
			return false
		}
	}
}

// scanKey reads an object key and checks that it is not a duplicate. The object's earlier keys begin at s.keys[firstKey].
func (s *fastScanner) scanKey(firstKey int) bool {
	key, simple := s.scanString()
	if !simple || s.keyCount == len(s.keys) {
		return false
	}
	if s.structKeys && !isFieldName(string(key)) {
		return false
	}
	for _, other := range s.keys[firstKey:s.keyCount] {
		if string(other) == string(key) {
			return false
		}
	}
	s.keys[s.keyCount] = key
	s.keyCount++
	return true
}

// scanString reads a string, and returns the bytes between its quotes. The string is simple if it is ASCII without escapes,
// so that these bytes are its value.
func (s *fastScanner) scanString() (inner []byte, simple bool) {
	simple = true
	start := s.at + 1
	for s.at = start; s.raw[s.at] != '"'; s.at++ {
		if s.raw[s.at] == '\\' {
			simple = false
			s.at++ // skip the escaped character, which may be a quote
		} else if s.raw[s.at] >= 0x80 {
			simple = false
		}
	}
	s.at++ // the closing quote
	return s.raw[start : s.at-1], simple
}

// scanLiteral reads a number, true, false or null. It returns false for a long number and for one with an exponent, because
// encoding/json refuses numbers that do not fit in a float64.
func (s *fastScanner) scanLiteral(isNumber bool) bool {
	start := s.at
	for ; s.at < len(s.raw); s.at++ {
		switch c := s.raw[s.at]; {
		case isNumber && (c == 'e' || c == 'E'):
			return false
		case c == ',' || c == '}' || c == ']' || c <= ' ':
			return s.at-start <= maxFastNumberSize
		}
	}
	return s.at-start <= maxFastNumberSize
}
