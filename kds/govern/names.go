package govern

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// LevelNames is the feature level from which an entry may have a name.
const LevelNames = 20

// The state machine relies on these patterns, so they never change.
var (
	buildName = lazyregexp.New(`^[a-z][a-z0-9._-]{0,62}$`)
	likeAnID  = lazyregexp.New(`^[0-9a-f]{8,}$`)
)

// CheckBuildName returns an error unless a text may be the name of an entry. A valid name is safe in a terminal, a shell and a
// web page, has no letters of other alphabets, and cannot be mistaken for a build's id or a hash.
func CheckBuildName(name string) error {
	if !buildName.MatchString(name) {
		return fmt.Errorf("%+.70q is not a name for a build; write up to 63 of a-z, 0-9, '.', '_' and '-', "+
			"and begin with a letter, as in orders-1.4.2", name)
	}
	if likeAnID.MatchString(name) {
		return fmt.Errorf("the name %s could be mistaken for a build's id; add a word, as in orders-%[1]s", name)
	}
	return nil
}

// Unnamed returns the alternative without its name. Both allow the same.
func (a Alternative) Unnamed() Alternative {
	a.Name = ""
	return a
}

func (a *Alternative) checkName() error {
	if a.Name == "" {
		return nil
	}
	return CheckBuildName(a.Name)
}

// HasNames reports whether an entry has a name. Builds before feature level 20 cannot read such a document.
func (d *Document) HasNames() bool {
	return slices.ContainsFunc(d.Allow, func(a Alternative) bool { return a.Name != "" })
}
