package paste

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"

	"github.com/claviger/claviger/internal/textfile"
)

// MaxFile is the maximum size of a file in bytes. It is enough for the largest quote as hexadecimal digits with
// separators, in UTF-16.
const MaxFile = 1 << 20

// ErrForm says that a file does not hold the expected content in any form that this package knows.
var ErrForm = errors.New("unrecognized format")

// formatError returns an ErrForm with a description.
func formatError(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrForm}, args...)...)
}

// blankBytes are the bytes that are ignored after any content: white space that editors add, and the NUL that C code adds.
const blankBytes = " \t\r\n\x00"

func checkSize(raw []byte) error {
	if len(raw) > MaxFile {
		return formatError("%d bytes, the limit is %d", len(raw), MaxFile)
	}
	return nil
}

// readText returns the file as text, without the white space around it.
func readText(raw []byte) ([]byte, error) {
	if err := checkSize(raw); err != nil {
		return nil, err
	}
	// The result need not be UTF-8. The content that this package reads is ASCII, and the text around it can be in a legacy code page.
	plain, err := textfile.Decode(raw)
	if err != nil {
		return nil, formatError("%w", err)
	}
	plain, err = textfile.Normalize(bytes.TrimRight(plain, blankBytes))
	if err != nil {
		return nil, formatError("%w", err)
	}
	plain = bytes.Trim(plain, blankBytes)
	if len(plain) == 0 {
		return nil, formatError("the file is empty")
	}
	return plain, nil
}

// fromBase64 decodes Base64 in the standard or the URL alphabet. It ignores padding, white space and surrounding quotation
// marks. It returns nil if the text is anything else.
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
