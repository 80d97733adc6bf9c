// Package app has 'claviger app': talk to an enclave app.
package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http/httptrace"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
)

// Command returns the group with all its commands.
func Command(s *cli.Streams) *cobra.Command {
	cmd := &cobra.Command{Use: "app", Short: "Call enclave apps", Args: cli.NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(appCallCommand(s))
	return cmd
}

type appCallFlags struct {
	cluster                  connect.Flags
	url, constraint, version string
	as                       string
	resume                   bool
	counter                  uint64
}

func appCallCommand(s *cli.Streams) *cobra.Command {
	var f appCallFlags
	cmd := &cobra.Command{
		Use: "call APP TOPIC [TEXT]", Short: "Send an encrypted message to an enclave app and print the response",
		Long: `Encrypts a message for an app built with the package enclave/app, and waits for the response. The app's public key comes
from the cluster, which releases the private key only to code that satisfies the constraint. The app's host is not trusted.

The sender has its own key, which identifies it to the app. The command stores this key and a record of the delivered
messages, so the next call detects a rollback of the app's data. Use - as TEXT to read standard input.

Use --resume if the two records disagree, for example after the app was restored from a backup or the sender's state was
lost. The sender then adopts the app's record, and missing messages stay lost. A sender with no state for a topic resumes
automatically.`,
		Example: `  claviger app call notes write 'buy milk'
  claviger app call notes read --url https://notes.example.org --constraint POLICY:4fe6… --cluster cluster.json`,
		Args: cobra.RangeArgs(2, 3),
		RunE: func(cmd *cobra.Command, args []string) error {
			body := []byte(nil)
			if len(args) == 3 {
				body = []byte(args[2])
			}
			if len(args) == 3 && args[2] == "-" {
				var err error
				if body, err = s.ReadFile("-", maxLetter); err != nil {
					return err
				}
			}
			if err := cli.Unused(cmd, "with --constraint, which names the build or policy", "image-version"); err != nil && f.constraint != "" {
				return err
			}
			answer, err := f.call(cmd.Context(), s, args[0], args[1], body)
			if err != nil {
				return err
			}
			out := struct {
				Answer []byte `json:"answer"` // Base64
			}{answer}
			return s.Print(out, func(w io.Writer) { fmt.Fprintln(w, cli.Plain(string(answer))) })
		},
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.url, "url", "http://127.0.0.1:8080", "`address` of the app's web host")
	cmd.Flags().StringVar(&f.constraint, "constraint", "", "`constraint` that the app's data is bound to: its Config.Policy; default, on the simulator, the policy "+policy.DevTeam+"/APP if there is one, else the build called APP")
	cmd.Flags().StringVar(&f.version, "image-version", sim.App("").Version, "`version` of the simulated build: its Config.Version")
	cmd.Flags().StringVar(&f.as, "as", "", "`file` with the sender's key and state, created if missing; default APP.sender")
	cmd.Flags().BoolVar(&f.resume, "resume", false, "adopt the app's record of this sender's messages")
	cmd.Flags().Uint64Var(&f.counter, "counter", 0, "`version` of the app's key; default the newest. Use 1 for apps built before the SDK supported rotation")
	return cmd
}

const maxLetter = 1 << 20 // bytes

func (f *appCallFlags) call(ctx context.Context, s *cli.Streams, name, topic string, body []byte) ([]byte, error) {
	if f.constraint != "" {
		c, err := userinput.ParseConstraint("--constraint", f.constraint)
		if err != nil {
			return nil, err
		}
		f.constraint = c.String()
	}
	if f.as == "" {
		f.as = name + ".sender"
	}
	cfg := client.Config{Host: &client.HTTP{URL: gateway.Join(f.url, "/enclave")}}
	if err := files.StaysBelow(filepath.Dir(f.as), f.as+client.SenderMemory); err != nil {
		return nil, err
	}
	if err := cfg.ReadSender(f.as); errors.Is(err, client.ErrConfig) {
		return nil, cli.Usagef("--as: %w; specify another file", err)
	} else if err != nil {
		return nil, err
	}
	var answer []byte
	guessed := f.constraint == ""
	err := f.cluster.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		if err := v.Target.MaySend(f.url); err != nil {
			return err
		}
		if err := f.bound(ctx, v, name); err != nil {
			return connect.Unreached(err)
		}
		ask := func(ctx context.Context) (*mail.Recipient, error) {
			request := client.KeyRequest(name, f.constraint)
			request.Version.Counter = f.counter
			key, err := v.Client.PublicKey(ctx, request)
			if err != nil {
				return nil, connect.Unreached(err)
			}
			return mail.ParseRecipient(key.PublicKey)
		}
		var err error
		if cfg.Recipient, err = ask(ctx); err != nil {
			return err
		}
		if f.counter == 0 && strings.HasPrefix(f.constraint, "POLICY:") {
			cfg.AskKey = ask
		}
		to, err := client.New(cfg)
		if err != nil {
			return err
		}
		f.cluster.WaitsFor(v, "the app at "+redact.URL(f.url)+" to answer")
		var connected atomic.Bool
		answer, err = f.converse(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}), to, topic, body)
		if dial, ok := errors.AsType[*net.OpError](err); ok && !connected.Load() { // without any connection, the outcome is known
			err = fmt.Errorf("%w; the message was not sent", dial)
		}
		return f.explain(err, guessed)
	})
	return answer, err
}

// bound finds out what an app is bound to that nobody has named a constraint for.
func (f *appCallFlags) bound(ctx context.Context, v *connect.View, name string) error {
	if f.constraint != "" {
		return nil
	}
	if v.Target.World == nil {
		return cli.Usagef("--constraint is missing: specify the app's Config.Policy")
	}
	image := sim.App(name)
	if f.version == image.Version {
		p, err := v.Client.Policy(ctx, dev.DevPolicy(name))
		if err == nil {
			f.constraint = "POLICY:" + p.ID.String()
			return nil
		}
		if !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
			return err
		}
	}
	image.Version = f.version
	f.constraint = image.Constraint()
	return nil
}

// converse sends the letter. Where the client has no memory of the topic, or is told to, it takes over what the app remembers.
func (f *appCallFlags) converse(ctx context.Context, to *client.Client, topic string, body []byte) ([]byte, error) {
	recall, topics := to.Recall, []string{topic}
	if f.resume {
		recall, topics = func(ctx context.Context, topic string) error { return to.Resume(ctx, topic) }, append(to.Topics(), topic)
	}
	for _, t := range topics {
		err := recall(ctx, t)
		if _, refused := errors.AsType[*client.Refused](err); err != nil && !refused { // the app may not take letters there any more
			return nil, err
		}
	}
	answer, err := to.Call(ctx, topic, body)
	if err != nil {
		return nil, err
	}
	// Nobody will ask for what else has come: it would fill the app's outbox.
	arrived, cancel := context.WithCancel(ctx)
	cancel()
	for {
		post, err := to.Next(arrived)
		if err != nil {
			return answer, nil
		}
		if err := post.Done(); err != nil {
			return answer, err
		}
	}
}

// explain says what a sender can do about an error of the app. Guessed is true if nobody has named the constraint.
func (f *appCallFlags) explain(err error, guessed bool) error {
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		err = fmt.Errorf("no app answers at %s: %w\nStart the app, or specify its address with --url. If it has ended unexpectedly, check its log", redact.URL(f.url), err)
		if guessed {
			err = fmt.Errorf("%w\nThis command expects an app that is bound to %s. Use --constraint or --image-version for a different one", err, f.constraint)
		}
		return err
	}
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Code == "cannot_open" {
		err = fmt.Errorf("%w\nThe message was encrypted for %s. If the app has a different Config.Policy, name it with --constraint. For a simulated app without a policy, name its Config.Version with --image-version", err, f.constraint)
	}
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Code == "cannot_open" && f.counter == 0 && strings.HasPrefix(f.constraint, "POLICY:") {
		return fmt.Errorf("%w\nUse --counter 1 if the app still uses key version 1. Builds that were revoked before the rotation can read such a message", err)
	}
	if errors.Is(err, client.ErrRolledBack) || errors.Is(err, client.ErrStale) {
		return fmt.Errorf("%w\nThe app's operator must restore its latest data. If that data was lost or reset on purpose, or if %s was itself rolled back, continue with --resume", err, f.as+client.SenderMemory)
	}
	return err
}
