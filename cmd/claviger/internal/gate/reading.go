package gate

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
)

// reading is a document that a person at a terminal must accept before a reopening is signed. No rule can prove that the journals
// were complete, and the policy releases keys as soon as the signatures arrive.
type reading struct {
	document   *govern.Document
	isAccepted bool // so that several keys need only one answer
}

func (r *reading) ask(ctx context.Context, s *cli.Streams) error {
	if r == nil || r.isAccepted || s.JSON || !s.InIsTerminal() {
		return nil
	}
	fmt.Fprintf(s.Err, "The reopening of %s puts this in force:\n", r.document.Policy)
	for _, line := range r.document.Describe() {
		fmt.Fprintln(s.Err, "  "+cli.OneLine(line))
	}
	r.isAccepted = s.AskForYes(ctx, "Type yes if each build, approver and writer belongs there")
	if !r.isAccepted {
		return errors.New(`the reopening was not signed, because the answer was not "yes". First revoke whatever has returned`)
	}
	return nil
}
