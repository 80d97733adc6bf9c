// Package buildinfo names the source that a binary was built from.
//
// The go command notes the commit when it builds in a checkout, together with what it finds there: tags, and changes that are
// not committed. So the same commit gives different binaries in a shallow clone. A release is built from git archive instead,
// which writes the commit into commit.txt (see .gitattributes) and reads nothing but the commit.
package buildinfo

import (
	_ "embed"
	"runtime/debug"
	"strconv"
	"strings"
	"time"
)

//go:embed commit.txt
var archived string

// Origin is what a binary knows of its source. The zero value knows nothing.
type Origin struct {
	Version  string // of the module, as Go spells versions; "(devel)" if there is none
	Revision string // the commit, in hexadecimal
	Modified bool   // there were changes beside the commit
}

// Read returns the origin of this binary.
func Read() Origin {
	if o, ok := parse(archived); ok {
		return o
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return Origin{Version: "unknown"}
	}
	return noted(info)
}

// IsPublishedSource reports whether this binary is built from an archive of a commit, or by 'go install' with a version.
// A build in a checkout is neither.
func IsPublishedSource() bool {
	_, isArchive := parse(archived)
	info, ok := debug.ReadBuildInfo()
	return isArchive || (ok && info.Main.Sum != "")
}

// noted is what the go command has found in the checkout.
func noted(info *debug.BuildInfo) Origin {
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

// parse reads what git archive has written: the commit, and its time in seconds since 1970. In a checkout the file has a
// placeholder.
func parse(text string) (Origin, bool) {
	commit, when, _ := strings.Cut(strings.TrimSpace(text), " ")
	seconds, err := strconv.ParseInt(when, 10, 64)
	if err != nil || len(commit) < 40 || strings.Trim(commit, "0123456789abcdef") != "" {
		return Origin{}, false
	}
	at := time.Unix(seconds, 0).UTC().Format("20060102150405")
	return Origin{Version: "v0.0.0-" + at + "-" + commit[:12], Revision: commit}, true
}
