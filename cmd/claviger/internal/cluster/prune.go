package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/prune"
	"github.com/claviger/claviger/kds/api"
)

func clusterPruneCommand(s *cli.Streams) *cobra.Command {
	var f pruneFlags
	cmd := &cobra.Command{
		Use: "prune DIR", Short: "Delete archives of earlier boots that no recovery needs",
		Long: `Each boot of a node leaves an archive in its data directory. Nodes that run with --setup, as in the images, prune their
own. For other nodes and for claviger-archive, run this command on the data directory, which must belong to this cluster
only. It asks the leader for the current members and lists the archives of earlier boots. --delete removes them.

Pruning is safe because a quorum of current voters holds every acknowledged entry. Nothing is removed during a
membership change or after the epoch was stopped, when a recovery may need old archives. Only nodes that satisfy the
node policy are trusted. Archives modified within --idle and all other files, including the wrapped root secrets, are
kept. DIR must contain the archive of a running member; delete the directory of a removed machine manually.

After a recovery with --accept-lost-entries, copy the old archives elsewhere if you may need them, because this command
deletes them, including the last two that a node with --setup keeps.`,
		Example: `  claviger cluster prune --cluster cluster.json /var/lib/claviger
  claviger cluster prune --cluster cluster.json --delete /var/lib/claviger`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), s, args[0]) },
	}
	flags := cmd.Flags()
	flags.BoolVar(&f.remove, "delete", false, "delete the archives instead of only listing them")
	flags.DurationVar(&f.idle, "idle", 24*time.Hour, "keep archives that were written to within this `duration`")
	f.cluster.Register(s, flags)
	return cmd
}

type pruneFlags struct {
	cluster connect.Flags
	remove  bool
	idle    time.Duration
}

// pruneResult is the output of 'cluster prune'.
type pruneResult struct {
	Directory string          `json:"directory"`
	Epoch     uint64          `json:"epoch"`
	Archives  []prune.Archive `json:"archives"`
	Ended     int             `json:"ended"`       // number of archives that no recovery can need
	Bytes     int64           `json:"ended_bytes"` // total size of those archives
	Deleted   bool            `json:"deleted"`
}

func (f *pruneFlags) run(ctx context.Context, s *cli.Streams, dir string) error {
	if f.idle < 0 {
		return cli.Usagef("--idle %s: use a duration of zero or more, such as 24h", f.idle)
	}
	archives, err := prune.Survey(dir)
	if err != nil {
		return err
	}
	if len(archives) == 0 {
		return cli.Usagef("there is no archive in %s: specify the data directory of a node, or of claviger-archive", dir)
	}
	return f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		current, err := requireSettled(v.FromLeader(ctx))
		if err != nil {
			return err
		}
		p := &pruneResult{Directory: dir, Epoch: current.Epoch, Archives: archives}
		if err := p.classifyArchives(current.Members, time.Now().Add(-f.idle)); err != nil {
			return err
		}
		if f.remove {
			if err := prune.Remove(p.Archives); err != nil {
				return err
			}
			p.Deleted = true
		}
		return s.Print(p, p.write)
	})
}

// requireSettled returns c, and an error unless c shows that the archives of earlier boots are no longer needed. That
// requires a report from the leader of an epoch that has not ended, in which every slot has a voter and every voter has a
// slot.
func requireSettled(c api.Cluster) (api.Cluster, error) {
	// Only the leader reports lags, so a lag shows that c comes from the leader itself.
	isFromLeader := slices.ContainsFunc(c.Members, func(m api.Member) bool { return m.Leader && m.Lag != nil })
	if !c.Ended && !isFromLeader {
		return c, errors.New("the leader does not answer, so the current members are unknown; nothing was deleted")
	}
	return c, prune.CheckSettled(c)
}

// classifyArchives records for each archive why it must be kept, and counts the archives that can be deleted.
func (p *pruneResult) classifyArchives(members []api.Member, idleSince time.Time) error {
	isRecent := func(a prune.Archive) bool { return a.Written.After(idleSince) }
	belongsToCluster := prune.Judge(p.Archives, members, isRecent)
	if !belongsToCluster {
		return cli.Usagef("no archive in %s belongs to a running member; check that the directory belongs to this cluster. Nothing was deleted", p.Directory)
	}
	for _, a := range p.Archives {
		if a.Keep == "" {
			p.Ended++
			p.Bytes += a.Bytes
		}
	}
	return nil
}

func (p *pruneResult) write(w io.Writer) {
	for _, a := range p.Archives {
		status := a.Keep
		if status == "" {
			status = "ended"
		}
		fmt.Fprintf(w, "%-64s %10.1f MiB  written %s  %s\n", a.Name, float64(a.Bytes)/(1<<20), a.Written.UTC().Format(time.RFC3339), status)
	}
	outcome := "give --delete"
	switch {
	case p.Ended == 0:
		outcome = "nothing to delete"
	case p.Deleted:
		outcome = "deleted"
	}
	fmt.Fprintf(w, "\n%d of %d archives are from earlier boots, %.1f MiB: %s\n", p.Ended, len(p.Archives), float64(p.Bytes)/(1<<20), outcome)
}
