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
)

// mostProjects bounds the projects on the page.
const mostProjects = 50

// projectView is a project on the page: what all of its hosts say together.
type projectView struct {
	functions.ProjectStatus
	Name  string   `json:"name,omitempty"` // by its deployment.json: no host knows it
	Hosts []string `json:"hosts"`
}

func (p *projectView) title() string { return projectTitle(p.Name, p.ID) }

func projectTitle(name, id string) string { return cmp.Or(name, fmt.Sprintf("%.12s…", id)) }

// sick reports whether its calls were refused for something that an operator can mend.
func (p *projectView) sick() bool { return p.Refused > 0 && faults[p.Refusal].Means != "" }

// projectsOf puts together what hosts say of the same projects. Those with trouble come first, then the busy ones.
func projectsOf(all []hostView, names map[string]string) []projectView {
	found := map[string]*projectView{}
	for _, h := range all {
		if h.Status == nil {
			continue
		}
		for _, p := range h.Status.Projects {
			have := found[p.ID]
			if have == nil {
				have = &projectView{ProjectStatus: functions.ProjectStatus{ID: p.ID}, Name: names[p.ID]}
				found[p.ID] = have
			}
			have.Hosts = append(have.Hosts, h.name())
			have.add(&p)
		}
	}
	list := make([]projectView, 0, len(found))
	for _, p := range found {
		list = append(list, *p)
	}
	rank := func(p *projectView) int {
		if p.sick() {
			return 1
		}
		return 0
	}
	slices.SortFunc(list, func(a, b projectView) int {
		return cmp.Or(rank(&b)-rank(&a), cmp.Compare(b.Refused, a.Refused), cmp.Compare(b.Calls, a.Calls), cmp.Compare(b.Accepted, a.Accepted),
			cmp.Compare(b.Bytes, a.Bytes), strings.Compare(a.ID, b.ID))
	})
	return list[:min(len(list), mostProjects)]
}

func (p *projectView) add(o *functions.ProjectStatus) {
	p.Calls, p.Refused, p.Overtaken = p.Calls+o.Calls, p.Refused+o.Refused, p.Overtaken+o.Overtaken
	p.Bytes, p.Accepted = max(p.Bytes, o.Bytes), max(p.Accepted, o.Accepted)
	if o.Sequence >= p.Sequence {
		p.Sequence, p.Deployed, p.Deleted = o.Sequence, o.Deployed, o.Deleted
	}
	if o.RefusedAt.After(p.RefusedAt) {
		p.RefusedAt, p.Refusal = o.RefusedAt, o.Refusal
	}
	p.Last = latest(p.Last, o.Last)
	p.Due, p.Oldest = earliest(p.Due, o.Due), earliest(p.Oldest, o.Oldest)
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// earliest is the first of two instants; a zero one is none.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// maxDeployment bounds deployment.json, in bytes.
const maxDeployment = 1 << 20

// projectNames reads the names of projects from files deployment.json.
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
		if _, err := functions.ParseProjectID(d.ID); err != nil {
			return nil, cli.Usagef("--deployment %s: %w", file, err)
		}
		names[d.ID] = said(d.Name)
	}
	return names, nil
}

// mostLocalProjects bounds the files that projectNamesIn reads.
const mostLocalProjects = 200

// projectNamesIn finds the projects in a directory and in its direct subdirectories. It skips the files of other programs.
func projectNamesIn(dir string) map[string]string {
	below, _ := fs.Glob(os.DirFS(dir), "*/deployment.json") // the pattern is valid
	names := map[string]string{}
	for _, file := range append([]string{"deployment.json"}, below[:min(len(below), mostLocalProjects)]...) {
		file = filepath.Join(dir, file)
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			found, _ := projectNames([]string{file})
			maps.Copy(names, found)
		}
	}
	return names
}

// wanted returns what the ids of the projects begin with that somebody looks for, by name or id. It reports false where there can be none.
func wanted(filter string, names map[string]string) (prefixes []string, some bool) {
	filter = strings.ToLower(strings.TrimSpace(filter))
	if filter == "" {
		return nil, true
	}
	if len(filter) <= 64 && strings.Trim(filter, "0123456789abcdef") == "" {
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

// refusalsOf sums up what the hosts have refused lately.
func refusalsOf(all []hostView) []refusal {
	sums := map[string]int{}
	for _, h := range all {
		if h.Status != nil {
			for code, n := range h.Status.Calls.Outcomes {
				sums[code] += n
			}
		}
	}
	delete(sums, answered)
	list := []refusal{}
	for code, n := range sums {
		list = append(list, refusal{code, n, cmp.Or(faults[functions.Code(code)].Means, harmless[functions.Code(code)])})
	}
	slices.SortFunc(list, func(a, b refusal) int { return cmp.Or(b.Calls-a.Calls, strings.Compare(a.Code, b.Code)) })
	return list[:min(len(list), functions.MostStatus)]
}

// answered is the outcome of calls that a function has answered, with a result or an error.
const answered = "answered"

// harmless has the refusals that callers cause and mend.
var harmless = map[functions.Code]string{
	functions.CodeHashMismatch:    "Callers expect different code than is deployed: give them the new deployment.json",
	functions.CodePromise:         "Callers require a guarantee that the deployed code does not provide",
	functions.CodeProjectNotFound: "Callers request a project that this host does not have",
	functions.CodeStaleSession:    "Normal after a restart: clients retry automatically",
	functions.CodeDuplicate:       "A duplicate call was rejected, so it ran only once",
	functions.CodeQuota:           "The host had no capacity for a project",
}
