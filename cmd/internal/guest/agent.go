//go:build linux

package guest

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agentenv"
	"github.com/claviger/claviger/cmd/internal/agent/vault"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/sealing"
)

// agentFlags are the flags of 'agent'.
type agentFlags struct {
	flags
	http            vault.Door
	endpoints       []agent.Door
	offline         time.Duration
	hasOffline      bool // the user has set --offline
	sealOffline     time.Duration
	auditFile       string
	user            string
	programNotifies bool
}

// AgentCommand returns the command 'agent'. It serves secrets, keys and certificates to programs, through interfaces that they
// already support. Each of these interfaces is an endpoint of the agent, and implements agent.Door.
func AgentCommand(s *cli.Streams, source func() Source) *cobra.Command {
	f := new(agentFlags)
	f.endpoints = agentEndpoints(&f.http)
	cmd := &cobra.Command{
		Use: "agent [PROGRAM...]", Short: "Serve sealing, secrets, keys and certificates to programs in any language",
		Long: `The agent attests to the cluster, and serves its policy to the programs in the same VM or Nitro Enclave.
See docs/tutorials/sealing-any-language.md and docs/tutorials/existing-service.md.

With -- PROGRAM, the agent listens on loopback, and starts the program with $` + agentenv.Address + ` and $` + agentenv.Token + `, and with the
same values in $` + agentenv.VaultAddress + ` and $` + agentenv.VaultToken + `, unless the environment names another Vault. It gives the program the terminal, forwards signals to it, and exits with its code.
So the program must stay in the foreground.

The agent caches responses in memory. Every 5 seconds it checks that the policy still allows this build, and clears the cache if not.
While the cluster is unreachable, Vault's API serves from the cache for the duration of --offline, and so does unsealing. A host that cuts the
network can therefore delay a revocation by that long. Sealing and transit's encryption need the cluster, unless you pass --seal-offline.
Certificates stay valid until they expire, and the secrets of --files remain until the
cluster responds.`,
		Example: `  claviger agent --user app -- python3 app.py
  claviger agent --listen 127.0.0.1:8200 --token-file /run/claviger-agent/token
  claviger agent --vault 127.0.0.1:8200 --vault-token-file /run/claviger-agent/vault-token
  claviger agent --files /run/claviger-agent/files --files-signal HUP:/run/nginx.pid
  claviger agent --spiffe /run/claviger-agent/spiffe.sock`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
				return cli.Usagef("unexpected argument %q; to start a program, write -- before its name", args[0])
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			f.hasOffline = cmd.Flags().Changed("offline")
			if len(args) > 0 {
				return f.runWithProgram(cmd.Context(), args)
			}
			if f.user != "" || f.programNotifies {
				return cli.Usagef("--user and --program-notifies need -- PROGRAM")
			}
			return f.run(cmd.Context(), func(log *slog.Logger, policy string) { log.Info("ready", "policy", policy) })
		},
	}
	f.register(s, source(), cmd, startTimeout)
	f.sandbox.registerFlags(cmd)
	flags := cmd.Flags()
	flags.DurationVar(&f.offline, "offline", agent.DefaultOffline,
		"how long to serve from the cache while the cluster is unreachable; without this flag, unsealing continues for an hour")
	flags.DurationVar(&f.sealOffline, "seal-offline", 0, "how long to go on sealing, and encrypting in transit, while the cluster is unreachable; a host can hide a rotation for that long")
	flags.BoolVar(&f.programNotifies, "program-notifies", false, "leave it to the program to tell systemd that it is ready; the unit needs NotifyAccess=all")
	flags.StringVar(&f.auditFile, "audit-file", "", "append a JSON line for each request to this `file`, and refuse requests that cannot be recorded")
	flags.StringVar(&f.user, "user", "", "run the program as this `user`, or USER:GROUP, so that it cannot reach the quote device")
	for _, endpoint := range f.endpoints {
		endpoint.Register(flags)
	}
	return cmd
}

func (f *agentFlags) runWithProgram(ctx context.Context, args []string) error {
	d, err := newDelivery(args, f.s.Env, f.user)
	if err != nil {
		return err
	}
	f.http.ServeProgram()
	return serveProgram(ctx, d, func(ctx context.Context, start func(address, token string)) error {
		return f.run(ctx, func(*slog.Logger, string) { start(f.http.ProgramAccess()) })
	})
}

// run waits until the cluster allows this guest, opens the endpoints, calls ready, and serves until ctx ends.
func (f *agentFlags) run(ctx context.Context, ready func(log *slog.Logger, policy string)) error {
	enabled, err := enabledEndpoints(f.endpoints)
	if err != nil {
		return err
	}
	if f.hasOffline && !slices.Contains(enabled, agent.Door(&f.http)) {
		return cli.Usagef("--offline needs --vault or --listen: it does not limit certificates, or the secrets of --files")
	}
	if f.offline < agent.MinOffline {
		return cli.Usagef("--offline %s is too short: use at least %s", f.offline, agent.MinOffline)
	}
	if f.sealOffline != 0 && !slices.Contains(enabled, agent.Door(&f.http)) {
		return cli.Usagef("--seal-offline needs --listen, --vault or -- PROGRAM")
	}
	if err := sealing.CheckSealOffline(f.sealOffline, f.unsealOffline()); err != nil {
		return cli.Usagef("--seal-offline: %w", err)
	}
	flushLog := f.s.QueueLog()
	defer flushLog()
	log, err := daemon.Log{}.Logger(f.s)
	if err != nil {
		return err
	}
	audit, err := openAuditFile(f.auditFile, log)
	if err != nil {
		return err
	}
	return f.withSession(ctx, func(ctx context.Context, sess *session) error {
		a, err := f.connect(ctx, sess, audit, log)
		if err != nil {
			return err
		}
		defer a.Session.Close()
		return a.Run(ctx, enabled, func() error {
			ready(log, sess.policy)
			if f.programNotifies {
				return nil
			}
			return notifyReady(f.s.Getenv("NOTIFY_SOCKET"))
		})
	})
}

// connect returns an agent once the cluster allows this guest.
func (f *agentFlags) connect(ctx context.Context, sess *session, audit *agent.AuditFile, log *slog.Logger) (*agent.Agent, error) {
	sess.warn = func(text string) { log.Warn(text) }
	cfg := agent.Config{
		Client:  sess.client,
		Policy:  sess.policy,
		Offline: f.offline,
		Log:     log,
		Audit:   audit,
	}
	if sess.place.Cluster.SealOffline != "" && f.sealOffline == 0 {
		log.Warn("the agent ignores seal_offline in the cluster file, which the host may have supplied: pass --seal-offline")
	}
	conn := f.sealingConnection(sess, log)
	cfg.Cluster = agent.Connected(sess.client, conn.PolicyKeys)
	cfg.Session = conn.Session
	switch {
	case sess.keys.Governed():
		cfg.Sealing = conn
	case f.http.Seals():
		return nil, cli.Usagef("sealing needs a policy, because a new image or new firmware would otherwise lose the data: "+
			"pass --policy, or write 'policy: POLICY:<id>' into %s", configFile)
	default:
		log.Warn("this guest has no policy: it has no secrets, and a new image or new firmware gets other keys")
	}

	var a *agent.Agent
	err := sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		a, err = agent.New(ctx, cfg)
		return err
	})
	return a, err
}

func (f *agentFlags) sealingConnection(sess *session, log *slog.Logger) *sealing.Connection {
	cfg := sealing.ConnectionConfig{
		Place:        sess.place,
		Cluster:      sess.client,
		Policy:       sess.policy,
		Log:          log,
		AddHint:      sess.explainRefusal,
		NewAddresses: "give the agent a cluster file with their addresses",
		Offline:      f.unsealOffline(),
		SealOffline:  f.sealOffline,
	}
	return sealing.NewConnection(cfg)
}

// unsealOffline returns zero without --offline, so that unsealing keeps the root package's promise.
func (f *agentFlags) unsealOffline() time.Duration {
	if !f.hasOffline {
		return 0
	}
	return f.offline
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
		return nil, cli.Usagef("nothing to serve; pass -- PROGRAM, --listen, --vault, --files or --spiffe, as in --vault 127.0.0.1:8200 --vault-token-file FILE")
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
