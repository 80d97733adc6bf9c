package console

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	policyhistory "github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// clusterFolder is the operators' folder around the cluster file.
type clusterFolder struct {
	dir           string
	managementKey string            // the file of --management-key
	specAtStart   *clusterspec.Spec // used while cluster.yaml cannot be read
}

// followFolder takes the machines' addresses from the cluster folder, unless flags name others. The console also works without
// them, so a problem of the folder is only a warning.
func (r *consoleReader) followFolder(managementKey string) {
	dir, err := connect.Folder(r.Cluster.ClusterFile())
	if err != nil {
		return
	}
	if _, err := os.Stat(filepath.Join(dir, clusterspec.File)); err != nil {
		return
	}
	spec, err := clusterspec.Read(dir)
	if err != nil {
		r.Streams.Notice(fmt.Sprintf("warning: the cluster folder is not used: %v", err))
		return
	}
	r.folder = &clusterFolder{dir: dir, managementKey: managementKey, specAtStart: spec}

	for _, daemons := range []*adminClient{r.nodes, r.hosts} {
		if len(daemons.addresses) > 0 {
			continue
		}
		if managementKey == "" { // otherwise the clients have the key already
			if err := useManagementKey(r.Streams, filepath.Join(dir, clusterspec.SetupKeyFile), daemons); err != nil {
				r.Streams.Notice(fmt.Sprintf("warning: the machines of %s are not asked for their metrics: %v. Specify a key with --management-key",
					clusterspec.File, err))
				return
			}
		}
		daemons.find = func() []string { return r.folder.managementURLs(daemons == r.hosts) }
	}
}

// readMachines reads cluster.yaml again, because a machine may be replaced while the console runs.
func (f *clusterFolder) readMachines() []clusterspec.Machine {
	spec, err := clusterspec.Read(f.dir)
	if err != nil {
		return f.specAtStart.Machines()
	}
	return spec.Machines()
}

func (f *clusterFolder) managementURLs(ofFunctionHosts bool) (urls []string) {
	for _, m := range f.readMachines() {
		if m.Functions == ofFunctionHosts {
			urls = append(urls, "https://"+m.Management())
		}
	}
	return urls
}

// logsCommand is the remedy that shows a machine's log.
const logsCommand = "claviger cluster logs DIR NAME"

// completeCommand fills in the placeholders DIR and NAME of a remedy. For a finding about several machines, it returns one line for each.
// If the folder has none of them, the placeholders stay.
func (f *clusterFolder) completeCommand(found finding) string {
	if !strings.HasPrefix(found.Command, "claviger cluster ") || !strings.Contains(found.Command, " DIR") {
		return found.Command
	}
	command, rest, _ := strings.Cut(found.Command, "DIR")
	command += remedy.Path(f.dir)
	flags := ""
	if f.managementKey != "" {
		flags = " --management-key YOUR_ADMIN_KEY" // the console's key may have only the role metrics
	}
	if found.concerns == nil {
		return command + rest + flags
	}
	var lines []string
	for _, m := range f.readMachines() {
		if found.concerns(m) {
			lines = append(lines, command+" "+m.Name+flags)
		}
	}
	return cmp.Or(strings.Join(lines, "\n"), found.Command)
}

func isKeyNode(m clusterspec.Machine) bool { return !m.Functions }

func isFunctionHost(m clusterspec.Machine) bool { return m.Functions }

func (v *hostView) runsOn(m clusterspec.Machine) bool { return m.Management() == v.displayName() }

// readOperatorNames returns the operators' names by public key, and advice if some of the keys have none.
func (f *clusterFolder) readOperatorNames(keys []string) (names map[string]string, advice string) {
	names, err := clusterspec.ReadOperatorNames(f.dir)
	if err != nil {
		return nil, cli.Plain(err.Error())
	}
	if slices.ContainsFunc(keys, func(key string) bool { return names[key] == "" }) {
		advice = "To name an operator, add a line with the key and the name to " + filepath.Join(f.dir, clusterspec.OperatorNamesFile) + "."
	}
	return names, advice
}

// teamsInJournal returns the teams for whose policies a key has signed. The cluster has no list of teams.
func teamsInJournal(s *cli.Streams, key string, cluster api.ID) (teams []string) {
	for _, name := range policyhistory.Names(journal.ReadIntact(s, journal.Paths(key), cluster)) {
		team, _, _ := govern.SplitName(name)
		teams = append(teams, team)
	}
	if len(teams) == 0 {
		s.Notice("warning: the journal of " + remedy.Path(key) + " names no policy of this cluster, so none is shown. Name your team with --team")
	}
	slices.Sort(teams)
	return slices.Compact(teams)
}
