package console

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// consoleReader asks the cluster for what the page shows.
type consoleReader struct {
	policy.Reader
	teams        []string
	hosts, nodes *hosts
	names        map[string]string // of projects, by id; empty without --deployment
	simulated    bool
	history      history
	watched      chan struct{} // signalled when a page asks for the overview

	operator ed25519.PrivateKey // nil: keys that depend on a firmware are only counted

	mu   sync.Mutex
	last site // guarded by mu
}

// note keeps a part of what was found out, for waits.
func (r *consoleReader) note(change func(*site)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.last)
}

func newConsoleReader(s *cli.Streams, f *consoleFlags) (*consoleReader, error) {
	hosts, err := newHosts("--functions", f.functions)
	if err != nil {
		return nil, err
	}
	nodes, err := newHosts("--node", f.nodes)
	if err != nil {
		return nil, err
	}
	if err := useManagementKey(s, f.managementKey, hosts, nodes); err != nil {
		return nil, err
	}
	names, err := projectNames(f.deployments)
	if err != nil {
		return nil, err
	}
	silent := *s
	silent.Err = io.Discard
	r := &consoleReader{Reader: policy.Reader{Streams: s, Cluster: f.cluster, Key: f.key}, teams: f.teams, hosts: hosts, nodes: nodes, names: names}
	r.Cluster.Streams, r.watched = &silent, make(chan struct{}, 1)
	if f.operator != "" {
		if r.operator, err = cluster.ReadOperator(s, f.operator); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// followDev shows the daemons of a 'claviger dev' beside the cluster file, unless flags name others.
func (r *consoleReader) followDev() {
	file := filepath.Join(filepath.Dir(r.Cluster.ClusterFile()), devAdminFile)
	if _, r.last.dev = readDevAddresses(file); !r.last.dev {
		return
	}
	if len(r.hosts.addresses) == 0 {
		r.hosts.find = func() []string { a, _ := readDevAddresses(file); return a.Functions }
	}
	if len(r.nodes.addresses) == 0 {
		r.nodes.find = func() []string { a, _ := readDevAddresses(file); return a.Nodes }
	}
}

// projectNames are those of --deployment, or else of the projects in the working directory.
func (r *consoleReader) projectNames() map[string]string {
	if len(r.names) > 0 {
		return r.names
	}
	return projectNamesIn(".")
}

func (r *consoleReader) clusterNow(req *http.Request) (any, error) {
	out := struct {
		Cluster *clusterstatus.View          `json:"cluster"`
		Health  []clusterstatus.MemberHealth `json:"health"`
		Now     time.Time                    `json:"now"` // where the cluster is

		Operators []string `json:"operators"` // public keys, hex
		Threshold uint64   `json:"threshold"`
	}{}
	err := r.Cluster.Look(req.Context(), func(ctx context.Context, v *connect.View) error {
		mandate, err := v.Now.Mandate(v.Manifest)
		if err != nil {
			return err
		}
		out.Operators, out.Threshold = nil, mandate.Operators.Threshold
		for _, key := range mandate.Operators.Keys {
			out.Operators = append(out.Operators, hex.EncodeToString(key))
		}
		out.Cluster = clusterstatus.Status(ctx, v)
		if r.operator != nil {
			out.Cluster.ListFirmware(ctx, &r.Cluster, r.operator)
		}
		out.Health, out.Now = out.Cluster.Health, v.Target.Now()
		return nil
	})
	if req.Context().Err() == nil { // or the browser has gone, and this says nothing about the cluster
		r.note(func(s *site) { s.cluster, s.clusterErr = out.Cluster, err })
	}
	return out, err
}

// functions says how the function hosts are, and their projects.
func (r *consoleReader) functions(req *http.Request) (any, error) {
	all := r.hosts.ask(req.Context(), nil)
	if req.Context().Err() == nil {
		r.note(func(s *site) { s.hosts = all })
	}
	return map[string]any{"hosts": all, "projects": projectsOf(all, r.projectNames()), "refusals": refusalsOf(all)}, nil
}

// projects looks for some by name or id.
func (r *consoleReader) projects(req *http.Request) (any, error) {
	found, names := []projectView{}, r.projectNames()
	if prefixes, some := wanted(req.URL.Query().Get("find"), names); some {
		found = projectsOf(r.hosts.ask(req.Context(), prefixes), names)
		found = slices.DeleteFunc(found, func(p projectView) bool { // a host may say more than it is asked
			return len(prefixes) > 0 && !slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(p.ID, prefix) })
		})
	}
	return map[string]any{"projects": found}, nil
}

// waits says what waits for what, as far as the page has asked.
func (r *consoleReader) waits(*http.Request) (any, error) {
	select {
	case r.watched <- struct{}{}:
	default:
	}
	names := r.projectNames()
	r.mu.Lock()
	defer r.mu.Unlock()
	return map[string]any{"waits": r.last.waits(time.Now(), names), "simulated": r.simulated}, nil
}

// teamPolicies is a team on the page.
type teamPolicies struct {
	Team     string           `json:"team"`
	Policies []api.PolicyLine `json:"policies"`
	Problem  string           `json:"problem,omitempty"`
}

func (r *consoleReader) policies(req *http.Request) (any, error) {
	teams, unread := []teamPolicies{}, ""
	for _, team := range r.teams {
		list, err := r.List(req.Context(), team)
		t := teamPolicies{Team: team, Policies: list}
		if err != nil {
			t.Problem = cli.Plain(err.Error())
			unread = "Team " + team + ": " + t.Problem
		}
		teams = append(teams, t)
	}
	open, leftOut := withOpenChanges(teams)
	if unread == "" {
		unread = leftOut
	}
	changes, err := r.changes(req.Context(), open)
	if err != nil {
		unread = cli.Plain(err.Error())
	}
	if req.Context().Err() == nil {
		r.note(func(s *site) { s.changes, s.unread = changes, unread })
	}
	return map[string]any{"teams": teams}, err
}

// mostChanges bounds the policies that are looked into for whom they wait.
const mostChanges = 20

// withOpenChanges returns the names of the first policies that have open statements. If there are more, leftOut says so.
func withOpenChanges(teams []teamPolicies) (open []string, leftOut string) {
	for _, t := range teams {
		for _, p := range t.Policies {
			if p.Open > 0 {
				open = append(open, p.Name)
			}
		}
	}
	if len(open) <= mostChanges {
		return open, ""
	}
	return open[:mostChanges], fmt.Sprintf("%d policies have open changes, but this page checks only the first %d. The list of policies shows the others, from %s on.",
		len(open), mostChanges, open[mostChanges])
}

// changes says whom the open statements of these policies wait for.
func (r *consoleReader) changes(ctx context.Context, open []string) (all []change, err error) {
	if len(open) == 0 {
		return nil, nil
	}
	err = r.Cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		for _, name := range open {
			p, events, err := policy.Inspect(ctx, v, name)
			if err != nil {
				return err
			}
			life, err := policy.LifeOf(&p, events, v.Now.Level)
			if err != nil {
				return err
			}
			all = append(all, changesOf(life)...)
		}
		return nil
	})
	return all, err
}

// policy shows a policy, and what each change that waits would do.
func (r *consoleReader) policy(req *http.Request) (any, error) {
	names := mux.Vars(req)
	which := names["team"] + "/" + names["name"]
	out := struct {
		Policy  *policy.Life             `json:"policy"`
		Effects map[string]*policy.Trial `json:"effects"` // by statement
		Problem string                   `json:"effects_problem,omitempty"`

		Inventory        *policy.Inventory `json:"inventory,omitempty"`
		InventoryProblem string            `json:"inventory_problem,omitempty"`
		Secrets          *secret.Overview  `json:"secrets,omitempty"`
		SecretsProblem   string            `json:"secrets_problem,omitempty"`
	}{Effects: map[string]*policy.Trial{}}
	var p api.Policy
	err := r.Cluster.Believe(req.Context(), func(ctx context.Context, v *connect.View) error {
		found, events, err := policy.Inspect(ctx, v, which)
		if err != nil {
			return err
		}
		p = found
		out.Policy, err = policy.LifeOf(&p, events, v.Now.Level)
		return err
	})
	if err != nil {
		return nil, err
	}
	showFingerprints(out.Policy.Says)
	for _, e := range out.Policy.History {
		showFingerprints(e.Says)
	}
	if out.Inventory, err = r.Inventory(req.Context(), &p); err != nil {
		out.InventoryProblem = cli.Plain(err.Error())
	}
	if out.Secrets, err = secret.OverviewOf(req.Context(), &r.Reader, p.Name); err != nil {
		out.SecretsProblem = cli.Plain(err.Error())
	}
	for _, open := range p.Open {
		t, err := r.effect(req.Context(), &p, open)
		if err != nil {
			out.Problem = cli.Plain(err.Error())
			break
		}
		if t != nil {
			out.Effects[govern.Hash([]byte(open.Statement)).String()] = t
		}
	}
	return out, nil
}

var sshKey = regexp.MustCompile(`\S+ AAAA[\w+/=]{40,}`)

// showFingerprints replaces the SSH keys in lines. The page cuts long words, and all keys of one type begin alike.
func showFingerprints(lines []string) {
	for i, line := range lines {
		lines[i] = sshKey.ReplaceAllStringFunc(line, func(text string) string {
			if key, err := govern.ParseKey(text); err == nil {
				return key.Fingerprint()
			}
			return text
		})
	}
}

var errNoKey = errors.New("only approvers can see who would gain or lose access: start the console with --team and --key")

// effect says who would gain or lose access by a proposal; nil for one without a document.
func (r *consoleReader) effect(ctx context.Context, p *api.Policy, open api.PolicyProposal) (*policy.Trial, error) {
	st, err := govern.Parse([]byte(open.Statement))
	if err != nil || st.Document == nil {
		return nil, err
	}
	if r.Key == "" {
		return nil, errNoKey
	}
	u, err := r.Usage(ctx, p, st.Document)
	if err != nil {
		return nil, err
	}
	return policy.TrialOf(p.Name, u), nil
}
