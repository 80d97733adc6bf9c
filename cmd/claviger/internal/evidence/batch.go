package evidence

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/jsonlines"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/policy"
)

// request is one line of a batch.
type request struct {
	ID     json.RawMessage // any JSON value; the answer repeats it unchanged
	Kind   string
	Files  map[string]string
	At     *string
	Demand map[string]json.RawMessage // the values that the caller requires of the evidence, by name
}

// maxDepth limits the JSON nesting of a line. Only an id can need more than 3 levels.
const maxDepth = 32

// parse decodes one line. It refuses unknown and duplicate keys, because ignoring one could skip a check that the caller
// intended. It sets r.ID first, so that the answer to a malformed request can still carry the id.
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
	Valid  *bool           `json:"valid"` // null if the kind of evidence is only parsed
	Reason string          `json:"reason,omitempty"`
	Detail string          `json:"detail,omitempty"`
	Claims map[string]any  `json:"claims,omitempty"`

	usageErr error // set if the request itself is wrong, rather than the evidence
}

// reasons maps errors to the machine-readable reason of an answer. The first match applies.
var reasons = []struct {
	err  error
	name string
}{
	{errDebug, "debug"},
	{errReportData, "report_data"},
	{errNonce, "nonce"},
	{errUserData, "user_data"},
	{errVMPL, "vmpl"},
	{errMinTCB, "min_tcb"},
	{errPCRs, "pcrs"},
	{errNotQuoted, "pcr_selection"},
	{errPublicKey, "public_key"},

	{snp.ErrShort, "truncated"},
	{snp.ErrTrailing, "trailing_bytes"},
	{snp.ErrVersion, "version"},
	{snp.ErrAlgorithm, "algorithm"},
	{snp.ErrReserved, "reserved"},
	{snp.ErrEarly, "not_yet_valid"},
	{snp.ErrExpired, "expired"},
	{snp.ErrRevoked, "revoked"},
	{snp.ErrCRLExpired, "crl_expired"},
	{snp.ErrCRL, "crl"},
	{snp.ErrKeyKind, "key_kind"},
	{snp.ErrSignature, "signature"},
	{snp.ErrTCB, "tcb"},
	{snp.ErrChipID, "chip_id"},
	{snp.ErrProduct, "product"},
	{snp.ErrChain, "chain"},

	{azure.ErrShort, "truncated"},
	{azure.ErrTrailing, "trailing_bytes"},
	{azure.ErrMagic, "magic"},
	{azure.ErrVersion, "version"},
	{azure.ErrRuntimeData, "runtime_data"},
	{azure.ErrVMPL, "vmpl"},
	{azure.ErrQuoteShort, "truncated"},
	{azure.ErrQuoteTrailing, "trailing_bytes"},
	{azure.ErrQuoteMagic, "magic"},
	{azure.ErrQuoteType, "quote_type"},
	{azure.ErrQuoteSignature, "quote_signature"},
	{azure.ErrSelection, "pcr_selection"},
	{azure.ErrPCRs, "pcrs"},

	{nitro.ErrTruncated, "truncated"},
	{nitro.ErrTrailing, "trailing_bytes"},
	{nitro.ErrAlgorithm, "algorithm"},
	{nitro.ErrPayload, "payload"},
	{nitro.ErrChain, "chain"},
	{nitro.ErrExpired, "expired"},
	{nitro.ErrEarly, "not_yet_valid"},
	{nitro.ErrSignature, "signature"},
}

// reasonFor returns the machine-readable reason for a refusal. For Intel's evidence, it is the verification stage that failed.
func reasonFor(err error) string {
	for _, r := range reasons {
		if errors.Is(err, r.err) {
			return r.name
		}
	}
	if e, ok := errors.AsType[*attest.Error](err); ok {
		return string(e.Stage)
	}
	if denied, ok := errors.AsType[*policy.Denied](err); ok && denied.Failures[0].Reason == policy.ReasonDebug {
		return "debug"
	} else if ok {
		return denied.Failures[0].Clause
	}
	return "input"
}

// evaluate verifies the evidence of a request. It uses now as the verification time unless the request specifies one.
func (r *request) evaluate(now time.Time) answer {
	k, j, err := r.prepareJob(now)
	if err != nil {
		return answer{ID: r.ID, Valid: new(false), Reason: "input", Detail: err.Error(), usageErr: err}
	}

	claims, err := k.verify(j)
	a := answer{ID: r.ID, Claims: claims}
	if err != nil {
		a.Valid = new(false)
		a.Reason = reasonFor(err)
		a.Detail = explainMisplacedCertificates(j.files, err).Error()
	} else if !k.parseOnly {
		a.Valid = new(true)
	}
	return a
}

// prepareJob looks up the request's kind of evidence, parses its time and demand, and reads its files.
func (r *request) prepareJob(now time.Time) (*kind, *job, error) {
	k := findKind(r.Kind)
	if k == nil {
		return nil, nil, fmt.Errorf("unknown kind of evidence %q: take one of %s", r.Kind, strings.Join(kindNames(), ", "))
	}

	j := &job{now: now, explicitTime: r.At != nil}
	var err error
	if r.At != nil {
		j.now, err = userinput.ParseInstant(*r.At)
		if err != nil {
			return nil, nil, err
		}
	}
	j.demand, err = parseDemand(k, r.Demand)
	if err != nil {
		return nil, nil, err
	}
	if r.Files["root"] == "" { // this is no test vector, so a check must not be left out
		k = &kind{name: k.name, parts: k.partsForVerdict(), verify: k.verify, parseOnly: k.parseOnly}
	}
	j.files, err = readParts(k, r.Files)
	if err != nil {
		return nil, nil, err
	}
	return k, j, nil
}

// verifyBatch answers each line of a file, in order. A malformed line gets an answer like any other, and does not make the
// batch fail.
func verifyBatch(ctx context.Context, s *cli.Streams, name string) error {
	return jsonlines.Answer(ctx, s, name, func(line jsonlines.Line) func() (any, bool) {
		r := new(request)
		inputErr := line.Err
		if inputErr == nil {
			inputErr = r.parse(line.Raw)
		}
		// The result unjudged is always false, because true would make the whole batch fail.
		return func() (_ any, unjudged bool) {
			if inputErr != nil {
				return answer{ID: r.ID, Valid: new(false), Reason: "input", Detail: inputErr.Error()}, false
			}
			return r.evaluate(time.Now()), false
		}
	})
}
