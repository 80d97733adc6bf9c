package files

import "bytes"

// Oddities returns warnings about a secret's value that is probably not what the user intended, such as one with a trailing
// newline. Each note completes a sentence whose subject is the value.
func Oddities(value []byte) (notes []string) {
	begins := func(mark string) bool { return bytes.HasPrefix(value, []byte(mark)) }
	for _, o := range []struct {
		found bool
		note  string
	}{
		{len(value) == 0, "is empty"},
		{begins("\ufeff") || begins("\xff\xfe") || begins("\xfe\xff"), "begins with a byte-order mark, which is kept"},
		{bytes.IndexByte(value, 0) >= 0, "has a NUL byte, which is kept"},
		{bytes.HasSuffix(value, []byte("\n")) || bytes.HasSuffix(value, []byte("\r")), "ends with a line end, which is kept; printf %s writes none"},
	} {
		if o.found {
			notes = append(notes, o.note)
		}
	}
	return notes
}
