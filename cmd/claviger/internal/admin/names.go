package admin

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// ListedBuild is a build in the document in force.
type ListedBuild struct {
	Name    string `json:"name,omitempty"`
	ID      string `json:"id"`
	Entries []int  `json:"entries"` // positions in the document's list allow, counted from 1
}

// BuildsOf returns the builds of a document. An image that runs on several firmwares has one name, and an id for each.
func BuildsOf(d *govern.Document) []ListedBuild {
	builds := []ListedBuild{}
	for i, entry := range d.Allow {
		id := buildmatch.ID(entry)
		at := slices.IndexFunc(builds, func(b ListedBuild) bool { return b.ID == id && b.Name == entry.Name })
		if at < 0 {
			at = len(builds)
			builds = append(builds, ListedBuild{Name: entry.Name, ID: id})
		}
		builds[at].Entries = append(builds[at].Entries, i+1)
	}
	return builds
}

// ParseName checks the name of a build, which may be empty. Messages refer to the argument by the name in where.
func ParseName(where, text string) (string, error) {
	if text == "" {
		return "", nil
	}
	name := strings.TrimSpace(text)
	if err := govern.CheckBuildName(name); err != nil {
		return "", cli.Usagef("%s: %w", where, err)
	}
	return name, nil
}

// documentsOf returns the documents of a history, the newest first.
func documentsOf(history []govern.Event) (documents []*govern.Document) {
	for _, e := range slices.Backward(history) {
		if e.Document != nil {
			documents = append(documents, e.Document)
		}
	}
	return documents
}

// knownName returns the name of a build's code in the first document that lists it. That may be "".
func knownName(build govern.Alternative, documents []*govern.Document) (name string) {
	for _, d := range documents {
		isListed := false
		for _, entry := range d.Allow {
			if buildmatch.SameCode(entry, build) {
				isListed = true
				name = cmp.Or(name, entry.Name)
			}
		}
		if isListed {
			break
		}
	}
	return name
}

// spreadName gives a build's name, if it has one, to every entry for its code, so that one revocation removes them all.
func spreadName(entries []govern.Alternative, build govern.Alternative) []govern.Alternative {
	entries = slices.Clone(entries)
	for i := range entries {
		if build.Name != "" && buildmatch.SameCode(entries[i], build) {
			entries[i].Name = build.Name
		}
	}
	return entries
}

// describeNamedEntries says how each new entry with a name differs from the nearest one in force. A name is only the proposer's
// claim, and a difference is easily missed in a line with four measurements.
func describeNamedEntries(old, d *govern.Document) (says []string) {
	if old == nil {
		return nil
	}
	for _, entry := range d.Allow {
		if entry.Name == "" || hasEntry(old.Allow, entry) {
			continue
		}
		var nearest govern.Alternative
		var fewest []string
		for _, other := range old.Allow {
			differences := describeDifferences(entry, other)
			isNearer := fewest == nil || len(differences) <= len(fewest)
			if buildmatch.KindOf(other) == buildmatch.KindOf(entry) && isNearer {
				nearest = other
				fewest = differences
			}
		}
		if len(fewest) > 0 {
			says = append(says, fmt.Sprintf("compare   %s differs from %s only in:", entry.Name, buildmatch.Label(nearest)))
			says = append(says, fewest...)
		}
	}
	return says
}

func describeDifferences(entry, other govern.Alternative) (lines []string) {
	own := buildmatch.Fields(entry)
	others := buildmatch.Fields(other)
	all := maps.Clone(others)
	maps.Copy(all, own)
	for _, field := range slices.Sorted(maps.Keys(all)) {
		switch value, isSet := own[field]; {
		case !isSet:
			lines = append(lines, fmt.Sprintf("          %s, which it LACKS", field))
		case value != others[field]:
			lines = append(lines, fmt.Sprintf("          %s %s", field, value))
		}
	}
	return lines
}
