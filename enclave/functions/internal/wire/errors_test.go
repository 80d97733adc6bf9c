package wire

import (
	"errors"
	"net/http"
	"strings"
	"testing"
)

func TestTextsOfErrors(t *testing.T) {
	t.Parallel()
	for want, e := range map[string]*CallError{
		"functions: busy: try again":                                {Code: CodeBusy, Message: "try again"},
		"functions: script_error: just text":                        {Code: CodeScript, Message: "just text"},
		"functions: script_error: TypeError: no (line 2, column 3)": {Code: CodeScript, Name: "TypeError", Message: "no", Stack: "    at f (bundle:2:3)"},
	} {
		if got := e.Error(); got != want {
			t.Errorf("Error() = %q, want %q", got, want)
		}
	}
}

// A problem document from the untrusted host is parsed only up to 64 KiB, and each of its texts is cut to 1 KiB.
func TestProblemsAreBounded(t *testing.T) {
	t.Parallel()
	const head = `{"code":"busy","detail":"`
	for n, want := range map[int]string{64 << 10: "busy", 64<<10 + 1: "unknown"} {
		err := ParseProblem(http.StatusTeapot, []byte(head+strings.Repeat("x", n-len(head)-2)+`"}`))
		p, ok := errors.AsType[*Problem](err)
		if !ok || string(p.Code) != want || len(p.Detail) > 1<<10 {
			t.Errorf("%d bytes: %.60v, want the code %s", n, err, want)
		}
	}
	if p := ParseProblem(http.StatusTeapot, []byte(`{"detail":"no code"}`)).(*Problem); p.Code != "unknown" {
		t.Errorf("a document without a code: %v, want the code unknown", p)
	}
	if got := sanitizeText(strings.Repeat("é", 600)); !strings.HasPrefix(got, "éé") || len(got) > 1<<10+2 {
		t.Errorf("sanitizeText kept %d bytes, want about the first KiB", len(got))
	}
}
