//go:build linux

package guest

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
)

// AgentCommand serves secrets, keys and certificates to programs, in the protocols of other products.
func AgentCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f flags
	var offline time.Duration
	doors := agentDoors()
	cmd := &cobra.Command{
		Use: "agent", Short: "Serve secrets, keys and certificates to programs in any language",
		Long: `The agent proves the guest's code to the cluster, and serves the programs of the guest. The cluster decides what it gets: the secrets,
keys and certificates of the guest's policy. See docs/tutorials/existing-service.md.

The agent keeps answers in memory. It asks the cluster every 5 seconds whether this build is still let in, and a refusal empties its memory.
While the cluster does not answer, it goes on for the time of --offline. The host can cut the network, so that is also the longest time
that a shut-out build is served by --vault. A certificate serves until its end, and the secrets of --files stay until the cluster answers.`,
		Example: `  claviger agent --vault 127.0.0.1:8200 --vault-token-file /run/claviger-agent/vault-token
  claviger agent --files /run/claviger-agent/files --files-signal HUP:/run/nginx.pid
  claviger agent --spiffe /run/claviger-agent/spiffe.sock`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			wanted, err := wantedDoors(doors)
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("offline") && !cmd.Flags().Changed("vault") {
				return cli.Usagef("--offline needs --vault: it does not limit certificates, or the secrets of --files")
			}
			if offline < agent.MinOffline {
				return cli.Usagef("--offline %s: write at least %s", offline, agent.MinOffline)
			}
			defer s.QueueLog()()
			log, err := daemon.Log{}.Logger(s)
			if err != nil {
				return err
			}
			return f.open(cmd.Context(), func(ctx context.Context, k *session) error {
				k.warn = func(text string) { log.Warn(text) }
				if !k.keys.Governed() {
					log.Warn("this guest has no policy: it has no secrets, and a new image or new firmware gets other keys")
				}
				var a *agent.Agent
				err := k.within(ctx, func(ctx context.Context) (err error) {
					a, err = agent.New(ctx, agent.Config{Cluster: agent.Connected(k.client, k.keys), Client: k.client, Policy: k.policy, Offline: offline, Log: log})
					return err
				})
				if err != nil {
					return err
				}
				return a.Run(ctx, wanted, func() error {
					log.Info("ready", "policy", k.policy)
					return notifyReady(s.Getenv("NOTIFY_SOCKET"))
				})
			})
		},
	}
	f.register(s, source(), cmd, startTimeout)
	f.sandbox.registerFlags(cmd)
	cmd.Flags().DurationVar(&offline, "offline", agent.DefaultOffline, "how long to serve from memory while the cluster does not answer")
	for _, door := range doors {
		door.Register(cmd.Flags())
	}
	return cmd
}

// wantedDoors returns the doors that the flags ask for.
func wantedDoors(doors []agent.Door) (wanted []agent.Door, _ error) {
	for _, door := range doors {
		yes, err := door.Wanted()
		if err != nil {
			return nil, &cli.UsageError{Err: err}
		}
		if yes {
			wanted = append(wanted, door)
		}
	}
	if len(wanted) == 0 {
		return nil, cli.Usagef("what shall the agent serve? For example: --vault 127.0.0.1:8200 --vault-token-file FILE; see the help")
	}
	return wanted, nil
}

// notifyReady lets systemd start the services that come after this one. Without systemd the socket is empty.
func notifyReady(socket string) error {
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err == nil {
		defer conn.Close()
		_, err = conn.Write([]byte("READY=1"))
	}
	if err != nil {
		return fmt.Errorf("telling systemd that the agent is ready: %w", err)
	}
	return nil
}
