package policy

import (
	"context"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/govern"
)

// completionTimeout limits how long the shell waits for the cluster.
const completionTimeout = 3 * time.Second

// AddCompletions lets the shell complete the argument POLICY of cmd and all its subcommands, and the build of 'policy revoke'.
func AddCompletions(s *cli.Streams, cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		AddCompletions(s, sub)
	}
	usage := strings.Fields(cmd.Use)
	if len(usage) < 2 || strings.Trim(usage[1], "[]") != "POLICY" || cmd.ValidArgsFunction != nil {
		return
	}
	cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		silent := *s
		silent.Err = io.Discard
		cluster := &connect.Flags{Streams: &silent, Cluster: flagText(cmd, "cluster"), Sim: flagText(cmd, "sim"), Timeout: completionTimeout}
		switch {
		case len(args) == 0:
			return policiesInJournals(cluster, keyFiles(cmd)), cobra.ShellCompDirectiveNoFileComp
		case len(args) == 1 && cmd.Name() == "revoke":
			return labelsOfBuilds(cmd.Context(), cluster, args[0]), cobra.ShellCompDirectiveNoFileComp
		case len(args) == 1 && cmd.Name() == "allow":
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return nil, cobra.ShellCompDirectiveDefault
	}
}

func flagText(cmd *cobra.Command, name string) string {
	if f := cmd.Flags().Lookup(name); f != nil {
		return f.Value.String()
	}
	return ""
}

// keyFiles returns the values of --key, which some commands take several times.
func keyFiles(cmd *cobra.Command) []string {
	return strings.Split(strings.Trim(flagText(cmd, "key"), "[]"), ",")
}

// policiesInJournals returns the policies that the user has signed for. The cluster lists its policies only in answer to a signature,
// and a completion must not ask for a passphrase.
func policiesInJournals(cluster *connect.Flags, keys []string) []string {
	file, err := cluster.Pinned()
	if err != nil {
		return nil
	}
	paths := journal.Paths(keys...)
	for _, dir := range []string{".", filepath.Dir(cluster.ClusterFile()), filepath.Join(cluster.Streams.Getenv("HOME"), ".ssh")} {
		found, _ := filepath.Glob(filepath.Join(dir, "*"+journal.Suffix)) // a folder with a pattern in its name only lacks suggestions
		paths = append(paths, found...)
	}
	entries, _ := journal.Statements(cluster.Streams, paths, file.ClusterID) // so does a damaged journal
	names := slices.Sorted(maps.Values(history.Names(entries)))
	return slices.Compact(names)
}

// labelsOfBuilds returns the name, or else the id, of each build that a policy allows.
func labelsOfBuilds(ctx context.Context, cluster *connect.Flags, which string) (labels []string) {
	_ = cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error { // the shell cannot show an error
		_, events, err := admin.Inspect(ctx, v, which)
		if err != nil {
			return err
		}
		for _, entry := range govern.InForce(events).Allow {
			labels = append(labels, buildmatch.Label(entry))
		}
		return nil
	})
	slices.Sort(labels)
	return slices.Compact(labels)
}
