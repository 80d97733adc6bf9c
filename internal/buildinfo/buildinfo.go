// Package buildinfo identifies the source that a binary was built from.
//
// When the go command builds in a checkout, it embeds the commit in the binary, together with details of that checkout: its tags,
// and whether it has uncommitted changes. So the same commit can give a different binary in a shallow clone. To be reproducible,
// a software release is built from the output of git archive instead. That depends only on the commit, and has the commit's ID in
// commit.txt (see .gitattributes).
package buildinfo

import (
	_ "embed"
	"runtime/debug"
	"strconv"
	"strings"
	"time"
)

//go:embed commit.txt
var archivedCommit string

// Origin identifies the source of a binary. The zero value means that it is unknown.
type Origin struct {
	Version  string // the module's version in Go's syntax, or "(devel)"
	Revision string // the commit, in hexadecimal
	Modified bool   // the checkout had uncommitted changes
}

// Read returns the origin of this binary.
func Read() Origin {
	if o, ok := parseArchivedCommit(archivedCommit); ok {
		return o
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Origin{Version: "unknown"}
	}
	return originFromBuildInfo(info)
}

// IsPublishedSource reports whether this binary was built from an archive of a commit, or by 'go install' with a version. It is
// false for a build in a checkout.
func IsPublishedSource() bool {
	_, isArchive := parseArchivedCommit(archivedCommit)
	info, ok := debug.ReadBuildInfo()
	return isArchive || (ok && info.Main.Sum != "")
}

// originFromBuildInfo returns the origin that the go command has embedded.
func originFromBuildInfo(info *debug.BuildInfo) Origin {
	o := Origin{Version: info.Main.Version}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			o.Revision = s.Value
		case "vcs.modified":
			o.Modified = s.Value == "true"
		}
	}
	return o
}

// parseArchivedCommit parses what git archive has written to commit.txt: the commit, and its Unix time. It returns false for the
// placeholder that the file holds in a checkout.
func parseArchivedCommit(text string) (Origin, bool) {
	commit, when, _ := strings.Cut(strings.TrimSpace(text), " ")
	seconds, err := strconv.ParseInt(when, 10, 64)
	if err != nil || len(commit) < 40 || strings.Trim(commit, "0123456789abcdef") != "" {
		return Origin{}, false
	}
	at := time.Unix(seconds, 0).UTC().Format("20060102150405")
	return Origin{Version: "v0.0.0-" + at + "-" + commit[:12], Revision: commit}, true
}
