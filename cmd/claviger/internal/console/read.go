package console

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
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
	weakEntries  sync.Map       // the weaknesses of each policyRevision, as a []string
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
		Weak       bool     `json:"weak,omitempty"` // the overview lists weaknesses of the cluster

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
		out.Weaknesses = nodePolicyWeaknesses(out.Cluster)
		out.Health = out.Cluster.Health
		out.Now = v.Target.Now()
		return nil
	})
	if req.Context().Err() == nil { // a request that the browser canceled says nothing about the cluster
		r.updateObserved(func(s *observations) {
			s.recordCluster(out.Cluster, err)
			out.Weak = len(s.clusterWeaknesses()) > 0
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
var takesCluster = lazyregexp.New(`^claviger (cluster (status|may-stop|moves|quotas|machines|policy)|key|policy|repair)\b`)

// getFindings returns the list of problems, based on the most recent observations. It sends no requests itself.
func (r *consoleReader) getFindings(*http.Request) (any, error) {
	select {
	case r.watched <- struct{}{}:
	default:
	}
	names := r.projectNames()
	r.mu.Lock()
	defer r.mu.Unlock()
	return map[string]any{
		"waits":      r.completeCommands(r.observed.findings(time.Now(), names)),
		"weaknesses": r.completeCommands(append(r.observed.clusterWeaknesses(), r.observed.weakPolicies...)),
		"simulated":  r.simulated,
	}, nil
}

// completeCommands returns the findings with commands that are ready to run. The result is never nil, so that its JSON is a list.
func (r *consoleReader) completeCommands(all []finding) []finding {
	completed := []finding{}
	for _, f := range all {
		if takesCluster.MatchString(f.Command) {
			f.Command += r.Cluster.SameCluster()
		} else if r.folder != nil {
			f.Command = r.folder.completeCommand(f)
		}
		if strings.HasPrefix(f.Command, logsCommand) { // no cluster folder has the machine, so that command cannot reach it
			f.Command = ""
			f.Do = strings.TrimSuffix(f.Do, ":") + "."
		}
		completed = append(completed, f)
	}
	return completed
}
