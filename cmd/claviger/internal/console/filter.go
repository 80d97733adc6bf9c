package console

import (
	"net/http"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/govern"
)

// eventFilter selects the events of the activity view. An empty text selects all.
type eventFilter struct{ policy, build string }

func filterOf(req *http.Request) eventFilter {
	parameter := func(name string) string { return strings.ToLower(strings.TrimSpace(req.URL.Query().Get(name))) }
	return eventFilter{policy: parameter("policy"), build: parameter("build")}
}

// selectsPolicy reports whether the filter is a policy's whole name, or one of its two parts.
func (f eventFilter) selectsPolicy(name string) bool {
	team, rest, _ := govern.SplitName(name)
	return slices.Contains([]string{"", name, team, rest}, f.policy)
}

// hexDigits matches a text that is the start of an id, or each measurement in a longer text such as a constraint.
var hexDigits = lazyregexp.New(`^[0-9a-f]{4,}$|[0-9a-f]{16,}`)

// selectsBuild reports whether the filter is a build's whole name, or has only beginnings of its ids and measurements.
func (f eventFilter) selectsBuild(name string, hashes ...string) bool {
	if f.build == "" || strings.EqualFold(f.build, name) {
		return true
	}
	prefixes := hexDigits.FindAllString(f.build, -1)
	for _, prefix := range prefixes {
		if !slices.ContainsFunc(hashes, func(hash string) bool { return strings.HasPrefix(hash, prefix) }) {
			return false
		}
	}
	return len(prefixes) > 0
}
