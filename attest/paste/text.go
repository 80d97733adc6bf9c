package paste

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/textfile"
)

// MaxFile is how many bytes a file may have. The largest quote has room as hexadecimal digits in UTF-16, with separators.
const MaxFile = 1 << 20

// ErrForm says that a file does not hold what it should, in no form that this package knows.
var ErrForm = errors.New("unrecognized format")

func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrForm}, args...)...)
}

// blankBytes is what may follow anything without meaning anything: line ends of editors, and the NUL of C.
const blankBytes = " \t\r\n\x00"

func checkSize(raw []byte) error {
	if len(raw) > MaxFile {
		return refuse("%d bytes, the limit is %d", len(raw), MaxFile)
	}
	return nil
}

// readText returns the file as text, without the white space around it.
func readText(raw []byte) ([]byte, error) {
	if err := checkSize(raw); err != nil {
		return nil, err
	}
	plain, err := textfile.Text(raw)
	if err != nil { // UTF-16 ends in a NUL that must stay, so they are cut off only where it was none
		plain, err = textfile.Text(bytes.TrimRight(raw, blankBytes))
	}
	if errors.Is(err, textfile.ErrEncoding) { // all that is read here is ASCII: only names around it can be in a code page
		plain, err = raw, nil
	}
	if err != nil {
		return nil, refuse("%w", err)
	}
	if plain = bytes.Trim(plain, blankBytes); len(plain) == 0 {
		return nil, refuse("the file is empty")
	}
	return plain, nil
}

// fromBase64 decodes Base64 in either alphabet, with or without padding, line ends and quotation marks. It returns nil if
// the text is anything else.
func fromBase64(text []byte) []byte {
	plain := bytes.Map(func(r rune) rune {
		switch r {
		case ' ', '\t', '\r', '\n':
			return -1
		case '-':
			return '+'
		case '_':
			return '/'
		}
		return r
	}, bytes.Trim(text, `"'`))
	out, err := base64.RawStdEncoding.AppendDecode(nil, bytes.TrimRight(plain, "="))
	if err != nil || len(out) == 0 {
		return nil
	}
	return out
}
