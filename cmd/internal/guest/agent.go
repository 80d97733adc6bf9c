//go:build linux

package guest

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
)

// AgentCommand returns the command 'agent'. It serves secrets, keys and certificates to programs, through interfaces that they
// already support. Each of these interfaces is an endpoint of the agent, and implements agent.Door.
func AgentCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f flags
	var offline time.Duration
	var auditFile string
	endpoints := agentEndpoints()
	cmd := &cobra.Command{
		Use: "agent", Short: "Serve secrets, keys and certificates to programs in any language",
		Long: `The agent attests to the cluster, and serves the secrets, keys and certificates of its policy to the programs in the same VM or pod.
See docs/tutorials/existing-service.md, and docs/how-to/kubernetes.md for --pod.

The agent caches responses in memory. Every 5 seconds it checks that the policy still allows this build, and clears the cache if not.
While the cluster is unreachable, --vault serves from the cache for the duration of --offline. A host that cuts the network can therefore
delay a revocation by that long. Certificates stay valid until they expire, and the secrets of --files remain until the cluster responds.`,
		Example: `  claviger agent --vault 127.0.0.1:8200 --vault-token-file /run/claviger-agent/vault-token
  claviger agent --files /run/claviger-agent/files --files-signal HUP:/run/nginx.pid
  claviger agent --spiffe /run/claviger-agent/spiffe.sock`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			enabled, err := enabledEndpoints(endpoints)
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("offline") && !cmd.Flags().Changed("vault") {
				return cli.Usagef("--offline needs --vault: it does not limit certificates, or the secrets of --files")
			}
			if offline < agent.MinOffline {
				return cli.Usagef("--offline %s is too short: use at least %s", offline, agent.MinOffline)
			}
			flushLog := s.QueueLog()
			defer flushLog()
			log, err := daemon.Log{}.Logger(s)
			if err != nil {
				return err
			}
			audit, err := openAuditFile(auditFile, log)
			if err != nil {
				return err
			}
			return f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				return runAgent(ctx, sess, enabled, offline, audit, log, s.Getenv("NOTIFY_SOCKET"))
			})
		},
	}
	f.register(s, source(), cmd, startTimeout)
	f.sandbox.registerFlags(cmd)
	cmd.Flags().DurationVar(&offline, "offline", agent.DefaultOffline, "how long to serve from the cache while the cluster is unreachable")
	cmd.Flags().StringVar(&auditFile, "audit-file", "", "append a JSON line for each request to this `file`, and refuse requests that cannot be recorded")
	for _, endpoint := range endpoints {
		endpoint.Register(cmd.Flags())
	}
	return cmd
}

// runAgent waits until the cluster allows this guest, and then serves the endpoints until ctx ends.
func runAgent(ctx context.Context, sess *session, endpoints []agent.Door, offline time.Duration,
	audit *agent.AuditFile, log *slog.Logger, notifySocket string,
) error {
	sess.warn = func(text string) { log.Warn(text) }
	if !sess.keys.Governed() {
		log.Warn("this guest has no policy: it has no secrets, and a new image or new firmware gets other keys")
	}

	var a *agent.Agent
	err := sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		a, err = agent.New(ctx, agent.Config{
			Cluster: agent.Connected(sess.client, sess.keys),
			Client:  sess.client,
			Policy:  sess.policy,
			Offline: offline,
			Log:     log,
			Audit:   audit,
		})
		return err
	})
	if err != nil {
		return err
	}
	return a.Run(ctx, endpoints, func() error {
		log.Info("ready", "policy", sess.policy)
		return notifyReady(notifySocket)
	})
}

// enabledEndpoints returns the endpoints that the flags enable. It fails if there are none.
func enabledEndpoints(endpoints []agent.Door) ([]agent.Door, error) {
	var enabled []agent.Door
	for _, endpoint := range endpoints {
		wanted, err := endpoint.Wanted()
		if err != nil {
			return nil, &cli.UsageError{Err: err}
		}
		if wanted {
			enabled = append(enabled, endpoint)
		}
	}
	if len(enabled) == 0 {
		return nil, cli.Usagef("nothing to serve; pass --vault, --files or --spiffe, as in --vault 127.0.0.1:8200 --vault-token-file FILE")
	}
	return enabled, nil
}

// notifyReady tells systemd that it can start the services that depend on this one. Without systemd, socket is empty.
func notifyReady(socket string) error {
	if socket == "" {
		return nil
	}
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return fmt.Errorf("telling systemd that the agent is ready: %w", err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("READY=1")); err != nil {
		return fmt.Errorf("telling systemd that the agent is ready: %w", err)
	}
	return nil
}
