package seal

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

func TestStoredBlobErrorsNameTheCause(t *testing.T) {
	t.Parallel()
	start := []byte(Magic + strings.Repeat("\x01", 40))
	for text, want := range map[string]string{
		base64.StdEncoding.EncodeToString(start):          "Base64",
		hex.EncodeToString(start):                         "hex",
		`\x` + hex.EncodeToString(start):                  "hex", // PostgreSQL's bytea as text
		"0x" + strings.ToUpper(hex.EncodeToString(start)): "hex",
		string(make([]byte, 241)):                         "zeros",
		Magic[:7]:                                         "ends within its header",
	} {
		_, err := Inspect(strings.NewReader(text))
		if !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.12q: got %v, want ErrFormat with %q", text, err, want)
		}
	}

	// The body of an HTTP response fails like this. The stored blob is intact, so the caller should try again.
	download := io.MultiReader(bytes.NewReader(start), iotest.ErrReader(io.ErrUnexpectedEOF))
	if _, err := Inspect(download); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a broken download: got %v, want the reader's own error", err)
	}
}

// The input may be a value that was not sealed yet, and the host reads the log.
func TestErrorDoesNotDependOnPlaintext(t *testing.T) {
	t.Parallel()
	_, first := Inspect(strings.NewReader("two chairs"))
	_, second := Inspect(strings.NewReader("4111 1111 1111 1111"))
	if first == nil || second == nil || first.Error() != second.Error() {
		t.Errorf("got %q and %q, want the same error", first, second)
	}
}

func TestBrokenDownloadIsNeitherDamageNorTheEnd(t *testing.T) {
	t.Parallel()
	s, err := New(Config{Keys: newCluster("c"), Constraints: []string{orders}})
	if err != nil {
		t.Fatal(err)
	}
	blob := mustSeal(t, s, []byte("two chairs"))
	for _, failure := range []error{io.ErrUnexpectedEOF, fmt.Errorf("read tcp: %w", io.EOF)} {
		for received := range len(blob) {
			r, err := s.Reader(t.Context(), io.MultiReader(bytes.NewReader(blob[:received]), iotest.ErrReader(failure)), aad)
			if err == nil {
				_, err = io.ReadAll(r)
			}
			blamesBlob := errors.Is(err, ErrDamaged) || errors.Is(err, ErrFormat)
			if !errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) || blamesBlob {
				t.Fatalf("%q after %d bytes: got %v, want only io.ErrUnexpectedEOF", failure, received, err)
			}
		}
	}
}
