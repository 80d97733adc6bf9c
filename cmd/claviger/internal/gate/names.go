package gate

import (
	"slices"

	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// checkNames compares each name that a statement gives with the policy's earlier documents, by their measurements.
func (c *check) checkNames() {
	if c.Statement == nil || c.Statement.Document == nil || c.Source == FromJournal {
		return
	}
	d := c.Statement.Document
	inForce := &govern.Document{}
	var earlier []*govern.Document
	if c.History != nil {
		inForce = c.History.State().Document
		earlier = c.History.Documents()
	}

	givesName := false
	for _, entry := range d.Allow {
		isKept := func(old govern.Alternative) bool { return old.Name == entry.Name && buildmatch.SameCode(old, entry) }
		if entry.Name != "" && !slices.ContainsFunc(inForce.Allow, isKept) {
			givesName = true
			c.warnOfMisleadingName(entry, earlier)
		}
	}
	// The names in force may be outdated, and so may the history with which a new one is compared.
	if givesName && c.Unconfirmed && c.rights.Equal(c.inForce) {
		c.refuse(refusef(CodeUnconfirmed, "a recovery may have lost changes of %s, including names.\n"+
			"Rename its builds after its approvers have confirmed it with 'claviger repair'", c.Reference))
	}
}

func (c *check) warnOfMisleadingName(entry govern.Alternative, earlier []*govern.Document) {
	var wasUsed, hadThisCode bool
	var formerNames []string
	for _, d := range earlier {
		for _, old := range d.Allow {
			sameCode := buildmatch.SameCode(old, entry)
			if old.Name == entry.Name {
				wasUsed = true
				hadThisCode = hadThisCode || sameCode
			} else if old.Name != "" && sameCode {
				formerNames = append(formerNames, old.Name)
			}
		}
	}
	slices.Sort(formerNames)
	for _, name := range formerNames {
		c.Warnings.Addf(WarnMisleadingName, "%s is the SAME code that was called %s", entry.Name, name)
	}
	if wasUsed && !hadThisCode {
		c.Warnings.Addf(WarnMisleadingName, "the name %s has been used for OTHER measurements", entry.Name)
	}
	for _, other := range c.Statement.Document.Allow {
		if other.Name == entry.Name && !wasUsed && isOtherImage(entry, other) {
			c.Warnings.Addf(WarnMisleadingName, "the name %s is given to DIFFERENT code in this document", entry.Name)
		}
	}
}

// isOtherImage reports whether two entries cannot be for one image. That cannot be told across platforms, nor from the one
// measurement of SEV-SNP, which covers the firmware too.
func isOtherImage(a, b govern.Alternative) bool {
	if buildmatch.KindOf(a) != buildmatch.KindOf(b) {
		return false
	}
	if a.SGX != nil {
		return !buildmatch.SameCode(a, b)
	}
	return buildmatch.ImageOf(a) != buildmatch.ImageOf(b)
}
