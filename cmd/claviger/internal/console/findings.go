package console

import (
	"cmp"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/kds/httpapi"
)

// Grades of a wait.
const (
	gradeStops = "stops" // something does not work
	gradeHarms = "harms" // it works, and would not survive the next fault, or not for all
	gradeAsks  = "asks"  // a person has to decide
)

// wait is a cause, with all that waits for it. A symptom is named once, under its cause.
type wait struct {
	Grade   string   `json:"grade"`
	What    string   `json:"what"`
	Why     string   `json:"why,omitempty"`
	For     []string `json:"for,omitempty"` // who waits for it
	Do      string   `json:"do,omitempty"`
	Command string   `json:"command,omitempty"`
}

// site is what was found out last. A part that is nil was not asked, or has not answered yet.
type site struct {
	cluster    *clusterstatus.View
	clusterErr error
	hosts      []hostView
	nodes      []reading // of their admin addresses
	dev        bool      // all daemons are in the process of 'claviger dev'
	changes    []change
	blocked    []wait // workloads that are refused a key version
	unread     string // why some changes may be missing
}

const (
	soon      = 7 * 24 * time.Hour // before collateral ends
	clocksOff = time.Minute
	patience  = 10 * time.Minute // with accepted calls that have not ended
	longTurn  = 5 * time.Second  // for a call to wait for its turn
)

// waits says what waits for what, the worst cause first.
func (s *site) waits(now time.Time, names map[string]string) []wait {
	if s.dev && s.clusterErr != nil {
		return []wait{{gradeStops, "'claviger dev' does not answer.", "", nil, "If it has ended, start it again. This page reconnects automatically.", "claviger dev"}}
	}
	all, down := s.clusterWaits()
	if !down {
		all = append(all, s.databaseWaits()...)
	}
	outage := slices.IndexFunc(all, func(w wait) bool { return len(w.For) > 0 })
	if !down && s.clusterErr == nil {
		all = append(all, s.blocked...)
	}
	all = append(all, s.hostWaits(down, names)...)
	if !down && s.cluster != nil {
		all = append(all, memberWaits(s.cluster, now.Add(s.cluster.Ahead))...)
		all = append(all, certificateWaits(s.cluster, now)...)
		all = append(all, adminWaits(s.cluster, s.nodes)...)
		if s.unread != "" {
			all = append(all, wait{gradeHarms, "This page cannot read all policies.", s.unread, nil, "Changes may wait for your signature, and are not shown here.", ""})
		}
	}
	projects := projectsOf(s.hosts, names)
	if outage >= 0 {
		refused, waiting := 0, 0
		for i := range projects {
			p := &projects[i]
			if p.Accepted > 0 {
				waiting++
			}
			if p.sick() && ofOutage[p.Refusal] {
				refused++
				p.Refused = 0
			}
			p.Accepted, p.Overtaken = 0, 0
		}
		if refused > 0 {
			all[outage].For = append(all[outage].For, count(refused, "project whose calls are refused", "projects whose calls are refused"))
		}
		if waiting > 0 {
			all[outage].For = append(all[outage].For, "asynchronous calls of "+count(waiting, "project", "projects"))
		}
	}
	all = append(all, projectWaits(projects, now)...)
	for _, c := range s.changes {
		all = append(all, c.wait())
	}
	slices.SortStableFunc(all, func(a, b wait) int { return rankOf(a.Grade) - rankOf(b.Grade) })
	for i := range all {
		all[i].Why = sentence(all[i].Why)
	}
	return append([]wait{}, all...)
}

// sentence makes the text of an error one.
func sentence(text string) string {
	if text = strings.TrimSpace(text); text == "" {
		return ""
	}
	first, size := utf8.DecodeRuneInString(text)
	text = string(unicode.ToUpper(first)) + text[size:]
	if !strings.HasSuffix(text, ".") && !strings.HasSuffix(text, "…") {
		text += "."
	}
	return text
}

func rankOf(grade string) int {
	return slices.Index([]string{gradeStops, gradeHarms, gradeAsks}, grade)
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}

// lacking returns the hosts that are not ready for want of one of these parts.
func (s *site) lacking(parts ...string) (names []string) {
	for _, h := range s.hosts {
		if h.Status != nil && !h.Status.Ready && slices.Contains(parts, h.Status.Missing) {
			names = append(names, "function host "+h.name())
		}
	}
	return names
}

// clusterWaits reports whether the cluster is the reason why hosts are not ready.
func (s *site) clusterWaits() (all []wait, down bool) {
	status := "claviger cluster status"
	waiting := s.lacking(httpapi.PartCluster, httpapi.PartQuorum, httpapi.PartDatabase) // a host without the cluster cannot tell them apart at once
	c := s.cluster
	switch {
	case s.clusterErr != nil:
		w := wait{gradeStops, "The cluster is unreachable from this machine.", s.clusterErr.Error(), waiting, "Check the nodes and the network connection to them.", status}
		if slices.ContainsFunc(s.hosts, func(h hostView) bool { return h.Status != nil && h.Status.Ready && !h.Older }) {
			w.Grade, w.Do = gradeHarms, "Function hosts can reach it. Check the network between this machine and the nodes."
			return []wait{w}, false
		}
		return []wait{w}, true
	case c == nil:
		return nil, false
	case c.Ended:
		return []wait{{gradeStops, "The operators have ended this epoch of the cluster. It no longer accepts writes.", "", waiting,
			"Continue with the cluster file of the recovered cluster.", ""}}, true
	case c.Majority != nil && disksStop(c):
		return []wait{{gradeStops, "Too few nodes can write to their disks. The cluster cannot release keys or accept writes.", diskFaults(c),
			append(waiting, "apps that ask for keys"),
			"Do not stop any node: its memory may have the last copy of the keys. Repair the disks or archive servers. If most nodes have failed permanently, see docs/how-to/recovery.md.", status}}, true
	case c.Majority != nil && !*c.Majority:
		return []wait{{gradeStops, "The cluster has lost its quorum. It cannot release keys or accept writes.", "No answer from " + strings.Join(silent(c), ", ") + ".",
			append(waiting, "apps that ask for keys"),
			"Do not stop any running node: its memory may have the last copy of the keys. Repair the machines or the network. If most nodes have exited, read docs/how-to/recovery.md before you start any.", status}}, true
	case c.Majority != nil:
		return []wait{{gradeStops, "The cluster has no leader. It cannot release keys or accept writes.",
			"An election normally takes seconds. If this persists, most nodes have full or broken disks, or cannot reach each other.",
			append(waiting, "apps that ask for keys"),
			"Do not stop any node: its memory may have the last copy of the keys. Check each node's log:", "claviger cluster logs DIR NAME"}}, true
	case len(waiting) > 0 && len(s.lacking(httpapi.PartDatabase)) < len(waiting):
		return []wait{{gradeStops, "Function hosts cannot reach the cluster, although it works.", s.reasonOf(httpapi.PartCluster, httpapi.PartQuorum),
			s.lacking(httpapi.PartCluster, httpapi.PartQuorum), "Check the network between these machines and the nodes.", ""}}, false
	}
	return nil, false
}

// silent returns the slots of the voters that the cluster does without.
func silent(c *clusterstatus.View) (slots []string) {
	for i, m := range c.Members {
		if m.Voter && !c.Health[i].Counts() {
			slots = append(slots, m.Slot)
		}
	}
	return slots
}

// reasonOf is what the first host says that lacks one of these parts.
func (s *site) reasonOf(parts ...string) string {
	for _, h := range s.hosts {
		if h.Status != nil && !h.Status.Ready && slices.Contains(parts, h.Status.Missing) {
			return h.said(strings.TrimPrefix(h.Status.Reason, "not ready: "+h.Status.Missing+": "))
		}
	}
	return ""
}

func (s *site) databaseWaits() []wait {
	waiting := s.lacking(httpapi.PartDatabase)
	if len(waiting) == 0 {
		return nil
	}
	w := wait{gradeStops, "Function hosts cannot use the database.", s.reasonOf(httpapi.PartDatabase), waiting,
		"Check the database in their store setting for free disk space, memory and connectivity. From their network, run:", "pg_isready -d 'URL IN store'"}
	if slices.ContainsFunc(s.hosts, func(h hostView) bool { return h.Status != nil && h.Status.Ready && h.Status.Address != "" }) {
		w.What = "Some function hosts cannot use the database, and others can."
	}
	return []wait{w}
}

// hostWaits is about single hosts. Without the cluster, it does not say that they are busy. One host that has no database, or says so, hides
// nothing about the others.
func (s *site) hostWaits(down bool, names map[string]string) (all []wait) {
	known := map[string]bool{} // names of machines
	var gone []string
	silentFor := map[string]int{}
	for _, h := range s.hosts {
		known[hostname(h.At)] = true
		st := h.Status
		if st == nil {
			all = append(all, wait{gradeStops, "Nothing answers at " + h.name() + ".", h.Problem, nil,
				"The function host has exited, or its admin address is unreachable from here. Check its machine and its log:", "claviger cluster logs DIR NAME"})
			continue
		}
		known[hostname(st.Address)] = true
		for _, p := range st.Hosts {
			if p.Gone {
				silentFor[p.Address] = max(silentFor[p.Address], p.Silent)
			}
		}
		if !st.Ready && !slices.Contains([]string{httpapi.PartCluster, httpapi.PartQuorum, httpapi.PartDatabase}, st.Missing) {
			all = append(all, wait{gradeStops, "The function host " + h.name() + " is not ready.", h.said(strings.TrimPrefix(st.Reason, "not ready: ")), nil, "Check its log:", "claviger cluster logs DIR NAME"})
		}
		if st.Ready && !down {
			all = append(all, h.load(names)...)
		}
		if s.cluster != nil && !h.Older { // hosts follow the calendar of a simulated world
			h.ahead -= s.cluster.Ahead
		}
		if h.ahead.Abs() > clocksOff {
			side := "ahead of"
			if h.ahead < 0 {
				side = "behind"
			}
			all = append(all, wait{gradeHarms, fmt.Sprintf("The clock of %s is %v %s that of this machine.", h.name(), h.ahead.Abs().Round(time.Second), side),
				"Scheduled calls use the host's clock.", nil, "Check the host's time servers and this machine's clock:", "date -u"})
		}
	}
	for _, address := range slices.Sorted(maps.Keys(silentFor)) {
		if !known[hostname(address)] {
			gone = append(gone, fmt.Sprintf("%q, for %d seconds", address, silentFor[address]))
		}
	}
	if len(gone) > 0 {
		all = append(all, wait{gradeHarms, "Function hosts have stopped sending heartbeats.", strings.Join(gone, "; "), nil,
			"The other hosts have taken over their work. Check their machines and logs:", "claviger cluster logs DIR NAME"})
	}
	return all
}

func hostname(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// load says whether the host has room.
func (v *hostView) load(names map[string]string) (all []wait) {
	c, disk := &v.Status.Calls, v.Status.Disk
	if busy := c.Outcomes[string(functions.CodeBusy)]; busy > 0 || (c.Limit > 0 && c.InFlight >= c.Limit) {
		all = append(all, wait{gradeHarms, "The function host " + v.name() + " is at its limit of concurrent calls.", fmt.Sprintf("%d of %d calls are in flight.", c.InFlight, c.Limit),
			[]string{count(busy, "call recently refused as busy", "calls recently refused as busy")},
			"The Functions view shows long-running calls. To add capacity, add hosts or raise max_calls.", ""})
	} else if i := slices.IndexFunc(c.Longest, func(r functions.RunningCall) bool { return r.Waits && r.Millis > longTurn.Milliseconds() }); i >= 0 {
		all = append(all, wait{gradeHarms, "Calls at " + v.name() + " are queued for a long time.", "All function instances are busy. The Functions view shows long-running calls.",
			[]string{fmt.Sprintf("a call of project %s, for %d seconds", projectTitle(names[c.Longest[i].Project], c.Longest[i].Project), c.Longest[i].Millis/1000)}, "", ""})
	}
	if disk.Limit > 0 && disk.Used > disk.Limit/20*19 {
		all = append(all, wait{gradeHarms, "The project storage of " + v.name() + " is full.", fmt.Sprintf("Projects use %d of %d MiB.", disk.Used>>20, disk.Limit>>20), nil,
			"Raise limits.disk_mib in the configuration, or delete projects.", ""})
	}
	return all
}

// fault is a refusal that somebody can mend.
type fault struct {
	Grade, Means, Do string
}

const byLimits = "Its owner can ask for more in project.yaml, up to the limits in the host's configuration."

// faults has the refusals that are not the caller's own doing.
var faults = map[functions.Code]fault{
	functions.CodeStorage:           {gradeStops, "A write to the disk, the database or the cluster failed", "The log of the function host has the reason."},
	functions.CodeStorageRolledBack: {gradeStops, "The data was rolled back", "Restore the latest data. If it is lost, see docs/how-to/backups.md."},
	functions.CodeStorageFull:       {gradeHarms, "A storage limit was reached", "Ask the owner to delete data, or raise limits.project_mib, disk_mib or store_mib."},
	functions.CodeInternal:          {gradeHarms, "The runtime has failed", "The log of the function host has the reason."},
	functions.CodeBusy:              {gradeHarms, "The limit of concurrent calls was reached", "Check for long-running calls."},
	functions.CodeDeadline:          {gradeHarms, "Calls exceeded their time limit", byLimits},
	functions.CodeMemory:            {gradeHarms, "Calls exceeded their memory limit", byLimits},
	functions.CodeSnapshot:          {gradeHarms, "The code exceeds its limit for retained memory", byLimits},
}

// ofOutage has the refusals that come of a cluster or a database that is away or full.
var ofOutage = map[functions.Code]bool{
	functions.CodeStorage: true, functions.CodeStorageFull: true, functions.CodeBusy: true, functions.CodeDeadline: true, functions.CodeInternal: true,
}

// projectWaits is about single projects.
func projectWaits(projects []projectView, now time.Time) (all []wait) {
	by := map[functions.Code][]string{}
	for i := range projects {
		p := &projects[i]
		if p.sick() {
			by[p.Refusal] = append(by[p.Refusal], fmt.Sprintf("project %s: %d of %d calls", p.title(), p.Refused, p.Calls))
		}
		if p.Accepted > 0 && now.Sub(p.Oldest) > patience {
			all = append(all, wait{gradeHarms, fmt.Sprintf("Asynchronous calls of project %s have been queued since %s UTC.", p.title(), p.Oldest.UTC().Format("15:04")), "", []string{fmt.Sprintf("up to %d calls", p.Accepted)},
				"They run one at a time. Check the function host's log for failures.", ""})
		}
		if p.Overtaken > 10 && 4*p.Overtaken > p.Calls {
			all = append(all, wait{gradeHarms, "Calls of project " + p.title() + " wait for commits of other hosts.", "They change the same data at the same time.", []string{fmt.Sprintf("%d conflicting commits", p.Overtaken)},
				"Configure the load balancer to send each project's calls to one host. The request path contains the project id.", ""})
		}
	}
	for _, code := range slices.SortedFunc(maps.Keys(by), func(a, b functions.Code) int { return cmp.Compare(a, b) }) {
		f := faults[code]
		all = append(all, wait{f.Grade, f.Means + ": " + string(code) + ".", "", by[code], f.Do, ""})
	}
	return all
}
