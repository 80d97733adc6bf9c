package log

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/spf13/cobra"
	"github.com/transparency-dev/formats/witness"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/tiles"
)

const (
	maxWitnessFile = 64 << 10
	// webPatience bounds one request to a witness, or for a file of a published log.
	webPatience = 20 * time.Second
)

func logPublishCommand(s *cli.Streams) *cobra.Command {
	f := &publishFlags{}
	cmd := &cobra.Command{
		Use: "publish DIR", Short: "Publish the transparency log as static files",
		Long: `Updates the log in DIR from the nodes. Any web server can serve DIR, and need not be trusted. The log uses the C2SP
tlog-tiles format and contains only commitments, which reveal nothing but the number of key releases.

If the cluster has signed two inconsistent logs, the command saves the proof in DIR and fails.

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
	p := &tiles.Publisher{ClusterID: t.File.ClusterID, IdentityKey: t.File.IdentityKey, Dir: dir, Web: &http.Client{Timeout: webPatience}}
	if p.Witnesses, err = witnessesOf(s, f.witnesses); err != nil {
		return err
	}
	return cli.Repeat(ctx, s, f.every, func() error {
		nodes, done, err := f.nodes(ctx)
		if err != nil {
			return err
		}
		defer done()
		log, err := p.Publish(ctx, nodes)
		if err != nil || (log.New == 0 && f.every > 0) {
			return err
		}
		out := published{watched{log.Epoch, log.Size, log.New, log.Root}, log.Witnessed, log.Silent}
		return s.Print(out, out.write)
	})
}

// nodes returns a client for each member.
func (f *publishFlags) nodes(ctx context.Context) (nodes []tiles.Node, done func(), err error) {
	var clients []*client.Client
	done = func() {
		for _, c := range clients {
			c.Close()
		}
	}
	err = f.cluster.Believe(ctx, func(_ context.Context, v *connect.View) error {
		each := f.cluster.Timeout / time.Duration(len(v.Now.Members)) // more where people give more, for nodes that are busy
		for _, m := range v.Now.Members {
			c, err := v.Ask(v.Client.NodePolicy(), m.APIAddr)
			if err != nil {
				return err
			}
			clients = append(clients, c)
			nodes = append(nodes, patientNode{c, min(f.cluster.Timeout, max(each, connect.LeaderPatience))})
		}
		return nil
	})
	if err != nil {
		done()
	}
	return nodes, done, err
}

// patientNode waits for one answer no longer than that.
type patientNode struct {
	client   *client.Client
	patience time.Duration
}

func (n patientNode) LogHead(ctx context.Context) (api.LogHead, error) {
	ctx, cancel := context.WithTimeout(ctx, n.patience)
	defer cancel()
	return n.client.LogHead(ctx)
}

func (n patientNode) LogLeaves(ctx context.Context, from uint64) (uint64, [][32]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, n.patience)
	defer cancel()
	return n.client.LogLeaves(ctx, from)
}

// published is the JSON of a log that has been published.
type published struct {
	watched
	Witnessed int      `json:"witnesses"`
	Silent    []string `json:"witnesses_failed,omitempty"`
}

func (p published) write(w io.Writer) {
	fmt.Fprint(w, p.watched)
	if p.Witnessed+len(p.Silent) > 0 && p.New > 0 {
		fmt.Fprintf(w, ", cosigned by %d witnesses", p.Witnessed)
	}
	fmt.Fprintln(w)
	for _, why := range p.Silent {
		fmt.Fprintf(w, "  no signature of %s\n", why)
	}
}

// witnessesOf reads a policy for witnesses; the empty name is none.
func witnessesOf(s *cli.Streams, name string) (*witness.Group, error) {
	if name == "" {
		return nil, nil
	}
	raw, err := s.ReadText(name, maxWitnessFile)
	if err != nil {
		return nil, err
	}
	group, err := witness.ParsePolicy(raw)
	if err != nil {
		return nil, cli.Usagef("%s: %w. Write lines such as 'witness NAME KEY ADDRESS', and 'quorum NAME' at the end", name, err)
	}
	return &group, nil
}
