package verification

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/jsonlines"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/kds/api"
)

// batchLine is one line of batch input. At is RFC 3339 text, or whole seconds since 1970 as a number.
type batchLine struct {
	ID json.RawMessage `json:"id"` // any JSON value; the verdict repeats it unchanged
	Files
	At         json.RawMessage `json:"at"`
	ReportData *api.ReportData `json:"report_data"`

	arrived time.Time
}

// verifyBatch writes a verdict for each line of a file.
func (j *Judge) verifyBatch(ctx context.Context, name string) error {
	return jsonlines.Answer(ctx, j.s, name, func(in jsonlines.Line) func() (any, bool) {
		decide := j.prepareLine(in)
		return func() (verdict any, unjudged bool) {
			v := decide()
			return v, v.Stage == "input"
		}
	})
}

func fixedVerdict(v *Verdict) func() *Verdict { return func() *Verdict { return v } }

// prepareLine decodes a line, and returns a function that computes its verdict on a worker. A line that names standard input
// as a file is verified at once instead. Other lines, or the batch itself, may read standard input too, so it must be
// consumed in the order of the lines.
func (j *Judge) prepareLine(in jsonlines.Line) func() *Verdict {
	if in.Err != nil {
		return fixedVerdict(Refused(fmt.Errorf("line %d: %w", in.N, in.Err)))
	}
	line := &batchLine{arrived: in.Arrived}
	if err := api.DecodeJSON(in.Raw, jsonlines.Max, line); err != nil {
		return fixedVerdict(Refused(fmt.Errorf("line %d is not one JSON object with the known keys: %w", in.N, err)))
	}
	decide := func() *Verdict {
		v := j.judgeLine(line)
		v.ID = line.ID
		return v
	}
	if slices.Contains([]string{line.Quote, line.TCBInfo, line.QEIdentity, line.PCKCRL, line.RootCRL, line.TCBChain, line.AMDCRL}, "-") {
		return fixedVerdict(decide())
	}
	return decide
}

func (j *Judge) judgeLine(line *batchLine) *Verdict {
	quote, err := j.readQuote(line.Files, func(key string) string { return fmt.Sprintf("%q", key) })
	if err != nil {
		return Refused(err)
	}

	want := j.want
	want.ReportData = line.ReportData
	if j.checkUsage(want) != nil {
		return Refused(errors.New(`give either "report_data", without which a copied quote would pass, or --any-report-data-unsafe`))
	}

	// Unquote a JSON string. A number keeps its JSON text.
	text := string(line.At)
	if len(line.At) > 0 && line.At[0] == '"' {
		if err := json.Unmarshal(line.At, &text); err != nil {
			return Refused(err)
		}
	}
	if text == "" || text == "null" {
		return Refused(errors.New(`"at" is missing; write the time to verify at, as in "2026-01-31T12:00:00Z"`))
	}
	at, err := userinput.ParseInstant(text)
	if err != nil {
		return Refused(err)
	}

	collateral, err := line.Parts(j.base, func(name string, as *files.Form[[]byte]) ([]byte, error) {
		return j.cache.read(name, as, line.arrived)
	})
	if err != nil {
		return Refused(err)
	}
	return j.decideFor(want, quote, collateral, at)
}
