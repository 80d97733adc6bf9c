package fn

import (
	"context"
	"slices"
)

// moveRefusal says why a move cannot go on, and what helps. The same command again would not.
type moveRefusal string

func (r moveRefusal) Error() string { return string(r) }

const (
	errOneSite moveRefusal = "--from and the host of " + projectFile + " lead to the same data, so there is nothing to move\n" +
		"The data is untouched, but nobody can call the project now: run 'claviger fn deploy'"
	errMovedElsewhere moveRefusal = "an earlier move has taken entries from the host of --from, and the host of " + projectFile + " has none of them\n" +
		"The data is untouched. If that move has ended, name the host that has the project now with --from.\n" +
		"If it has not ended, or its host has lost the data, give the command with --back, and then move again"
	errOccupied moveRefusal = "the project has data at the host of " + projectFile + ", from an earlier move or deployment\n" +
		"The data is untouched, but nobody can call the project now. If the host of --from has all that you need, run\n" +
		"'claviger fn delete' for the host of " + projectFile + ", and move again. Otherwise deploy at the host of --from again"
)

// remains is what a host has of a project.
type remains struct {
	Keys    []string // the first ones that are not renamed
	Many    bool     // they are more than a page has
	Renamed string   // the former name of the first renamed key, if there is one
}

// leaving reports whether a move has begun to take the entries. A move renames keys in their order. So a renamed key that is not before
// all others belongs to an old copy.
func (r remains) leaving() bool {
	return r.Renamed != "" && (len(r.Keys) == 0 || r.Renamed < r.Keys[0])
}

// refuseMove compares what two hosts have.
func refuseMove(from, to remains) error {
	firstPage := !to.Many && slices.Equal(to.Keys, from.Keys[:min(len(to.Keys), len(from.Keys))]) // it arrives before anything is renamed
	switch {
	case from.leaving() && len(to.Keys) == 0:
		return errMovedElsewhere
	case from.leaving():
		return nil
	case !firstPage: // entries that were deleted after --back would return
		return errOccupied
	case to.Renamed != "": // that copy may have entries that exist nowhere else, so only the owner deletes it
		return errOccupied
	}
	return nil
}

// compareHosts refuses a move that would mix or lose entries.
func (m *move) compareHosts(ctx context.Context) error {
	from, err := call[remains](ctx, m, m.old, "remains")
	if err != nil {
		return err
	}
	to, err := call[remains](ctx, m, m.new, "remains")
	if err != nil {
		return err
	}
	return refuseMove(from, to)
}
