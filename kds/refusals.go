package kds

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// Limits of the refusals that a node remembers.
const (
	maxPolicyRefusalRows = 64
	maxRefusalRows       = 8192 // of all policies
	maxRefusalClauses    = 16   // in one row
)

// senderError is the error of a request under a policy, together with its sender. The sender's evidence is genuine and bound to
// the channel, so nobody can cause a refusal in another machine's name. The error's text is only that of the cause.
type senderError struct {
	error
	policy api.ID
	sender *evidence.Assessment
	kind   string // as in api.AuditRefusal; empty for the name of the operation
	name   string
}

func (e *senderError) Unwrap() error { return e.error }

// withSender attaches the sender to an error, so that finishRequest can count a refusal once, after all retries. The request is nil
// unless it is for a key, a secret or a certificate.
func (c *condition) withSender(err error, sender *evidence.Assessment, request *releaseRequest) error {
	if err == nil || c.policy == nil {
		return err
	}
	e := &senderError{error: err, policy: c.policy.ID, sender: sender}
	if request == nil {
		return e
	}
	e.kind = cmp.Or(request.recordKind, "key")
	if request.recordKind != api.RecordCertificate { // its name is the hash of a new key, so each attempt would take a row
		e.name = request.name
	}
	return e
}

// isRefusal tells a decision against a request from a failure of the cluster.
func isRefusal(err error, code api.Code) bool {
	switch code {
	case api.CodePolicyDenied, api.CodeNotFound, api.CodeNoSecret, api.CodeUnconfirmed, api.CodeDisabled, api.CodeQuota:
		return true
	}
	return errors.Is(err, errRateLimit)
}

// refusalTable counts the requests that this node has refused under policies. It is only in memory, because anybody with an
// enclave can cause refusals, and must not be able to fill the Raft log with them.
type refusalTable struct {
	since      time.Time
	allDropped atomic.Uint64

	mu       sync.Mutex
	rows     map[api.ID][]*refusalRow // by policy, the least recently counted first; no list is empty
	rowCount int
	totals   map[api.ID]refusalTotals // by policy; they outlive the rows
}

type refusalTotals struct{ rowsMade, dropped uint64 }

// refusalKey is what the requests of one row have in common.
type refusalKey struct {
	platform                 api.ID
	tee, measurement, status string
	kind, name               string
	code                     api.Code
	clauses                  string // one on each line
}

type refusalRow struct {
	refusalKey
	number, count uint64
	first, last   time.Time
}

// refusalsStart returns the time at which a node claims to have begun counting. Readers see a gap if their policy is older. So the
// time is after the creation of each existing policy, even if the host has set the clock back to hide a restart.
func refusalsStart(now, newestPolicy time.Time) time.Time {
	earliest := newestPolicy.Add(time.Second)
	if now.Before(earliest) {
		return earliest
	}
	return now
}

func newRefusalTable(now time.Time) *refusalTable {
	return &refusalTable{since: now, rows: map[api.ID][]*refusalRow{}, totals: map[api.ID]refusalTotals{}}
}

// noteError counts the final error of an operation, if it is a refusal under a policy. The client was answered with the given code,
// which is "busy" if the node has withheld its verdict.
func (t *refusalTable) noteError(operation string, err error, answered api.Code) {
	e, ok := errors.AsType[*senderError](err)
	if !ok {
		return
	}
	problem := problemOf(err)
	if !isRefusal(err, problem.Code) {
		return
	}
	claims := e.sender.Verified().Claims()
	t.countRefusal(e.policy, e.sender.Now(), refusalKey{
		platform:    claims.Platform.ID(),
		tee:         string(claims.TEE),
		measurement: string(recordedMeasurement(&claims)),
		status:      string(claims.TCB.Status),
		kind:        cmp.Or(e.kind, operation),
		name:        e.name,
		code:        answered,
		clauses:     strings.Join(failedClauses(problem), "\n"),
	})
}

func failedClauses(p *api.Problem) (clauses []string) {
	for _, f := range p.Failures {
		if len(clauses) < maxRefusalClauses && !slices.Contains(clauses, f.Clause) {
			clauses = append(clauses, f.Clause)
		}
	}
	return clauses
}

// countRefusal counts a request in its row. A new row replaces an old one if there is no space, so that a past flood does not hide
// later refusals.
func (t *refusalTable) countRefusal(policy api.ID, now time.Time, key refusalKey) {
	t.mu.Lock()
	defer t.mu.Unlock()
	rows := t.rows[policy]
	if at := slices.IndexFunc(rows, func(r *refusalRow) bool { return r.refusalKey == key }); at >= 0 {
		row := rows[at]
		row.count++
		row.last = now
		t.rows[policy] = append(slices.Delete(rows, at, at+1), row)
		return
	}

	totals := t.totals[policy]
	totals.rowsMade++
	t.totals[policy] = totals
	t.rows[policy] = append(rows, &refusalRow{refusalKey: key, number: totals.rowsMade, count: 1, first: now, last: now})
	t.rowCount++
	if len(t.rows[policy]) > maxPolicyRefusalRows {
		t.dropRow(policy)
	} else if t.rowCount > maxRefusalRows {
		t.dropRow(t.policyWithMostRows())
	}
}

func (t *refusalTable) policyWithMostRows() (policy api.ID) {
	most := 0
	for id, rows := range t.rows {
		if len(rows) > most {
			most = len(rows)
			policy = id
		}
	}
	return policy
}

// dropRow drops the least recently counted row of the machine that has the most rows under a policy. So a machine that floods the
// policy with invented names drops its own rows.
func (t *refusalTable) dropRow(policy api.ID) {
	rows := t.rows[policy]
	rowsByMachine := map[api.ID]int{}
	most := 0
	for _, r := range rows {
		rowsByMachine[r.platform]++
		most = max(most, rowsByMachine[r.platform])
	}
	at := slices.IndexFunc(rows, func(r *refusalRow) bool { return rowsByMachine[r.platform] == most })

	totals := t.totals[policy]
	totals.dropped += rows[at].count
	t.totals[policy] = totals
	t.allDropped.Add(rows[at].count)
	t.rowCount--
	t.rows[policy] = slices.Delete(rows, at, at+1)
	if len(t.rows[policy]) == 0 {
		delete(t.rows, policy)
	}
}

func (t *refusalTable) refusalsOf(policy api.ID) api.AuditRefusals {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := api.AuditRefusals{Policy: policy, Since: wholeSeconds(t.since), Dropped: t.totals[policy].dropped}
	for _, r := range t.rows[policy] {
		list.Rows = append(list.Rows, describeRefusal(r))
	}
	slices.SortFunc(list.Rows, func(a, b api.AuditRefusal) int { return cmp.Compare(a.Number, b.Number) })
	return list
}

func describeRefusal(r *refusalRow) api.AuditRefusal {
	out := api.AuditRefusal{
		Number:   r.number,
		Kind:     r.kind,
		Name:     r.name,
		Build:    buildOf(r.tee, []byte(r.measurement)),
		Platform: r.platform,
		Status:   r.status,
		Code:     r.code,
		Count:    r.count,
		First:    wholeSeconds(r.first),
		Last:     wholeSeconds(r.last),
	}
	if r.clauses != "" {
		out.Clauses = strings.Split(r.clauses, "\n")
	}
	return out
}

// wholeSeconds gives a time the precision of a record.
func wholeSeconds(t time.Time) time.Time { return time.Unix(t.Unix(), 0).UTC() }
