package evidence

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/jsonlines"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/strictjson"
)

// request is one line of a batch.
type request struct {
	ID     json.RawMessage // anything; it comes back as it is
	Kind   string
	Files  map[string]string
	At     *string
	Demand map[string]json.RawMessage
}

// maxDepth bounds the nesting of a line. Only an id needs more than 3.
const maxDepth = 32

// parse reads a line. An unknown key, or one that stands twice, may be a check that would be left out. The id is kept for the refusal.
func (r *request) parse(line []byte) error {
	var members map[string]json.RawMessage
	if err := json.Unmarshal(line, &members); err != nil {
		return strictjson.Explain(line, err)
	}
	r.ID = members["id"]
	if err := strictjson.Check(line, maxDepth); err != nil {
		return err
	}
	fields := map[string]any{"id": &r.ID, "kind": &r.Kind, "files": &r.Files, "at": &r.At, "demand": &r.Demand}
	for _, key := range slices.Sorted(maps.Keys(members)) {
		if fields[key] == nil {
			return fmt.Errorf("there is no key %q; the keys are id, kind, files, at and demand", key)
		}
		if err := json.Unmarshal(members[key], fields[key]); err != nil {
			return fmt.Errorf("%s: %w", key, strictjson.Explain(members[key], err))
		}
	}
	return nil
}

// answer is the verdict on a request.
type answer struct {
	ID     json.RawMessage `json:"id,omitempty"`
	Valid  *bool           `json:"valid"` // null where evidence is only read
	Reason string          `json:"reason,omitempty"`
	Detail string          `json:"detail,omitempty"`
	Claims map[string]any  `json:"claims,omitempty"`

	usage error // the request is wrong, not the evidence
}

// reasons gives each refusal a short word. The first that matches counts.
var reasons = []struct {
	err  error
	word string
}{
	{errDebug, "debug"}, {errReportData, "report_data"}, {errNonce, "nonce"}, {errUserData, "user_data"}, {errVMPL, "vmpl"},
	{errMinTCB, "min_tcb"}, {errPCRs, "pcrs"}, {errNotQuoted, "pcr_selection"}, {errPublicKey, "public_key"},
	{snp.ErrShort, "truncated"}, {snp.ErrTrailing, "trailing_bytes"}, {snp.ErrVersion, "version"}, {snp.ErrAlgorithm, "algorithm"},
	{snp.ErrReserved, "reserved"}, {snp.ErrEarly, "not_yet_valid"}, {snp.ErrExpired, "expired"}, {snp.ErrRevoked, "revoked"},
	{snp.ErrCRLExpired, "crl_expired"}, {snp.ErrCRL, "crl"}, {snp.ErrKeyKind, "key_kind"}, {snp.ErrSignature, "signature"},
	{snp.ErrTCB, "tcb"}, {snp.ErrChipID, "chip_id"}, {snp.ErrProduct, "product"}, {snp.ErrChain, "chain"},
	{azure.ErrShort, "truncated"}, {azure.ErrTrailing, "trailing_bytes"}, {azure.ErrMagic, "magic"}, {azure.ErrVersion, "version"},
	{azure.ErrRuntimeData, "runtime_data"}, {azure.ErrVMPL, "vmpl"}, {azure.ErrQuoteShort, "truncated"}, {azure.ErrQuoteTrailing, "trailing_bytes"},
	{azure.ErrQuoteMagic, "magic"}, {azure.ErrQuoteType, "quote_type"}, {azure.ErrQuoteSignature, "quote_signature"},
	{azure.ErrSelection, "pcr_selection"}, {azure.ErrPCRs, "pcrs"},
	{nitro.ErrTruncated, "truncated"}, {nitro.ErrTrailing, "trailing_bytes"}, {nitro.ErrAlgorithm, "algorithm"}, {nitro.ErrPayload, "payload"},
	{nitro.ErrChain, "chain"}, {nitro.ErrExpired, "expired"}, {nitro.ErrEarly, "not_yet_valid"}, {nitro.ErrSignature, "signature"},
}

// word is the reason of a refusal: for Intel's evidence the stage that refused it.
func word(err error) string {
	for _, r := range reasons {
		if errors.Is(err, r.err) {
			return r.word
		}
	}
	if e, ok := errors.AsType[*attest.Error](err); ok {
		return string(e.Stage)
	}
	return "input"
}

// answer judges a request. now counts where the request names no time.
func (r *request) answer(now time.Time) (a answer) {
	a.ID = r.ID
	wrong := func(format string, args ...any) answer {
		a.usage = fmt.Errorf(format, args...)
		a.Valid, a.Reason, a.Detail = new(false), "input", a.usage.Error()
		return a
	}
	i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == r.Kind || (k.alias != "" && k.alias == r.Kind) })
	if i < 0 {
		return wrong("unknown kind of evidence %q: take one of %s", r.Kind, strings.Join(kindNames(), ", "))
	}
	k, j := &kinds[i], &job{now: now, stated: r.At != nil}
	var err error
	if r.At != nil {
		if j.now, err = userinput.ParseInstant(*r.At); err != nil {
			return wrong("%w", err)
		}
	}
	if j.demand, err = parseDemand(k, r.Demand); err != nil {
		return wrong("%w", err)
	}
	if j.files, err = readParts(k, r.Files); err != nil {
		return wrong("%w", err)
	}
	claims, err := k.judge(j)
	a.Claims = claims
	if err != nil {
		a.Valid, a.Reason, a.Detail = new(false), word(err), misplaced(j.files, err).Error()
	} else if !k.readOnly {
		a.Valid = new(true)
	}
	return a
}

// verifyBatch answers each line in order.
func verifyBatch(ctx context.Context, s *cli.Streams, name string) error {
	return jsonlines.Answer(ctx, s, name, func(line jsonlines.Line) func() (any, bool) {
		r, unread := new(request), line.Err
		if unread == nil {
			unread = r.parse(line.Raw)
		}
		return func() (any, bool) {
			if unread != nil {
				return answer{ID: r.ID, Valid: new(false), Reason: "input", Detail: unread.Error()}, false
			}
			return r.answer(time.Now()), false
		}
	})
}

func (a *answer) print(w io.Writer) {
	switch {
	case a.Valid == nil:
		fmt.Fprintln(w, "parsed, but not verified")
	case *a.Valid:
		fmt.Fprintln(w, "genuine")
	default:
		fmt.Fprintf(w, "refused (%s)\n", a.Reason)
	}
	if text, err := json.MarshalIndent(a.Claims, "", "  "); err == nil && len(a.Claims) > 0 {
		fmt.Fprintf(w, "%s\n", text)
	}
}
