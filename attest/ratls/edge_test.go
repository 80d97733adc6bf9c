package ratls

import (
	"bytes"
	"errors"
	"strings"
	"testing"
)

// A peer's text is truncated at a character boundary, and its control characters become spaces.
func TestSanitizeText(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		text string
		n    int
		want string
	}{
		{"abc", 3, "abc"}, {"abcd", 3, "abc"}, {"", 0, ""}, {"a", 0, ""}, {"aé", 3, "aé"}, {"aéb", 2, "a"}, {"éé", 1, ""},
		{"a\x1b[2Jb\nc\xff", 20, "a [2Jb c "},
	} {
		if got := sanitizeText(tc.text, tc.n); got != tc.want {
			t.Errorf("%q in %d bytes: %q, want %q", tc.text, tc.n, got, tc.want)
		}
	}
}

// TestSanitizeCode: a code is a short word of a-z, 0-9 and '_'.
func TestSanitizeCode(t *testing.T) {
	t.Parallel()
	longest := strings.Repeat("z", maxCode)
	for code, ok := range map[string]bool{
		"a": true, "z_0_9_a": true, longest: true, longest + "z": false, "": false, "A": false, "a-b": false, "a b": false, "`": false, "{": false, "/": false, ":": false, "é": false,
	} {
		got := sanitizeCode(Code(code))
		if (got == Code(code)) != ok {
			t.Errorf("sanitizeCode(%q) = %q, want unchanged: %t", code, got, ok)
		}
		if !ok && got != CodeInternal {
			t.Errorf("sanitizeCode(%q) = %q, want CodeInternal", code, got)
		}
	}
}

// TestLargestFrame: a frame that is exactly as large as its bound is sent and read.
func TestLargestFrame(t *testing.T) {
	t.Parallel()
	bound := int(frameBounds[kindRefuse])
	message := func(size int) refusalFrame {
		f := refusalFrame{Code: "frame", Message: strings.Repeat("x", bound-100)}
		f.Message += strings.Repeat("x", size-len(encodeCBOR(f)))
		return f
	}
	var wire bytes.Buffer
	if err := writeFrame(&wire, kindRefuse, message(bound)); err != nil {
		t.Fatal(err)
	}
	err := readFrame(&wire, kindAccept, &acceptFrame{})
	if _, refused := errors.AsType[*RefusedError](err); !refused {
		t.Errorf("read: %v", err)
	}
	if err := writeFrame(&wire, kindRefuse, message(bound+1)); !errors.Is(err, ErrFrameSize) || wire.Len() != 0 {
		t.Errorf("one byte more: %v, %d bytes sent", err, wire.Len())
	}
}

// TestProtocolNames: 1 to MaxProtocol bytes.
func TestProtocolNames(t *testing.T) {
	t.Parallel()
	for size, want := range map[int]error{0: ErrConfig, 1: nil, MaxProtocol: nil, MaxProtocol + 1: ErrConfig} {
		if err := (&Config{Protocols: []string{strings.Repeat("p", size)}}).checkForRole(RoleServer); !errors.Is(err, want) {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}
