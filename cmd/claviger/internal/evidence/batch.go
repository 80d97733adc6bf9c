package evidence

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/lines"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
)

// maxPart bounds one part of evidence, in bytes.
const maxPart = 256 << 10

// request is one line of a batch.
type request struct {
	ID     json.RawMessage   `json:"id"` // anything; it comes back as it is
	Kind   string            `json:"kind"`
	Files  map[string]string `json:"files"`
	At     *string           `json:"at"`
	Demand demand            `json:"demand"`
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
	{errMinTCB, "min_tcb"}, {errPCRs, "pcrs"}, {errNotQuoted, "pcr_selection"},
	{snp.ErrShort, "truncated"}, {snp.ErrTrailing, "trailing_bytes"}, {snp.ErrVersion, "version"}, {snp.ErrAlgorithm, "algorithm"},
	{snp.ErrReserved, "reserved"}, {snp.ErrEarly, "not_yet_valid"}, {snp.ErrExpired, "expired"}, {snp.ErrRevoked, "revoked"},
	{snp.ErrCRLExpired, "crl_expired"}, {snp.ErrCRL, "crl"}, {snp.ErrKeyKind, "key_kind"}, {snp.ErrSignature, "signature"},
	{snp.ErrTCB, "tcb"}, {snp.ErrChipID, "chip_id"}, {snp.ErrProduct, "product"}, {snp.ErrChain, "chain"},
	{azure.ErrShort, "truncated"}, {azure.ErrTrailing, "trailing_bytes"}, {azure.ErrMagic, "magic"}, {azure.ErrVersion, "version"},
	{azure.ErrRuntimeData, "runtime_data"}, {azure.ErrVMPL, "vmpl"}, {azure.ErrQuoteShort, "truncated"}, {azure.ErrQuoteTrailing, "trailing_bytes"},
	{azure.ErrQuoteMagic, "magic"}, {azure.ErrQuoteType, "quote_type"}, {azure.ErrQuoteSignature, "quote_signature"},
	{azure.ErrSelection, "pcr_selection"}, {azure.ErrPCRs, "pcrs"},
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
	i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == r.Kind })
	if i < 0 {
		return wrong("unknown kind of evidence %q: take one of %s", r.Kind, strings.Join(kindNames(), ", "))
	}
	k := kinds[i]
	j := &job{files: make(map[string][]byte), now: now, demand: r.Demand}
	if r.At != nil {
		at, err := time.Parse(time.RFC3339, *r.At)
		if err != nil {
			return wrong("%q is no time: write it as 2026-12-24T10:00:00Z", *r.At)
		}
		j.now = at
	}
	for part, name := range r.Files {
		if !slices.Contains(k.parts, part) && !slices.Contains(k.optional, part) {
			continue // such as certificates of a TPM's maker, which this verification does not need
		}
		raw, err := durable.Read(name, maxPart)
		if err != nil {
			return wrong("%s: %w", part, err)
		}
		j.files[part] = raw
	}
	for _, part := range k.parts {
		if _, given := j.files[part]; !given {
			return wrong("evidence of kind %s needs the part %q", k.name, part)
		}
	}
	claims, err := k.judge(j)
	a.Claims = claims
	if err != nil {
		a.Valid, a.Reason, a.Detail = new(false), word(err), err.Error()
	} else if !k.readOnly {
		a.Valid = new(true)
	}
	return a
}

// verifyBatch answers each line in order.
func verifyBatch(ctx context.Context, s *cli.Streams, name string) error {
	return lines.Answer(ctx, s, name, func(line lines.Line) func() (any, bool) {
		r, unread := new(request), line.Err
		if unread == nil {
			unread = json.Unmarshal(line.Raw, r)
		}
		return func() (any, bool) {
			if unread != nil {
				return answer{Valid: new(false), Reason: "input", Detail: unread.Error()}, false
			}
			return r.answer(time.Now()), false
		}
	})
}

// set reads demands from the command line.
func (d *demand) set(pairs []string) error {
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		switch name {
		case "report_data":
			d.ReportData = value
		case "nonce":
			d.Nonce = value
		case "user_data":
			d.UserData = value
		case "min_tcb":
			d.MinTCB = value
		case "allow_debug":
			d.AllowDebug = value == "true"
		case "vmpl":
			n, err := strconv.ParseUint(value, 10, 32)
			if err != nil {
				return cli.Usagef("%q: a privilege level is a number from 0 to 3", pair)
			}
			d.VMPL = new(uint32(n))
		default:
			return cli.Usagef("%q: demand report_data, nonce, user_data, min_tcb, vmpl or allow_debug", pair)
		}
	}
	return nil
}

func (a *answer) print(w io.Writer) {
	switch {
	case a.Valid == nil:
		fmt.Fprintln(w, "read, not judged")
	case *a.Valid:
		fmt.Fprintln(w, "genuine")
	default:
		fmt.Fprintf(w, "refused (%s)\n", a.Reason)
	}
	if text, err := json.MarshalIndent(a.Claims, "", "  "); err == nil && len(a.Claims) > 0 {
		fmt.Fprintf(w, "%s\n", text)
	}
}
