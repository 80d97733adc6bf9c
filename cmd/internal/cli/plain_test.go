package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// Untrusted text, such as a report or a file that an operator reads before signing, cannot send control sequences to the terminal.
func TestTextMovesNoCursor(t *testing.T) {
	t.Parallel()
	evil := "fine\x1b[2J\x1b]0;x\x07\r\u009b1A\x7f\u202eenif\u2028…"
	var out, errs bytes.Buffer
	s := &Streams{Out: &out, Err: &errs}
	if err := s.Print(nil, func(w io.Writer) { fmt.Fprintf(w, "row\t%s\n", evil) }); err != nil {
		t.Fatal(err)
	}
	cmd := &cobra.Command{Use: "x", RunE: func(*cobra.Command, []string) error { return errors.New(evil) }}
	if code := Run(context.Background(), cmd, s, nil); code != ExitFailed {
		t.Errorf("exit code %d; want ExitFailed", code)
	}
	for _, text := range []string{out.String(), errs.String()} {
		if strings.ContainsAny(text, "\x1b\x07\r\u009b\x7f\u202e\u2028") || !strings.Contains(text, "fine") || !strings.Contains(text, "…") {
			t.Errorf("printed %q, want the text without its control characters", text)
		}
	}
	if !strings.HasPrefix(out.String(), "row\t") || !strings.HasSuffix(out.String(), "\n") {
		t.Errorf("printed %q, want the command's own tab and newline kept", out.String())
	}
}

// Plain leaves text in any language unchanged, and escapes control characters reversibly.
func TestPlainKeepsText(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"東京　タワー", "a\u00a0b", "a\u202fb", "👩\u200d👩\u200d👧", "می\u200cخواهم", "\u200fשלום", "é e\u0301", "🏴\U000e0067\U000e0062\U000e007f", "\ufeffa", "\U0001fae9", "a\tb\nc", "\\u001b", "\ufffd", "",
	} {
		if got := Plain(text); got != text {
			t.Errorf("%q became %q; want it unchanged", text, got)
		}
	}
	const evil = "a\x1b[2J\x00\r\x7f\u0085\u009b\u2028\u202e\u2066b"
	shown := Plain(evil)
	var back string
	if err := json.Unmarshal([]byte(`"`+shown+`"`), &back); err != nil || back != evil || shown != `a\u001b[2J\u0000\u000d\u007f\u0085\u009b\u2028\u202e\u2066b` {
		t.Errorf("%q is shown as %s, which is %q, %v; want JSON escapes that decode to the input", evil, shown, back, err)
	}
	if got := Plain("a\xffb"); got != `a\xffb` {
		t.Errorf("invalid UTF-8 became %q, want a hexadecimal escape", got)
	}
	var out bytes.Buffer
	s := &Streams{Out: &out, JSON: true}
	if err := s.Print(map[string]string{"v": evil + "\u00a0"}, nil); err != nil || strings.ContainsAny(out.String(), "\u009b\u202e") || !strings.Contains(out.String(), "\u00a0") {
		t.Errorf("printed the JSON %q, %v; want control characters escaped and the no-break space kept", &out, err)
	}
}
