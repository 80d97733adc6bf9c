package audittrail

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ErrCursor means that a cursor is damaged, or belongs to another trail.
var ErrCursor = errors.New("the cursor is not from this audit trail")

// Line is a key release, a number of equal refusals, or a gap, as 'claviger audit --json' prints it.
type Line = line

// Page is what follows a cursor. Only the last page has refusals.
type Page struct {
	Lines    []Line `json:"lines"` // the key releases, oldest first
	Refusals []Line `json:"refusals"`
	Gaps     []Line `json:"gaps"`
	Next     string `json:"next"` // the cursor after this page; it needs no escaping in a URL
	More     bool   `json:"more"` // another page follows now, even if this one is empty
}

// Trail reads the audit trail of a policy as values. Its caller keeps the cursor, and limits the time.
type Trail struct {
	Client Client
	Policy string // its name or id
	Now    func() time.Time

	// Session returns a read statement for the policy's team, and an approver's signature of it.
	Session func(ctx context.Context, team string) (statement string, signature []byte, err error)
}

// Read returns the page after a cursor. The empty cursor is the start of the trail.
func (t Trail) Read(ctx context.Context, cursor string) (Page, error) {
	pager, err := t.Open(ctx)
	if err != nil {
		return Page{}, err
	}
	return pager.Read(ctx, cursor)
}

// Pager reads many pages in a row, with one lookup of the policy and one signature. It does not notice later handovers.
type Pager struct{ session *session }

// Open looks up the policy, and obtains the signature.
func (t Trail) Open(ctx context.Context) (*Pager, error) {
	s := &session{client: t.Client, now: t.Now, which: t.Policy}
	if err := s.fetchPolicy(ctx); err != nil {
		return nil, err
	}
	team, _, _ := govern.SplitName(s.policy.Name)
	statement, signature, err := t.Session(ctx, team)
	if err != nil {
		return nil, err
	}
	s.grant = &grant{Statement: statement, Signature: signature}
	return &Pager{s}, nil
}

// Read is like Trail.Read.
func (p *Pager) Read(ctx context.Context, cursor string) (Page, error) {
	position, err := decodeCursor(cursor)
	if err != nil {
		return Page{}, fmt.Errorf("%w: %w", ErrCursor, err)
	}
	lines, more, err := p.advanceCursor(ctx, position)
	if err != nil {
		return Page{}, err
	}
	next, err := json.Marshal(position)
	if err != nil {
		return Page{}, err
	}
	page := Page{Lines: []Line{}, Refusals: []Line{}, Gaps: []Line{}, Next: base64.RawURLEncoding.EncodeToString(next), More: more}
	for _, l := range lines {
		l = p.session.completeLine(l, position)
		switch l.Outcome {
		case released:
			page.Lines = append(page.Lines, l)
		case refused:
			page.Refusals = append(page.Refusals, l)
		default:
			page.Gaps = append(page.Gaps, l)
		}
	}
	return page, nil
}

// History returns the policy as Open has read it.
func (p *Pager) History() buildmatch.History {
	return buildmatch.History{Policy: &p.session.policy, Events: p.session.history}
}

// advanceCursor returns the lines of the next page, and moves the cursor past them.
func (p *Pager) advanceCursor(ctx context.Context, position *cursor) (lines []line, more bool, err error) {
	s := p.session
	page, err := s.client.Audit(ctx, s.request(position.Trail))
	if isBadCursor(err) {
		return nil, false, fmt.Errorf("%w: %w", ErrCursor, err)
	}
	if err != nil {
		return nil, false, err
	}
	lines, err = pageLines(page)
	if err != nil {
		return nil, false, err
	}
	position.Trail = page.Next
	if page.More {
		return lines, true, nil
	}

	nodes, err := s.client.Refusals(ctx, s.request(api.AuditCursor{}))
	if err != nil {
		return nil, false, err
	}
	lines = append(lines, position.History.advance(s.policy.Epoch, s.history)...)
	return append(lines, position.advanceRefusals(nodes, s.policyCreated())...), false, nil
}

func decodeCursor(text string) (*cursor, error) {
	position := &cursor{Format: cursorFormat}
	if text == "" {
		return position, nil
	}
	if len(text) > maxStateFile {
		return nil, fmt.Errorf("it has %d characters", len(text))
	}
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return nil, err
	}
	if err := decodeFile(raw, cursorFormat, position); err != nil {
		return nil, err
	}
	return position, nil
}

// Request says in words what a workload has obtained or asked for.
func (l Line) Request() string { return describeRequest(l) }

// IsOutage reports whether the line is a gap that ends when a node answers again. Each last page repeats such a gap until then.
func (l Line) IsOutage() bool { return l.Reason == gapNodeSilent }
