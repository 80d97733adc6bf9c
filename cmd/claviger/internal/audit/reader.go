package audit

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

const pollInterval = 2 * time.Second

// reader prints the lines that follow its cursor.
type reader struct {
	streams *cli.Streams
	session *session
	cursor  *cursor
	filter  filter
	table   table
}

// follow prints new lines until ctx ends, or until an error occurs that needs a person.
func (r *reader) follow(ctx context.Context) error {
	wasOutage := false
	for {
		err := r.printNewLines(ctx)
		_, isOutage := errors.AsType[outageError](err)
		now := r.session.now().UTC().Format(time.RFC3339)
		switch {
		case err != nil && !isOutage:
			return err
		case ctx.Err() != nil:
			return nil
		case isOutage && !wasOutage:
			r.streams.Notice(fmt.Sprintf("%s: the trail cannot be read, and the command keeps trying: %v", now, err))
		case !isOutage && wasOutage:
			r.streams.Notice(now + ": the cluster answers again")
		}
		wasOutage = isOutage
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pollInterval):
		}
	}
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
	r.filter.warnAboutHidden(r.streams)
	r.filter.warnAboutUnknownName(r.streams)
	if err := r.printRefusals(ctx); err != nil {
		return err
	}
	if len(r.table.newBuilds) == 0 {
		return nil
	}
	if err := r.session.lookUpPolicy(ctx); err != nil { // the build may have been allowed a moment ago
		return err
	}
	return r.table.printNewBuilds(r.streams.Out, r.session)
}

func (r *reader) printReleases(ctx context.Context) error {
	for {
		page, err := r.session.nextPage(ctx, r.cursor.Trail)
		badCursor := errors.Is(err, api.ErrMalformed) || hasCode(err, api.CodeBadRequest)
		if badCursor && r.cursor.file != "" {
			return fmt.Errorf("%s: %w\n%s", r.cursor.file, err, newCursorAdvice)
		}
		if err != nil {
			return err
		}
		lines, err := pageLines(page)
		if err != nil {
			return err
		}
		r.cursor.Trail = page.Next
		if err := r.printAndSave(r.filter.selectFromTrail(lines, page.More)); err != nil {
			return err
		}
		if !page.More {
			return nil
		}
	}
}

func (r *reader) printRefusals(ctx context.Context) error {
	nodes, err := r.session.fetchRefusals(ctx)
	if err != nil {
		return err
	}
	if err := ctx.Err(); err != nil { // an interrupt makes the nodes look silent
		return outageError{err}
	}
	lines := r.cursor.advanceRefusals(nodes, r.session.policyCreated())
	return r.printAndSave(r.filter.selectRefusals(lines))
}

// printAndSave prints lines that the cursor has passed, and then saves it. After an error the reader must stop.
func (r *reader) printAndSave(lines []line) error {
	for _, l := range lines {
		l.Policy = r.session.policy.Name
		l.PolicyID = r.session.policy.ID
		if l.Outcome == gap {
			l.Time = r.session.now().UTC().Truncate(time.Second)
		}
		if err := r.printLine(l); err != nil {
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
	return r.table.printLine(r.streams.Out, l)
}
