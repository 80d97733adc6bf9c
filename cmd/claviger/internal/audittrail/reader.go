package audittrail

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
)

const (
	pollInterval    = 2 * time.Second
	historyInterval = time.Minute // between lookups of the policy, which are large
	outageInterval  = time.Hour   // between the gaps of one outage, so that its alert keeps firing
)

// reader prints the lines that follow its cursor.
type reader struct {
	streams *cli.Streams
	session *session
	cursor  *cursor
	filter  filter
	table   table
	output  *outputFile // nil unless the lines are collected in a regular file

	lookedUpFor    map[string]bool // the ids of the builds that had appeared before the policy was last read
	outageReported time.Time       // zero while the cluster answers
}

// follow prints new lines until ctx ends, or until an error occurs that needs a person.
func (r *reader) follow(ctx context.Context) error {
	for {
		err := r.printNewLines(ctx)
		_, isOutage := errors.AsType[outageError](err)
		switch {
		case err != nil && !isOutage:
			return err
		case ctx.Err() != nil:
			return nil
		case isOutage:
			if err := r.reportOutage(err); err != nil {
				return err
			}
		case !r.outageReported.IsZero():
			r.outageReported = time.Time{}
			r.noticeWithTime("the cluster answers again")
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pollInterval):
		}
	}
}

// reportOutage prints a gap. Hosts can cut off a collector while they serve workloads, so silence must not look like an idle cluster.
func (r *reader) reportOutage(cause error) error {
	if time.Since(r.outageReported) < outageInterval {
		return nil
	}
	r.outageReported = time.Now()
	detail := fmt.Sprintf("the trail cannot be read, and the command keeps trying: %.2000v", cause)
	r.noticeWithTime(detail)
	return r.printAndSave([]line{{Outcome: gap, Reason: gapNodeSilent, Detail: detail}})
}

func (r *reader) noticeWithTime(text string) {
	r.streams.Notice(r.session.now().UTC().Format(time.RFC3339) + ": " + text)
}

func (r *reader) printNewLines(ctx context.Context) error {
	if r.session.grant == nil {
		if err := r.session.authorize(ctx); err != nil {
			return err
		}
	}
	r.session.warnBeforeExpiry(r.streams)
	if err := r.printReleases(ctx); err != nil {
		return err
	}
	if err := r.printHandovers(ctx); err != nil {
		return err
	}
	r.filter.warnAboutHidden(r.streams)
	r.filter.warnAboutUnknownName(r.streams)
	if err := r.printRefusals(ctx); err != nil {
		return err
	}
	if len(r.table.newBuilds) == 0 {
		return nil
	}
	return r.table.printNewBuilds(r.streams.Out, r.session)
}

// lookUpIfNew reads the policy again if a build appears for the first time, because it may have been allowed a moment ago. Call it
// before the cursor moves, so that an error loses no line.
func (r *reader) lookUpIfNew(ctx context.Context, ids []string) error {
	isNew := func(id string) bool { return id != "" && !r.lookedUpFor[id] }
	if r.streams.JSON || !slices.ContainsFunc(ids, isNew) {
		return nil
	}
	if err := r.session.lookUpPolicy(ctx); err != nil {
		return err
	}
	if r.lookedUpFor == nil || len(r.lookedUpFor) > maxKnownBuilds {
		r.lookedUpFor = map[string]bool{}
	}
	for _, id := range ids {
		r.lookedUpFor[id] = true
	}
	return nil
}

func (r *reader) printReleases(ctx context.Context) error {
	for {
		page, err := r.session.nextPage(ctx, r.cursor.Trail, r.filter.skipUntil())
		if isBadCursor(err) && r.cursor.file != "" {
			return fmt.Errorf("%s: %w\n%s", r.cursor.file, err, newCursorAdvice)
		}
		if err != nil {
			return err
		}
		lines, err := pageLines(page)
		if err != nil {
			return err
		}
		var ids []string
		for _, l := range lines {
			ids = append(ids, l.BuildID)
		}
		if err := r.lookUpIfNew(ctx, ids); err != nil {
			return err
		}
		r.cursor.Trail = page.Next
		if page.Skipped > 0 {
			r.filter.hide(int(page.Skipped), len(page.Gaps))
			lines = lines[len(page.Gaps):]
		}
		if err := r.printAndSave(r.filter.selectFromTrail(lines, page.More)); err != nil {
			return err
		}
		if !page.More {
			return nil
		}
	}
}

// printHandovers ignores --since, because the gap of a handover never ends.
func (r *reader) printHandovers(ctx context.Context) error {
	if time.Since(r.session.lookedUp) >= historyInterval {
		if err := r.session.lookUpPolicy(ctx); err != nil {
			return err
		}
	}
	return r.printAndSave(r.cursor.History.advance(r.session.policy.Epoch, r.session.history))
}

func (r *reader) printRefusals(ctx context.Context) error {
	nodes, err := r.session.fetchRefusals(ctx)
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil { // an interrupt makes the nodes look silent
		return outageError{err}
	}
	var ids []string
	for _, node := range nodes {
		for _, row := range node.Rows {
			ids = append(ids, buildmatch.IDOfRecord(row.Build))
		}
	}
	if err := r.lookUpIfNew(ctx, ids); err != nil {
		return err
	}
	lines := r.cursor.advanceRefusals(nodes, r.session.policyCreated())
	return r.printAndSave(r.filter.selectRefusals(lines))
}

// printAndSave prints lines that the cursor has passed, and then saves it. After an error the reader must stop.
func (r *reader) printAndSave(lines []line) error {
	for _, l := range lines {
		if err := r.printLine(r.session.completeLine(l, r.cursor)); err != nil {
			return err
		}
	}
	if r.output != nil && len(lines) > 0 {
		if err := r.output.checkNotRotated(r.streams); err != nil {
			return err
		}
	}
	return r.cursor.save(r.streams)
}

func (r *reader) printLine(l line) error {
	r.filter.recordName(l)
	switch {
	case !r.filter.matchesName(l):
		return nil
	case r.streams.JSON:
		return r.streams.PrintJSON(l)
	}
	return r.table.printLine(r.streams.Out, l, r.session)
}
