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
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// consoleReader collects the data that the page shows. Its get methods serve the routes below /data/.
type consoleReader struct {
	admin.Reader
	lister       admin.Lister
	teams        []string
	hosts, nodes *adminClient
	names        map[string]string // of projects, by id; empty without --deployment
	simulated    bool
	folder       *clusterFolder // nil if the cluster file is not in a cluster folder
	trails       trails
	history      history
	watched      chan struct{} // signalled when a page asks for the overview

	operator ed25519.PrivateKey // if nil, keys that depend on a firmware version are counted but not listed

	mu       sync.Mutex
	observed observations // guarded by mu
}

// updateObserved changes the observations from which getFindings derives its list.
func (r *consoleReader) updateObserved(change func(*observations)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.observed)
}

func newConsoleReader(s *cli.Streams, f *consoleFlags) (*consoleReader, error) {
	hosts, err := newAdminClient("--functions", f.functions)
	if err != nil {
		return nil, err
	}
	nodes, err := newAdminClient("--node", f.nodes)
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
	// The cluster client's notices are discarded, so that the page's requests do not print to the terminal.
	silent := *s
	silent.Err = io.Discard
	r := &consoleReader{
		Reader:  admin.Reader{Streams: s, Cluster: f.cluster, Key: f.key},
		teams:   f.teams,
		hosts:   hosts,
		nodes:   nodes,
		names:   names,
		watched: make(chan struct{}, 1),
	}
	r.Cluster.Streams = &silent
	if f.operator != "" {
		r.operator, err = files.ReadOperator(s, f.operator)
		if err != nil {
			return nil, err
		}
	}
	return r, nil
}

// followDev uses the admin addresses that 'claviger dev' has written beside the cluster file, unless flags name others.
func (r *consoleReader) followDev() {
	file := filepath.Join(filepath.Dir(r.Cluster.ClusterFile()), devAdminFile)
	_, r.observed.dev = readDevAddresses(file)
	if !r.observed.dev {
		return
	}
	if len(r.hosts.addresses) == 0 {
		r.hosts.find = func() []string {
			a, _ := readDevAddresses(file)
			return a.Functions
		}
	}
	if len(r.nodes.addresses) == 0 {
		r.nodes.find = func() []string {
			a, _ := readDevAddresses(file)
			return a.Nodes
		}
	}
}

// projectNames returns the names from --deployment, or else those of the projects in the working directory.
func (r *consoleReader) projectNames() map[string]string {
	if len(r.names) > 0 {
		return r.names
	}
	return projectNamesIn(".")
}

func (r *consoleReader) getCluster(req *http.Request) (any, error) {
	out := struct {
		Cluster *clusterstatus.View          `json:"cluster"`
		Health  []clusterstatus.MemberHealth `json:"health"`
		Now     time.Time                    `json:"now"` // the cluster's time, which may be simulated

		Weaknesses []string `json:"node_policy_weaknesses,omitempty"`

		Operators []string `json:"operators"` // public keys, hex
		Threshold uint64   `json:"threshold"`

		Name          string            `json:"name"`                     // of the cluster, from its manifest
		OperatorNames map[string]string `json:"operator_names,omitempty"` // by public key
		NamesAdvice   string            `json:"names_advice,omitempty"`
	}{}
	err := r.Cluster.WithAnyMember(req.Context(), func(ctx context.Context, v *connect.View) error {
		mandate, err := v.Now.Mandate(v.Manifest)
		if err != nil {
			return err
		}
		out.Operators = nil
		out.Threshold = mandate.Operators.Threshold
		for _, key := range mandate.Operators.Keys {
			out.Operators = append(out.Operators, hex.EncodeToString(key))
		}
		out.Name = v.Manifest.Name
		if r.folder != nil {
			out.OperatorNames, out.NamesAdvice = r.folder.readOperatorNames(out.Operators)
		}
		out.Cluster = clusterstatus.Status(ctx, v)
		if r.operator != nil {
			out.Cluster.ListFirmware(ctx, &r.Cluster, r.operator)
		}
		out.Weaknesses = nil
		for _, text := range out.Cluster.NodePolicyNow {
			out.Weaknesses = append(out.Weaknesses, clusterstatus.WeaknessWarnings(text)...)
		}
		out.Health = out.Cluster.Health
		out.Now = v.Target.Now()
		return nil
	})
	if req.Context().Err() == nil { // a request that the browser canceled says nothing about the cluster
		r.updateObserved(func(s *observations) {
			s.cluster = out.Cluster
			s.clusterErr = err
		})
	}
	return out, err
}

// getFunctions returns the status of the function hosts and of their projects.
func (r *consoleReader) getFunctions(req *http.Request) (any, error) {
	all := r.hosts.readStatuses(req.Context(), nil)
	if req.Context().Err() == nil {
		r.updateObserved(func(s *observations) { s.hosts = all })
	}
	return map[string]any{"hosts": all, "projects": projectsOf(all, r.projectNames()), "refusals": refusalsOf(all)}, nil
}

// getProjects searches for projects by name or id.
func (r *consoleReader) getProjects(req *http.Request) (any, error) {
	found := []projectView{}
	names := r.projectNames()
	if prefixes, canMatch := matchingPrefixes(req.URL.Query().Get("find"), names); canMatch {
		found = projectsOf(r.hosts.readStatuses(req.Context(), prefixes), names)
		found = slices.DeleteFunc(found, func(p projectView) bool { // a host may return projects that were not requested
			return len(prefixes) > 0 && !slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(p.ID, prefix) })
		})
	}
	return map[string]any{"projects": found}, nil
}

// takesCluster matches the commands of findings that need the console's own --cluster and --sim.
var takesCluster = lazyregexp.New(`^claviger (cluster (status|may-stop|moves|quotas)|key|policy|repair)\b`)

// getFindings returns the list of problems, based on the most recent observations. It sends no requests itself.
func (r *consoleReader) getFindings(*http.Request) (any, error) {
	select {
	case r.watched <- struct{}{}:
	default:
	}
	names := r.projectNames()
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.observed.findings(time.Now(), names)
	for i := range all {
		if takesCluster.MatchString(all[i].Command) {
			all[i].Command += r.Cluster.SameCluster()
		} else if r.folder != nil {
			all[i].Command = r.folder.completeCommand(all[i])
		}
	}
	return map[string]any{"waits": all, "simulated": r.simulated}, nil
}

// teamPolicies is a team on the page.
type teamPolicies struct {
	Team     string               `json:"team"`
	Policies []admin.ListedPolicy `json:"policies"`
	Problem  string               `json:"problem,omitempty"`
}

func (r *consoleReader) getPolicies(req *http.Request) (any, error) {
	teams := []teamPolicies{}
	unread := "" // why some pending changes may be missing
	for _, team := range r.teams {
		list, err := r.lister.List(req.Context(), &r.Reader, team)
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
	changes, err := r.readChanges(req.Context(), open)
	if err != nil {
		unread = cli.Plain(err.Error())
	}
	if req.Context().Err() == nil {
		r.updateObserved(func(s *observations) {
			s.changes = changes
			s.unconfirmed = unconfirmedFindings(teams)
			s.unreadReason = unread
		})
	}
	return map[string]any{"teams": teams}, err
}

// maxChanges limits the number of policies whose pending changes are read.
const maxChanges = 20

// withOpenChanges returns the names of the first policies that have open statements. If there are more, leftOut says so.
func withOpenChanges(teams []teamPolicies) (open []string, leftOut string) {
	for _, t := range teams {
		for _, p := range t.Policies {
			if p.Open > 0 {
				open = append(open, p.Name)
			}
		}
	}
	if len(open) <= maxChanges {
		return open, ""
	}
	leftOut = fmt.Sprintf("%d policies have open changes, but this page checks only the first %d. The list of policies shows the others, from %s on.",
		len(open), maxChanges, open[maxChanges])
	return open[:maxChanges], leftOut
}

// readChanges returns the pending changes of the named policies.
func (r *consoleReader) readChanges(ctx context.Context, open []string) (all []pendingChange, err error) {
	if len(open) == 0 {
		return nil, nil
	}
	err = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		for _, name := range open {
			p, events, err := admin.Inspect(ctx, v, name)
			if err != nil {
				return err
			}
			life, err := admin.LifeOf(ctx, v, &p, events)
			if err != nil {
				return err
			}
			all = append(all, changesOf(life)...)
		}
		return nil
	})
	return all, err
}

// getPolicy returns the details of one policy, including the effect that each pending change would have.
func (r *consoleReader) getPolicy(req *http.Request) (any, error) {
	vars := mux.Vars(req)
	which := vars["team"] + "/" + vars["name"]
	out := struct {
		Policy  *admin.Life             `json:"policy"`
		Effects map[string]*admin.Trial `json:"effects"` // by statement
		Problem string                  `json:"effects_problem,omitempty"`

		SameCluster string `json:"same_cluster"` // flags for the commands on the page

		Inventory        *admin.Inventory      `json:"inventory,omitempty"`
		InventoryProblem string                `json:"inventory_problem,omitempty"`
		Secrets          *secretadmin.Overview `json:"secrets,omitempty"`
		SecretsProblem   string                `json:"secrets_problem,omitempty"`
	}{Effects: map[string]*admin.Trial{}, SameCluster: r.Cluster.SameCluster()}
	var p api.Policy
	err := r.Cluster.WithCompliantMember(req.Context(), func(ctx context.Context, v *connect.View) error {
		found, events, err := admin.Inspect(ctx, v, which)
		if err != nil {
			return err
		}
		p = found
		out.Policy, err = admin.LifeOf(ctx, v, &p, events)
		return err
	})
	if err != nil {
		return nil, err
	}
	showFingerprints(out.Policy.Says)
	for _, e := range out.Policy.History {
		showFingerprints(e.Says)
	}

	out.Inventory, err = r.Inventory(req.Context(), &p)
	if err != nil {
		out.InventoryProblem = cli.Plain(err.Error())
	}
	out.Secrets, err = secretadmin.OverviewOf(req.Context(), &r.Reader, p.Name)
	if err != nil {
		out.SecretsProblem = cli.Plain(err.Error())
	}
	for _, open := range p.Open {
		t, err := r.tryProposal(req.Context(), &p, out.Policy.Document, open)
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

var sshKey = lazyregexp.New(`\S+ AAAA[\w+/=]{40,}`)

// showFingerprints replaces the SSH keys in lines by their fingerprints. The page truncates long words, and all keys of one
// type have the same beginning, so they would look identical.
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

var errNoKey = errors.New("only approvers can see who would gain or lose access: start the console with --key")

// tryProposal returns which workloads would gain or lose access through a proposal. It returns nil for a proposal that
// contains no policy document.
func (r *consoleReader) tryProposal(
	ctx context.Context, p *api.Policy, inForce *govern.Document, open api.PolicyProposal,
) (*admin.Trial, error) {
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
	return admin.TrialOf(inForce, st.Document, u), nil
}
