package console

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/enclave/functions/client"
)

// maxProjects bounds the projects on the page.
const maxProjects = 50

// projectView is a project on the page. It combines the reports of all hosts that have the project.
type projectView struct {
	functions.ProjectStatus
	Name  string   `json:"name,omitempty"` // from its deployment.json; hosts do not know names
	Hosts []string `json:"hosts"`
}

func (p *projectView) title() string { return projectTitle(p.Name, p.ID) }

func projectTitle(name, id string) string { return cmp.Or(name, fmt.Sprintf("%.12s…", id)) }

// hasFault reports whether the project's calls were refused for a reason that an operator can fix.
func (p *projectView) hasFault() bool { return p.Refused > 0 && faults[p.Refusal].Means != "" }

// projectsOf merges the hosts' reports by project. Projects with faults come first, followed by the busiest ones.
func projectsOf(all []hostView, names map[string]string) []projectView {
	found := map[string]*projectView{}
	for _, h := range all {
		if h.Status == nil {
			continue
		}
		for _, p := range h.Status.Projects {
			view := found[p.ID]
			if view == nil {
				view = &projectView{ProjectStatus: functions.ProjectStatus{ID: p.ID}, Name: names[p.ID]}
				found[p.ID] = view
			}
			view.Hosts = append(view.Hosts, h.displayName())
			view.merge(&p)
		}
	}
	list := make([]projectView, 0, len(found))
	for _, p := range found {
		list = append(list, *p)
	}
	rank := func(p *projectView) int {
		if p.hasFault() {
			return 1
		}
		return 0
	}
	slices.SortFunc(list, func(a, b projectView) int {
		return cmp.Or(
			rank(&b)-rank(&a),
			cmp.Compare(b.Refused, a.Refused),
			cmp.Compare(b.Calls, a.Calls),
			cmp.Compare(b.Accepted, a.Accepted),
			cmp.Compare(b.Bytes, a.Bytes),
			strings.Compare(a.ID, b.ID),
		)
	})
	return list[:min(len(list), maxProjects)]
}

// merge adds another host's report of the same project.
func (p *projectView) merge(o *functions.ProjectStatus) {
	p.Calls += o.Calls
	p.Refused += o.Refused
	p.Overtaken += o.Overtaken
	p.Bytes = max(p.Bytes, o.Bytes)
	p.Accepted = max(p.Accepted, o.Accepted) // the number of queued asynchronous calls
	if o.Sequence >= p.Sequence {            // the newest deployment wins
		p.Sequence = o.Sequence
		p.Deployed = o.Deployed
		p.Deleted = o.Deleted
	}
	if o.RefusedAt.After(p.RefusedAt) {
		p.RefusedAt = o.RefusedAt
		p.Refusal = o.Refusal
	}
	p.Last = latest(p.Last, o.Last)
	p.Due = earliest(p.Due, o.Due)
	p.Oldest = earliest(p.Oldest, o.Oldest)
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// earliest returns the earlier of two times, ignoring a zero one.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// maxDeployment bounds deployment.json, in bytes.
const maxDeployment = 1 << 20

// projectNames reads deployment.json files, and returns the projects' names by id.
func projectNames(files []string) (map[string]string, error) {
	names := map[string]string{}
	for _, file := range files {
		info, err := os.Stat(file)
		if err == nil && info.Size() > maxDeployment {
			return nil, cli.Usagef("--deployment %s: it has %d bytes", file, info.Size())
		}
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, &cli.UsageError{Err: err}
		}
		var d struct {
			Name string `json:"project"`
			ID   string `json:"project_id"`
		}
		if err := json.Unmarshal(raw, &d); err != nil || d.Name == "" {
			return nil, cli.Usagef("--deployment %s: this is not a valid deployment.json, which 'claviger fn deploy' writes", file)
		}
		if _, err := client.ParseProjectID(d.ID); err != nil {
			return nil, cli.Usagef("--deployment %s: %w", file, err)
		}
		names[d.ID] = sanitizeReason(d.Name)
	}
	return names, nil
}

// maxLocalProjects bounds the files that projectNamesIn reads.
const maxLocalProjects = 200

// projectNamesIn finds the projects in a directory and in its direct subdirectories. It skips files named deployment.json
// that belong to other programs.
func projectNamesIn(dir string) map[string]string {
	below, _ := fs.Glob(os.DirFS(dir), "*/deployment.json") // the pattern is valid
	names := map[string]string{}
	for _, file := range append([]string{"deployment.json"}, below[:min(len(below), maxLocalProjects)]...) {
		file = filepath.Join(dir, file)
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			found, _ := projectNames([]string{file})
			maps.Copy(names, found)
		}
	}
	return names
}

// matchingPrefixes turns a search for a project's name or id into id prefixes. An empty filter gives no prefixes, which
// stands for all projects. The result canMatch is false if no project can match.
func matchingPrefixes(filter string, names map[string]string) (prefixes []string, canMatch bool) {
	filter = strings.ToLower(strings.TrimSpace(filter))
	if filter == "" {
		return nil, true
	}
	isIDPrefix := len(filter) <= 64 && strings.Trim(filter, "0123456789abcdef") == ""
	if isIDPrefix {
		prefixes = append(prefixes, filter)
	}
	for id, name := range names {
		if strings.Contains(strings.ToLower(name), filter) {
			prefixes = append(prefixes, id)
		}
	}
	slices.Sort(prefixes)
	return prefixes[:min(len(prefixes), functions.MostStatus)], len(prefixes) > 0
}

// refusal counts the refusals for one reason.
type refusal struct {
	Code  string `json:"code"`
	Calls int    `json:"calls"`
	Means string `json:"means,omitempty"`
}

// refusalsOf sums the hosts' recent refusals by reason, with the most frequent first.
func refusalsOf(all []hostView) []refusal {
	sums := map[string]int{}
	for _, h := range all {
		if h.Status != nil {
			for code, n := range h.Status.Calls.Outcomes {
				sums[code] += n
			}
		}
	}
	delete(sums, outcomeAnswered)
	list := []refusal{}
	for code, n := range sums {
		means := cmp.Or(faults[client.Code(code)].Means, callerFaults[client.Code(code)])
		list = append(list, refusal{Code: code, Calls: n, Means: means})
	}
	slices.SortFunc(list, func(a, b refusal) int { return cmp.Or(b.Calls-a.Calls, strings.Compare(a.Code, b.Code)) })
	return list[:min(len(list), functions.MostStatus)]
}

// outcomeAnswered is the outcome of a call that was not refused: the function returned a result or an error.
const outcomeAnswered = "answered"

// callerFaults explains the refusals that callers cause, and that need no action by an operator.
var callerFaults = map[client.Code]string{
	client.CodeHashMismatch:    "Callers expect different code than is deployed: give them the new deployment.json",
	client.CodePromise:         "Callers require a guarantee that the deployed code does not provide",
	client.CodeProjectNotFound: "Callers request a project that this host does not have",
	client.CodeStaleSession:    "Normal in the seconds after a restart: these calls fail with an unknown outcome",
	client.CodeDuplicate:       "A duplicate call was rejected, so it ran only once",
	client.CodeQuota:           "The host had no capacity for a project",
}
