package api

import (
	_ "embed"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/revision/revisiontest"
)

// The fields and codes of the first release. Never add to them.
var (
	//go:embed testdata/revision-1.txt
	firstFields string
	firstCodes  = []Code{
		"bad_request", "busy", "ended", "evidence_missing", "evidence_refused", "halted", "internal", "no_quorum", "not_found", "not_leader",
		"policy_denied", "stale", "statement_refused", "too_large",
	}
)

// messages are all that nodes and clients send each other.
var messages = []any{
	KeyRequest{}, PublicKeyRequest{}, AttestRequest{}, AdminRequest{},
	KeyReply{}, PublicKeyReply{}, Verdict{}, Cluster{}, AdminReply{}, KeySet{}, Problem{},
}

func TestNewFieldsDeclareTheirRevision(t *testing.T) {
	t.Parallel()
	revisiontest.Fields(t, firstFields, KnownRevision(), messages...)
}

// A client never gets a code that it does not know, because it would treat a temporary refusal as final.
func TestNewCodesDeclareTheirRevision(t *testing.T) {
	t.Parallel()
	for _, code := range slices.Sorted(maps.Keys(statusOf)) {
		first, since := slices.Contains(firstCodes, code), code.Since()
		if first != (since == 1) || since > KnownRevision() {
			t.Errorf("%s: it came with revision %d, want a known revision, and 1 only for firstCodes", code, since)
		}
		p := NewProblem(code, "why")
		p.Stage, p.Leader = "stage", &Leader{APIAddr: "a:1"}
		for reader := uint64(1); reader <= KnownRevision(); reader++ {
			got := p.For(reader)
			if got.Code.Since() > reader || !got.Code.Known() {
				t.Errorf("%s at revision %d: got %s, want a code that the reader knows", code, reader, got.Code)
			}
			if got.Detail != p.Detail || got.Stage != p.Stage || got.Leader != p.Leader {
				t.Errorf("%s at revision %d: got %+v, want detail, stage and leader unchanged", code, reader, got)
			}
			if got.Status != got.Code.Status() || !strings.HasSuffix(got.Type, string(got.Code)) || (since <= reader) != (got == p) {
				t.Errorf("%s at revision %d: got %+v, want the code's status and type, and a copy only for older readers", code, reader, got)
			}
		}
	}
	if len(firstCodes)+len(laterCodes) != len(statusOf) {
		t.Errorf("%d codes, %d of revision 1 and %d later ones", len(statusOf), len(firstCodes), len(laterCodes))
	}
}

func TestParseRevision(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]uint64{"1": 1, "2": 2, "4294967295": 4294967295, "4294967296": 0, "": 0, "0": 0, "01": 0, "+2": 0, " 2": 0, "2.0": 0, "-1": 0, "two": 0} {
		got, err := ParseRevision([]string{text})
		if got != want {
			t.Errorf("ParseRevision(%q) = %d, want %d", text, got, want)
		}
		if (err != nil) != (want == 0) {
			t.Errorf("ParseRevision(%q): got %v, want an error: %t", text, err, want == 0)
		}
		if err != nil && !errors.Is(err, ErrMalformed) {
			t.Errorf("ParseRevision(%q): got %v, want ErrMalformed", text, err)
		}
	}
	if got, err := ParseRevision(nil); got != 1 || err != nil {
		t.Errorf("no header: got %d, %v; want 1", got, err)
	}
	if _, err := ParseRevision([]string{"2", "2"}); !errors.Is(err, ErrMalformed) {
		t.Errorf("twice: got %v, want ErrMalformed", err)
	}
}

func TestReader(t *testing.T) {
	t.Parallel()
	if got := Reader(t.Context()); got != KnownRevision() {
		t.Errorf("a caller in this process understands revision %d, want KnownRevision", got)
	}
	if got := Reader(WithReader(t.Context(), 1)); got != 1 {
		t.Errorf("revision %d, want 1", got)
	}
}
