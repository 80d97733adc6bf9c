package audittrail

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
)

// Client is the part of client.Client that reads an audit trail.
type Client interface {
	Policy(ctx context.Context, which string) (api.Policy, error)
	Audit(ctx context.Context, req api.AuditRequest) (api.AuditPage, error)
	Refusals(ctx context.Context, req api.AuditRequest) ([]client.NodeRefusals, error)
}

// session makes authorized calls about one policy.
type session struct {
	cluster *connect.Flags
	client  Client
	close   func()
	now     func() time.Time

	which    string // the policy as the user named it, and its id after the first lookup
	policy   api.Policy
	history  []govern.Event // policy.Steps, parsed
	lookedUp time.Time      // when policy was fetched

	standings map[string]buildmatch.Standing // in history, by build

	keyFile, grantFile string // one of them is set
	grant              *grant // nil until authorize has succeeded
}

func openSession(cluster *connect.Flags, which string) (*session, error) {
	target, err := cluster.Open()
	if err != nil {
		return nil, err
	}
	c, err := target.Client(nil)
	if err != nil {
		return nil, err
	}
	return &session{cluster: cluster, client: c, close: func() { c.Close() }, now: target.Now, which: which}, nil
}

// outageError is a failed call that may succeed when it is repeated.
type outageError struct{ error }

func (e outageError) Unwrap() error { return e.error }

func hasCode(err error, codes ...api.Code) bool {
	problem, ok := errors.AsType[*api.Problem](err)
	return ok && slices.Contains(codes, problem.Code)
}

// call makes one call within --timeout.
func (s *session) call(ctx context.Context, ask func(context.Context) error) error {
	ctx, cancel, err := s.cluster.Bounded(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	err = ask(ctx)
	switch {
	case errors.Is(err, client.ErrOutdated), hasCode(err, api.CodeNodeOutdated):
		return outageError{fmt.Errorf("%w\nThe cluster keeps an audit trail only after all its nodes are upgraded; see docs/how-to/upgrading.md", err)}
	case err == nil, errors.Is(err, api.ErrMalformed), hasCode(err, api.CodeStatement, api.CodeBadRequest, api.CodeNotFound, api.CodeClientOutdated):
		return err
	}
	return outageError{connect.Unreached(err)}
}

// lookUpPolicy fetches the policy's current state.
func (s *session) lookUpPolicy(ctx context.Context) error { return s.call(ctx, s.fetchPolicy) }

func (s *session) fetchPolicy(ctx context.Context) error {
	p, err := s.client.Policy(ctx, s.which)
	if err != nil {
		return err
	}
	history, err := govern.Trace(&p)
	if err != nil {
		return err
	}
	s.policy = p
	s.which = p.ID.String()
	s.history = history
	s.standings = nil
	s.lookedUp = time.Now()
	return nil
}

// policyCreated returns when the policy was created, or zero if the cluster no longer has its first statement.
func (s *session) policyCreated() time.Time {
	if len(s.history) == 0 || s.history[0].Kind != govern.Create {
		return time.Time{}
	}
	return s.policy.Steps[0].Time
}

// authorize obtains a grant for the cluster's current epoch. With an approver's key, it signs one that ends tomorrow.
func (s *session) authorize(ctx context.Context) (err error) {
	if err := s.lookUpPolicy(ctx); err != nil {
		return err
	}
	if s.keyFile != "" {
		const days = 1
		return s.signGrant(ctx, days)
	}
	if s.grant == nil || isRegularFile(s.grantFile) { // a pipe can be read only once
		s.grant, err = readGrant(s.cluster.Streams, s.grantFile)
		if err != nil {
			return err
		}
	}
	if err := s.grant.checkScope(&s.policy, s.now()); err != nil {
		return s.explainRefusedGrant(err)
	}
	return nil
}

func isRegularFile(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular()
}

func (s *session) signGrant(ctx context.Context, days int) error {
	terms := &govern.Statement{
		Claviger: govern.Label,
		Kind:     govern.ReadAudit,
		Cluster:  s.policy.ClusterID,
		Epoch:    s.policy.Epoch,
		Policy:   s.policy.ID,
		Name:     s.policy.Name,
		Expires:  s.now().UTC().AddDate(0, 0, days).Format(time.DateOnly),
	}
	text, err := terms.Marshal()
	if err != nil {
		return err
	}
	if s.grant != nil && s.grant.Statement == string(text) {
		return nil // do not ask for the passphrase again
	}
	signature, err := gate.SignRead(ctx, s.cluster.Streams, s.keyFile, text)
	if err != nil {
		return err
	}
	s.grant = &grant{Format: grantFormat, Statement: string(text), Signature: signature, terms: terms}
	return nil
}

func (s *session) explainRefusedGrant(err error) error {
	return fmt.Errorf("the grant %s is refused: %w\nAsk an approver for a new one, from 'claviger audit grant %s'", s.grantFile, err, s.policy.Name)
}

func (s *session) warnBeforeExpiry(streams *cli.Streams) {
	const notice = 7 * 24 * time.Hour
	if s.grantFile != "" && s.grant.terms.Expired(s.now().Add(notice)) {
		streams.Notice(fmt.Sprintf("warning: the grant %s is valid only through %s", s.grantFile, s.grant.terms.Expires))
	}
}

func (s *session) request(after api.AuditCursor) api.AuditRequest {
	return api.AuditRequest{Statement: s.grant.Statement, Signature: s.grant.Signature, Policy: s.policy.ID, After: after}
}

func (s *session) fetchPage(ctx context.Context, after api.AuditCursor, since int64) (page api.AuditPage, err error) {
	req := s.request(after)
	req.Since = since
	err = s.call(ctx, func(ctx context.Context) (err error) {
		page, err = s.client.Audit(ctx, req)
		return err
	})
	return page, err
}

// nextPage is like fetchPage, but renews a grant that has ended: it signs again, or reads a file that may have been replaced.
func (s *session) nextPage(ctx context.Context, after api.AuditCursor, since int64) (api.AuditPage, error) {
	page, err := s.fetchPage(ctx, after, since)
	if !hasCode(err, api.CodeStatement) {
		return page, err
	}
	if err := s.authorize(ctx); err != nil {
		return page, err
	}
	page, err = s.fetchPage(ctx, after, since)
	if hasCode(err, api.CodeStatement) && s.grantFile != "" {
		return page, s.explainRefusedGrant(err)
	}
	return page, err
}

func (s *session) fetchRefusals(ctx context.Context) (nodes []client.NodeRefusals, err error) {
	err = s.call(ctx, func(ctx context.Context) (err error) {
		nodes, err = s.client.Refusals(ctx, s.request(api.AuditCursor{}))
		return err
	})
	return nodes, err
}

// isBadCursor reports whether a page was refused because of its cursor.
func isBadCursor(err error) bool {
	return errors.Is(err, api.ErrMalformed) || hasCode(err, api.CodeBadRequest)
}

// completeLine adds the policy to a line, and to a gap the time at which it was noticed.
func (s *session) completeLine(l line, position *cursor) line {
	l.Policy = cmp.Or(s.policy.Name, s.which) // an outage can precede the first lookup
	l.PolicyID = cmp.Or(s.policy.ID, position.Trail.Policy)
	if l.Outcome == gap {
		l.Time = s.now().UTC().Truncate(time.Second)
	}
	return l
}
