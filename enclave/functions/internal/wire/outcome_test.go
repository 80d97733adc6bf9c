package wire

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The TypeScript client is tested against the same file.
func TestOutcomeVectors(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("testdata/outcomes.json")
	if err != nil {
		t.Fatal(err)
	}
	var vectors map[Code]Outcome
	if err := json.Unmarshal(raw, &vectors); err != nil || len(vectors) != len(outcomes) {
		t.Fatalf("%d vectors for %d codes: %v", len(vectors), len(outcomes), err)
	}
	for code, want := range vectors {
		if got := OutcomeOf(RefusalOf(&ReplyMessage{Code: code}, KindCall)); got != want || outcomes[code].call != want {
			t.Errorf("%s is %s, want %s", code, got, want)
		}
		if got := OutcomeOf(RefusalOf(&ReplyMessage{Code: code, Fetched: true}, KindCall)); got != OutcomeUnknown {
			t.Errorf("%s after fetch is %s, want OutcomeUnknown", code, got)
		}
		if got := OutcomeOf(&Problem{Code: code}); got != OutcomeUnknown {
			t.Errorf("%s in the clear is %s, want OutcomeUnknown", code, got)
		}
	}
}

func TestEverySealedCodeHasAnOutcome(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("errors.go")
	if err != nil {
		t.Fatal(err)
	}
	sealed, _, _ := strings.Cut(string(source), "CodeBadRequest")
	codes := regexp.MustCompile(`Code = "(\w+)"`).FindAllStringSubmatch(sealed, -1)
	if len(codes)+1 != len(outcomes) { // CodeBusy is declared among the unencrypted codes
		t.Errorf("%d sealed codes, and %d outcomes, want one outcome for each code", len(codes)+1, len(outcomes))
	}
	for _, code := range codes {
		if _, ok := outcomes[Code(code[1])]; !ok {
			t.Errorf("%s has no outcome", code[1])
		}
	}
}

func TestOutcomeOf(t *testing.T) {
	t.Parallel()
	refusal := func(code Code, kind RequestKind) error { return RefusalOf(&ReplyMessage{Code: code}, kind) }
	for name, c := range map[string]struct {
		err     error
		want    Outcome
		refused bool // whether the error matches ErrRefused
	}{
		"success":                        {nil, OutcomeHappened, false},
		"a result that does not fit":     {fmt.Errorf("%w: f", ErrResult), OutcomeHappened, false},
		"an exception":                   {refusal(CodeScript, KindCall), OutcomeNotHappened, true},
		"an exception after fetch":       {&CallError{Code: CodeScript, Fetched: true}, OutcomeUnknown, true},
		"an exception of a repetition":   {MayHaveRun(refusal(CodeScript, KindCall)), OutcomeUnknown, true},
		"busy":                           {refusal(CodeBusy, KindCall), OutcomeNotHappened, false},
		"a later code":                   {refusal("later", KindCall), OutcomeUnknown, false},
		"a call that has not ended":      {refusal(CodePending, KindResult), OutcomeUnknown, false},
		"a refused question":             {refusal(CodeOlderState, KindResult), OutcomeUnknown, true},
		"a stored exception":             {RefusalOf(&ReplyMessage{Code: CodeScript, State: []byte{1}}, KindResult), OutcomeNotHappened, true},
		"a deployment over quota":        {refusal(CodeQuota, KindDeployment), OutcomeUnknown, true},
		"a deployment that is forged":    {refusal(CodeBadSignature, KindDeployment), OutcomeNotHappened, true},
		"a problem before sending":       {NotSent(&Problem{Code: CodeBusy}), OutcomeNotHappened, false},
		"a repetition that was not sent": {MayHaveRun(NotSent(context.Canceled)), OutcomeUnknown, false},
		"a reply that does not open":     {ErrReply, OutcomeUnknown, false},
		"an unrelated error":             {context.Canceled, OutcomeUnknown, false},
	} {
		if got := OutcomeOf(c.err); got != c.want || errors.Is(c.err, ErrRefused) != c.refused {
			t.Errorf("%s: %s, refused %t; want %s, %t", name, got, errors.Is(c.err, ErrRefused), c.want, c.refused)
		}
	}
}
