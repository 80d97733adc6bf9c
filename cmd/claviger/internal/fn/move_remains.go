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
	errOccupied moveRefusal = "the project has data at the host of " + projectFile + " that the host of --from does not have\n" +
		"The data is untouched. If nobody needs it, run 'claviger fn delete' for the host of " + projectFile + ", and move again.\n" +
		"Otherwise give the command with --back"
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
	case len(from.Keys) == 0 && to.Renamed != "": // the project may have lost its entries, and that copy is all that is left
		return errOccupied
	}
	return nil
}

// clearNewHost refuses a move that would mix or lose entries, and deletes the copy that an earlier move has left at the new host.
func (m *move) clearNewHost(ctx context.Context, key []byte) error {
	from, err := call[remains](ctx, m, m.old, "remains")
	if err != nil {
		return err
	}
	to, err := call[remains](ctx, m, m.new, "remains")
	if err == nil {
		err = refuseMove(from, to)
	}
	for more := 1; more > 0 && err == nil; {
		more, err = call[int](ctx, m, m.new, "discard", key)
	}
	return err
}
