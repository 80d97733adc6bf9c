package secret

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

const howToSign = `

The request must be signed by one of the policy's writers or by its threshold of approvers. --key is your SSH key. If
other approvers must sign too, write a request file with --out, which they pass to 'claviger secret approve'.`

// writeFlags holds the flags of the commands that sign: 'put', 'delete' and 'approve'.
type writeFlags struct {
	s       *cli.Streams
	cluster connect.Flags
	keys    []string
	out     string // the request file; may be empty
	expires string
	id      string // the policy's ID; if empty, the policy is looked up by name

	expected *uint64 // see Write.Expected

	withoutFiles bool // skips compareWithStored
	notesFirst   bool // prints the notes before signing, while a passphrase or a hardware key still lets the user stop
}

func (f *writeFlags) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.s = s
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.id, "id", "", "`id` of the policy, if another policy took its name after a recovery")
	cmd.Flags().StringArrayVar(&f.keys, "key", nil, "`file` of your SSH key, to sign with; may be repeated")
}

// registerNew adds the common flags, and those of the commands that start a new request.
func (f *writeFlags) registerNew(s *cli.Streams, cmd *cobra.Command) {
	f.registerFlags(s, cmd)
	cmd.Flags().StringVar(&f.out, "out", "", "`file` for the request, if others must sign too; it does not reveal the value")
	cmd.Flags().StringVar(&f.expires, "expires", "", policy.ExpiresHelp)
}

// checkFlags validates the flags before a value is read. --out must not overwrite a key, a journal or one of the input files.
func (f *writeFlags) checkFlags(p path, inputs ...string) error {
	switch {
	case len(f.keys) == 0 && f.out == "":
		return cli.Usagef("--key is missing: sign as a writer or approver of %s with --key %s, or write a request for others with --out",
			p.policy, policy.ApproverOfDev(&f.cluster, p.policy))
	case cli.IsStdout(f.out):
		return cli.Usagef("--out needs a file, because the next approver adds a signature to it")
	}
	return files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...), inputs))
}

// drafter returns the unsigned write for a command. lastDay is the day on which the request expires.
type drafter func(ctx context.Context, c *client.Client, policyID api.ID, lastDay time.Time) (api.SecretWrite, error)

// startRequest drafts a new request, and passes it to signAndSend.
func (f *writeFlags) startRequest(ctx context.Context, p path, notes []string, draft drafter) (*report, error) {
	lastDay, err := admin.LastDay(f.cluster.Now(), f.expires)
	if err != nil {
		return nil, err
	}
	var r *request
	err = f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		current, document, err := currentPolicy(ctx, v, cmp.Or(f.id, p.policy))
		if err != nil {
			return err
		}
		if document.Policy != p.policy {
			return cli.Usagef("--id names the policy %s, not %s", document.Policy, p.policy)
		}
		write, err := draft(ctx, v.Client, current.ID, lastDay)
		if err != nil {
			return connect.Unreached(err)
		}
		r, err = newRequest(write)
		if err != nil {
			return err
		}
		if err := f.checkExpected(p, r.statement.Version-1); err != nil {
			return err
		}
		r.document = document
		r.policy = current
		for _, note := range notes {
			r.warnings.Add(gate.Warning{Code: gate.WarnSecretValue, Text: note})
		}
		return f.passGate(ctx, v, r)
	})
	if err != nil {
		return nil, err
	}
	if f.notesFirst {
		printWarnings(f.s.Err, r.warnings)
		r.warnings = nil
	}
	const submit = true
	return f.signAndSend(ctx, r, submit)
}

// putValue starts the request that stores a value.
func (f *writeFlags) putValue(ctx context.Context, p path, v *value) (*report, error) {
	if !f.withoutFiles && f.id == "" {
		if err := f.compareWithStored(ctx, p, v); err != nil {
			return nil, err
		}
	}
	draft := func(ctx context.Context, c *client.Client, id api.ID, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftSecret(ctx, id, p.name, v.format, v.bytes, lastDay)
	}
	return f.startRequest(ctx, p, v.notes, draft)
}

// deleteValue starts the request that deletes a secret.
func (f *writeFlags) deleteValue(ctx context.Context, p path) (*report, error) {
	draft := func(ctx context.Context, c *client.Client, id api.ID, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftDeletion(ctx, id, p.name, lastDay)
	}
	return f.startRequest(ctx, p, nil, draft)
}

// compareWithStored adds a note to v if the new secret's name conflicts as a file path with another secret, as db does
// with db/password. Such a conflict makes every 'claviger agent --files' fail at its next start. It also notes lost fields.
func (f *writeFlags) compareWithStored(ctx context.Context, p path, v *value) error {
	const unchecked = "the name was not compared with those of the other secrets: "
	// The first key signs the request for the list of secrets.
	if len(f.keys) == 0 || !isRegular(f.keys[0]) { // a key in a pipe can be read only once, and the write needs it
		v.notes = append(v.notes, unchecked+"that needs a --key in a file")
		return nil
	}
	reader := admin.Reader{Streams: f.s, Cluster: f.cluster, Key: f.keys[0]}
	list, _, err := listSecrets(ctx, &reader, p.policy)
	if refusal, ok := errors.AsType[*api.Problem](err); ok { // only a note, because the write itself explains a wrong key better
		v.notes = append(v.notes, unchecked+refusal.Detail)
	} else if err != nil {
		return err
	}
	v.notes = append(v.notes, describeFieldChanges(p, v.format, list.Secrets)...)
	if other := conflictingSecret(p.name, list.Secrets); other != "" {
		v.notes = append(v.notes, fmt.Sprintf("%s has the secret %s, and 'claviger agent --files' DOES NOT START with %s next to it; "+
			"if a guest needs both as files, delete one and choose another name", p.policy, other, p.name))
	}
	return nil
}

func isRegular(file string) bool {
	info, err := os.Stat(file)
	return err == nil && info.Mode().IsRegular()
}

// conflictingSecret returns an existing secret whose name is a parent or a descendant of name, so that the two cannot
// both be files. It returns "" if there is none.
func conflictingSecret(name string, secrets []api.SecretInfo) (other string) {
	for _, info := range secrets {
		if info.Deleted {
			continue
		}
		if info.Name == name { // the name is not new, so the user was warned when it was first written
			return ""
		}
		if strings.HasPrefix(info.Name, name+"/") || strings.HasPrefix(name, info.Name+"/") {
			other = info.Name
		}
	}
	return other
}

func putCommand(s *cli.Streams) *cobra.Command {
	var f writeFlags
	var from valueFlags
	cmd := &cobra.Command{
		Use: "put TEAM/POLICY/NAME", Short: "Store a value, or a whole .env file, as the next version of a secret",
		Long: `Encrypts a value on this machine, and stores it in the cluster. Only builds that the policy allows can read it. A value has up to
64 KiB, and is kept byte for byte. NAME has A-Z, a-z, 0-9, '_', '-', '.' and '/'.

The new value replaces the old one with all its fields. To change one variable of a Compose file, store its value as env.VARIABLE.` + howToSign,
		Example: `  claviger secret put acme/shop/payments --file key.txt --key ~/.ssh/id_ed25519
  claviger secret put acme/shop/env --env-file .env --key ~/.ssh/id_ed25519
  claviger secret put acme/shop/payments --file key.txt --key ~/.ssh/id_ed25519 --out request.json`,
		Args: cobra.ArbitraryArgs, // parsePath checks them, because cobra's errors would quote a value that was passed by mistake
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := parsePath(args)
			if err != nil {
				return err
			}
			if err := f.checkFlags(p, from.file, from.envFile); err != nil {
				return err
			}
			v, err := from.readValue(s)
			if err != nil {
				return err
			}
			defer clear(v.bytes)
			f.notesFirst = !s.JSON // the JSON report has a field for them
			return f.printReport(f.putValue(cmd.Context(), p, v))
		},
	}
	from.registerFlags(cmd.Flags())
	cmd.Flags().BoolVar(&f.withoutFiles, "no-files", false,
		"skip the check for names that conflict as files in 'claviger agent --files', such as db and db/password; saves one signature")
	f.registerNew(s, cmd)
	return cmd
}

func deleteCommand(s *cli.Streams) *cobra.Command {
	var f writeFlags
	cmd := &cobra.Command{
		Use: "delete TEAM/POLICY/NAME", Short: "Delete a secret",
		Long:    `The cluster stops releasing the secret. Programs that have read it still know it, so also change the password where it is used.` + howToSign,
		Example: "  claviger secret delete acme/shop/payments --key ~/.ssh/id_ed25519",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := parsePath(args)
			if err != nil {
				return err
			}
			if err := f.checkFlags(p); err != nil {
				return err
			}
			return f.printReport(f.deleteValue(cmd.Context(), p))
		},
	}
	f.registerNew(s, cmd)
	return cmd
}

func approveCommand(s *cli.Streams) *cobra.Command {
	var f writeFlags
	var send bool
	var proposal string
	cmd := &cobra.Command{
		Use: "approve REQUEST", Short: "Review and sign another approver's request file",
		Long: `Shows what a request of 'claviger secret put --out' or 'delete --out' does, and who has signed it. With --key and --proposal, the hash of
the statement that you have read, it adds your signature to the file. The last signature that is needed also sends the request.

You cannot see the value. Ask the first signer what it is, and compare the statement's hash.`,
		Example: `  claviger secret approve request.json
  claviger secret approve request.json --proposal 4fe6… --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			f.out = args[0]
			if cli.IsStdout(f.out) {
				return cli.Usagef("specify the request's file, because signatures are added to it")
			}
			if len(f.keys) > 0 && proposal == "" {
				return cli.Usagef("--key requires --proposal: run the command without --key, review the statement, and pass the hash that it prints")
			}
			r, err := readRequest(s, f.out)
			if err != nil {
				return err
			}
			if proposal != "" && proposal != r.statementHash().String() {
				return fmt.Errorf("nothing was signed: %s does not match --proposal; read it again, without --key and --proposal", f.out)
			}
			err = f.cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				if err := r.checkAgainstCluster(ctx, v, f.id); err != nil {
					return err
				}
				return f.passGate(ctx, v, r)
			})
			if err != nil {
				return err
			}
			submit := send || len(f.keys) > 0 // with neither --send nor --key, the request is only shown
			return f.printReport(f.signAndSend(cmd.Context(), r, submit))
		},
	}
	f.registerFlags(s, cmd)
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement, as shown without --key")
	cmd.Flags().BoolVar(&send, "send", false, "send a request that has all its signatures, without signing")
	return cmd
}
