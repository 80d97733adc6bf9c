package audittrail

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// refusingTrail has one node that counts refusals, and one that does not answer.
type refusingTrail struct {
	fakeTrail
	count uint64
}

func (f *refusingTrail) Refusals(context.Context, api.AuditRequest) ([]client.NodeRefusals, error) {
	counted := api.AuditRefusals{Rows: []api.AuditRefusal{{Number: 1, Count: f.count}}}
	return []client.NodeRefusals{{Slot: "a", Server: api.ID{1}, AuditRefusals: counted}, {Slot: "b", Err: errors.New("down")}}, nil
}

func TestPagesContinueAtTheirCursor(t *testing.T) {
	trail := &refusingTrail{fakeTrail: fakeTrail{lines: 2}, count: 3}
	pager := &Pager{newTestReader(t, nil, nil, "").session}
	pager.session.client = trail
	cursor := ""
	readToEnd := func() (lines []Line) {
		for {
			page, err := pager.Read(t.Context(), cursor)
			if err != nil {
				t.Fatalf("read after %q: %v", cursor, err)
			}
			cursor = page.Next
			lines = slices.Concat(lines, page.Lines, page.Refusals, page.Gaps)
			if !page.More {
				return lines
			}
		}
	}
	wantLines(t, readToEnd(), "released:1 released:2 refused:3 node_silent")
	trail.lines = 3
	trail.count = 5
	wantLines(t, readToEnd(), "released:3 refused:2 node_silent")

	trail.failures = []error{api.NewProblem(api.CodeBadRequest, "beyond the end")}
	for _, bad := range []string{cursor, cursor[:40], "e30", "?", strings.Repeat("A", 2*maxStateFile)} {
		if _, err := pager.Read(t.Context(), bad); !errors.Is(err, ErrCursor) {
			t.Errorf("the cursor %.40q gives %v, want ErrCursor", bad, err)
		}
	}
}
