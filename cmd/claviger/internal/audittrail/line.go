package audittrail

import (
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
)

// The outcomes of a line.
const (
	released = "released"
	refused  = "refused"
	gap      = "gap"
)

// line is a key release, a number of equal refusals, or a gap. docs/reference/audit.md describes its JSON form.
type line struct {
	Time     time.Time `json:"time"` // of the release, of the last refusal, or at which the gap was noticed
	Outcome  string    `json:"outcome"`
	Policy   string    `json:"policy"`
	PolicyID api.ID    `json:"policy_id,omitzero"` // unknown if the cluster has never answered

	// Releases and refusals.
	Kind    string    `json:"kind,omitempty"`
	Name    string    `json:"name,omitempty"`
	BuildID string    `json:"build_id,omitempty"`
	Build   api.Build `json:"build,omitzero"`
	Machine api.ID    `json:"machine,omitzero"`
	TCB     string    `json:"tcb,omitempty"`

	// Releases.
	Purpose    string  `json:"purpose,omitempty"`
	Version    uint64  `json:"version,omitempty"`
	Generation uint64  `json:"generation,omitempty"`
	Epoch      uint64  `json:"epoch,omitempty"` // also of a recovery's gap
	Number     uint64  `json:"number,omitempty"`
	Leaf       *uint64 `json:"leaf,omitempty"`
	Record     []byte  `json:"record,omitempty"`
	Opening    api.ID  `json:"opening,omitzero"`

	// Refusals, and gaps among them.
	Node      string    `json:"node,omitempty"`
	Count     uint64    `json:"count,omitempty"`
	Code      api.Code  `json:"code,omitempty"`
	Clauses   []string  `json:"clauses,omitempty"`
	FirstTime time.Time `json:"first_time,omitzero"`

	// Gaps.
	Reason string    `json:"reason,omitempty"`
	Detail string    `json:"detail,omitempty"`
	First  uint64    `json:"first,omitempty"`
	Last   uint64    `json:"last,omitempty"`
	Until  time.Time `json:"until,omitzero"` // when the gap ended, if that is known
}

// releaseLine spells out a record. 'audit verify' compares saved lines with its result, so a member must keep its value in
// later versions.
func releaseLine(from api.AuditLine) (line, error) {
	record, err := api.ParseRecord(from.Record)
	if err != nil {
		return line{}, err
	}
	policyID, err := api.ParseID(strings.TrimPrefix(record.Constraint, "POLICY:"))
	if err != nil {
		return line{}, fmt.Errorf("the record belongs to no policy: %w", err)
	}
	build := record.Build()
	l := line{
		Time:       time.Unix(record.Time, 0).UTC(),
		Outcome:    released,
		PolicyID:   policyID,
		Name:       record.Name,
		BuildID:    buildmatch.IDOfRecord(build),
		Build:      build,
		Machine:    record.Platform,
		TCB:        record.Status,
		Version:    record.Counter,
		Generation: record.Generation,
		Epoch:      record.Epoch,
		Number:     from.Number,
		Leaf:       &from.Index,
		Record:     from.Record,
		Opening:    from.Opening,
	}
	switch record.Purpose {
	case api.RecordSecret:
		l.Kind = "secret"
	case api.RecordCertificate:
		l.Kind = "certificate"
	default:
		l.Kind = "key"
		l.Purpose = record.Purpose
	}
	return l, nil
}

// pageLines returns the gaps and the releases of a page, in the trail's order.
func pageLines(page api.AuditPage) (lines []line, _ error) {
	for _, g := range page.Gaps {
		lines = append(lines, line{Outcome: gap, Reason: g.Reason, Detail: describeGap(g), First: g.First, Last: g.Last, Epoch: g.Epoch})
	}
	for _, from := range page.Lines {
		l, err := releaseLine(from)
		if err != nil {
			return nil, err
		}
		lines = append(lines, l)
	}
	return lines, nil
}

func describeGap(g api.AuditGap) string {
	switch {
	case g.Reason == api.GapBeforeTrail:
		return "the policy is older than its audit trail, so earlier key releases are not listed"
	case g.Reason == api.GapEvicted && g.First == 0:
		return fmt.Sprintf("key releases up to number %d were evicted to make space", g.Last)
	case g.Reason == api.GapEvicted:
		return fmt.Sprintf("key releases %d to %d were evicted to make space", g.First, g.Last)
	case g.Reason == api.GapRecovery && g.LossAccepted:
		return fmt.Sprintf("epoch %d began with a recovery that lost entries: key releases after its snapshot or archive are missing", g.Epoch)
	case g.Reason == api.GapRecovery:
		return fmt.Sprintf("epoch %d began with a recovery: key releases are missing here if it used outdated disks", g.Epoch)
	}
	return fmt.Sprintf("key releases may be missing here, for the reason %q", g.Reason)
}
