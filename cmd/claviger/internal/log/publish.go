package log

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/tiles"
)

func logPublishCommand(s *cli.Streams) *cobra.Command {
	f := &publishFlags{}
	cmd := &cobra.Command{
		Use: "publish DIR", Short: "Publish the transparency log as static files",
		Long: `Updates the log in DIR from the nodes. Any web server can serve DIR, and need not be trusted. The log uses the C2SP
tlog-tiles format and contains only commitments, which reveal nothing but the number of key releases.

If the cluster has signed two inconsistent logs, the command saves the proof in DIR and fails.

DIR/metrics.txt has the published size. Let Prometheus scrape it, so that an alert fires if publishing falls behind.

--witnesses takes a C2SP witness policy. A log head is then published only after a quorum of witnesses has cosigned it.
Witnesses need the key from 'claviger log key', which changes after each recovery.`,
		Example: `  claviger log publish /srv/log --cluster cluster.json --every 10s
  claviger log publish /srv/log --cluster cluster.json --witnesses witnesses.txt`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), s, args[0]) },
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.witnesses, "witnesses", "", "`file` with the witnesses and their quorum")
	cmd.Flags().DurationVar(&f.every, "every", 0, "keep running, and publish new entries at this `interval`")
	return cmd
}

type publishFlags struct {
	cluster   connect.Flags
	witnesses string
	every     time.Duration
}

func (f *publishFlags) run(ctx context.Context, s *cli.Streams, dir string) error {
	t, err := f.cluster.Open()
	if err != nil {
		return err
	}
	p := &tiles.Publisher{ClusterID: t.File.ClusterID, IdentityKey: t.File.IdentityKey, Dir: dir, Web: &http.Client{Timeout: connect.WebTimeout}}
	p.Witnesses, err = connect.ReadWitnessPolicy(s, f.witnesses)
	if err != nil {
		return err
	}
	return cli.Repeat(ctx, s, f.every, func() error {
		nodes, closeAll, err := f.connectNodes(ctx)
		if err != nil {
			return err
		}
		defer closeAll()
		log, err := p.Publish(ctx, nodes)
		if err != nil {
			return err
		}
		if err := writeMetrics(dir, log.Size); err != nil {
			return err
		}
		if log.New == 0 && f.every > 0 { // when repeating, report only rounds with new entries
			return nil
		}
		out := publishResult{
			logSummary: logSummary{Epoch: log.Epoch, Size: log.Size, New: log.New, Root: log.Root},
			Witnessed:  log.Witnessed,
			Silent:     log.Silent,
		}
		return s.Print(out, out.printText)
	})
}

// writeMetrics stores the size of the published log in Prometheus's text format. Only the publisher knows that size: anybody may
// fetch leaves, so a node cannot tell which have been published.
func writeMetrics(dir string, size int64) error {
	const format = `# HELP claviger_log_published_leaves Size of the published transparency log.
# TYPE claviger_log_published_leaves gauge
claviger_log_published_leaves %d
`
	return durable.Replace(filepath.Join(dir, "metrics.txt"), fmt.Appendf(nil, format, size), 0o644)
}

// connectNodes returns a client for each member of the cluster, and a function that closes them all.
func (f *publishFlags) connectNodes(ctx context.Context) (nodes []tiles.Node, closeAll func(), err error) {
	var clients []*client.Client
	closeAll = func() {
		for _, c := range clients {
			c.Close()
		}
	}
	err = f.cluster.WithCompliantMember(ctx, func(_ context.Context, v *connect.View) error {
		// Each node gets an equal share of --timeout, so that a user can give busy nodes more time. It gets at least
		// connect.LeaderPatience, unless --timeout itself is shorter.
		share := f.cluster.Timeout / time.Duration(len(v.Now.Members))
		timeout := min(f.cluster.Timeout, max(share, connect.LeaderPatience))
		for _, m := range v.Now.Members {
			c, err := v.Ask(v.Client.NodePolicy(), m.APIAddr)
			if err != nil {
				return err
			}
			clients = append(clients, c)
			nodes = append(nodes, timeoutNode{c, timeout})
		}
		return nil
	})
	if err != nil {
		closeAll()
	}
	return nodes, closeAll, err
}

// timeoutNode implements tiles.Node with a timeout for each request.
type timeoutNode struct {
	client  *client.Client
	timeout time.Duration
}

func (n timeoutNode) LogHead(ctx context.Context) (api.LogHead, error) {
	ctx, cancel := context.WithTimeout(ctx, n.timeout)
	defer cancel()
	return n.client.LogHead(ctx)
}

func (n timeoutNode) LogLeaves(ctx context.Context, from uint64) (uint64, [][32]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, n.timeout)
	defer cancel()
	return n.client.LogLeaves(ctx, from)
}

// publishResult is the result of 'claviger log publish'.
type publishResult struct {
	logSummary
	Witnessed int      `json:"witnesses"`                  // the number of witnesses that have cosigned
	Silent    []string `json:"witnesses_failed,omitempty"` // for each other witness, why it has not
}

func (p publishResult) printText(w io.Writer) {
	fmt.Fprint(w, p.logSummary)
	hasWitnesses := p.Witnessed > 0 || len(p.Silent) > 0
	if hasWitnesses && p.New > 0 {
		fmt.Fprintf(w, ", cosigned by %d witnesses", p.Witnessed)
	}
	fmt.Fprintln(w)
	for _, why := range p.Silent {
		fmt.Fprintf(w, "  no signature of %s\n", why)
	}
}
