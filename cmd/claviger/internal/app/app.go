// Package app implements 'claviger app', which sends encrypted messages to enclave apps.
package app

import (
	"context"
	"crypto/rand"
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
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
)

// Command returns the command group 'claviger app'.
func Command(s *cli.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "app", Short: "Call enclave apps",
		Args: cli.NoCommand,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(appCallCommand(s))
	return cmd
}

type appCallFlags struct {
	cluster                       connect.Flags
	url, constraint, imageVersion string
	senderFile                    string
	resume                        bool
	keyVersion                    uint64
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
  claviger app call notes read --url https://notes.example.org --policy POLICY:4fe6… --cluster cluster.json`,
		Args: cobra.RangeArgs(2, 3),
		RunE: func(cmd *cobra.Command, args []string) error {
			body, err := messageBody(s, args[2:])
			if err != nil {
				return err
			}
			if f.constraint != "" {
				if err := cli.Unused(cmd, "with --policy, which names the build or policy", "image-version"); err != nil {
					return err
				}
			}
			answer, err := f.callApp(cmd.Context(), s, args[0], args[1], body)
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
	cmd.Flags().StringVar(&f.constraint, "policy", "",
		"`constraint` that the app's data is bound to: its Config.Policy; default, on the simulator, the policy "+connect.DevTeam+
			"/APP if there is one, else the build called APP")
	cli.Renamed(cmd.Flags(), "constraint", "policy")
	cmd.Flags().StringVar(&f.imageVersion, "image-version", sim.App("").Version, "`version` of the simulated build: its Config.Version")
	cmd.Flags().StringVar(&f.senderFile, "as", "", "`file` with the sender's key and state, created if missing; default APP.sender")
	cmd.Flags().BoolVar(&f.resume, "resume", false, "adopt the app's record of this sender's messages")
	cmd.Flags().Uint64Var(&f.keyVersion, "key-version", 0, "`version` of the app's key; default the newest. Use 1 for apps built before the SDK supported rotation")
	cli.Renamed(cmd.Flags(), "counter", "key-version")
	return cmd
}

const maxMessage = 1 << 20 // bytes

// messageBody returns the message that the optional argument TEXT specifies.
func messageBody(s *cli.Streams, text []string) ([]byte, error) {
	if len(text) == 0 {
		return nil, nil
	}
	if text[0] == "-" {
		return s.ReadFile("-", maxMessage)
	}
	return []byte(text[0]), nil
}

// callApp sends body to a topic of the named app, and returns the app's response.
func (f *appCallFlags) callApp(ctx context.Context, s *cli.Streams, name, topic string, body []byte) ([]byte, error) {
	if err := f.cluster.ResolvePolicyName(ctx, &f.constraint); err != nil {
		return nil, err
	}
	if f.constraint != "" {
		c, err := userinput.ParseConstraint("--policy", f.constraint)
		if err != nil {
			return nil, err
		}
		f.constraint = c.String()
	}
	if f.senderFile == "" {
		f.senderFile = name + ".sender"
	}

	cfg := client.Config{Host: &client.HTTP{URL: gateway.Join(f.url, "/enclave")}}
	// The record of delivered messages is a second file, whose name has the suffix client.SenderMemory.
	if err := files.StaysBelow(filepath.Dir(f.senderFile), f.senderFile+client.SenderMemory); err != nil {
		return nil, err
	}
	err := cfg.ReadSender(f.senderFile)
	if errors.Is(err, client.ErrConfig) {
		return nil, cli.Usagef("--as: %w; specify another file", err)
	}
	if err != nil {
		return nil, err
	}

	var answer []byte
	guessed := f.constraint == ""
	err = f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		if err := v.Target.MaySend(f.url); err != nil {
			return err
		}
		if err := f.guessConstraint(ctx, v, name); err != nil {
			return connect.Unreached(err)
		}
		to, err := f.newClient(ctx, v, name, &cfg)
		if err != nil {
			return err
		}

		f.cluster.WaitsFor(v, "the app at "+redact.URL(f.url)+" to answer")
		var connected atomic.Bool
		trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
		answer, err = f.sendMessage(httptrace.WithClientTrace(ctx, trace), to, topic, body)
		// If no connection was ever established, the app certainly has not received the message.
		if netErr, ok := errors.AsType[*net.OpError](err); ok && !connected.Load() {
			err = fmt.Errorf("%w; the message was not sent", netErr)
		}
		return f.withAdvice(err, guessed)
	})
	return answer, err
}

// newClient adds the app's public key, which it obtains from the cluster, to cfg, and returns a client for the app.
func (f *appCallFlags) newClient(ctx context.Context, v *connect.View, name string, cfg *client.Config) (*client.Client, error) {
	askKey := func(ctx context.Context) (*mail.Recipient, error) {
		request := client.KeyRequest(name, f.constraint)
		request.Version.Counter = f.keyVersion
		if f.followsRotation() {
			_, _ = rand.Read(request.Nonce[:]) // never fails
		}
		key, err := v.Client.PublicKey(ctx, request)
		if err != nil {
			return nil, connect.Unreached(err)
		}
		return mail.ParseRecipient(key.PublicKey)
	}
	var err error
	cfg.Recipient, err = askKey(ctx)
	if err != nil {
		return nil, err
	}
	if f.followsRotation() {
		cfg.AskKey = askKey
	}
	return client.New(*cfg)
}

// followsRotation reports whether messages are encrypted for the newest version of a policy's key, which a rotation can
// change.
func (f *appCallFlags) followsRotation() bool {
	return f.keyVersion == 0 && strings.HasPrefix(f.constraint, "POLICY:")
}

// guessConstraint sets f.constraint if the user has not given one, which is possible only on the simulator. It uses the
// app's development policy if that exists and --image-version has its default, and otherwise the constraint of the
// simulated build.
func (f *appCallFlags) guessConstraint(ctx context.Context, v *connect.View, name string) error {
	if f.constraint != "" {
		return nil
	}
	if v.Target.World == nil {
		return cli.Usagef("--policy is missing: specify the app's Config.Policy")
	}
	image := sim.App(name)
	if f.imageVersion == image.Version {
		p, err := v.Client.Policy(ctx, devpolicy.Name(name))
		if err == nil {
			f.constraint = "POLICY:" + p.ID.String()
			return nil
		}
		if !errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
			return err
		}
	}
	image.Version = f.imageVersion
	f.constraint = image.Constraint()
	return nil
}

// sendMessage sends one message and returns the response. If the client has no state for the topic, it first adopts the
// app's record of this sender. With --resume, it adopts that record for all its topics, even if it has state of its
// own.
func (f *appCallFlags) sendMessage(ctx context.Context, to *client.Client, topic string, body []byte) ([]byte, error) {
	adoptRecord := to.Recall // Recall has an effect only if the client has no state for the topic
	topics := []string{topic}
	if f.resume {
		adoptRecord = func(ctx context.Context, topic string) error { return to.Resume(ctx, topic) }
		topics = append(to.Topics(), topic)
	}
	for _, t := range topics {
		err := adoptRecord(ctx, t)
		_, refused := errors.AsType[*client.Refused](err) // ignored, because the app may no longer accept messages on this topic
		if err != nil && !refused {
			return nil, err
		}
	}

	answer, err := to.Call(ctx, topic, body)
	if err != nil {
		return nil, err
	}

	// Acknowledge any other messages that have arrived from the app. Nothing else will read them, and they would fill
	// the app's outbox. With a cancelled context, Next returns only messages that are already here.
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	for {
		message, err := to.Next(noWait)
		if err != nil {
			return answer, nil // no message is waiting; the call itself has succeeded
		}
		if err := message.Done(); err != nil {
			return answer, err
		}
	}
}

// withAdvice appends a remedy to an error from calling the app. guessed is true if the user has not given --policy.
func (f *appCallFlags) withAdvice(err error, guessed bool) error {
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		err = fmt.Errorf("no app answers at %s: %w\nStart the app, or specify its address with --url. If it has ended unexpectedly, check its log",
			redact.URL(f.url), err)
		if guessed {
			err = fmt.Errorf("%w\nThis command expects an app that is bound to %s. Use --policy or --image-version for a different one", err, f.constraint)
		}
		return err
	}
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Code == "cannot_open" {
		err = fmt.Errorf(
			"%w\nThe message was encrypted for %s. If the app has a different Config.Policy, name it with --policy. For a simulated app without a policy, name its Config.Version with --image-version",
			err, f.constraint)
		if f.followsRotation() {
			return fmt.Errorf("%w\nUse --key-version 1 if the app still uses key version 1. Builds that were revoked before the rotation can read such a message",
				err)
		}
	}
	if errors.Is(err, client.ErrRolledBack) || errors.Is(err, client.ErrStale) {
		return fmt.Errorf(
			"%w\nThe app's operator must restore its latest data. If that data was lost or reset on purpose, or if %s was itself rolled back, continue with --resume",
			err, f.senderFile+client.SenderMemory)
	}
	return err
}
