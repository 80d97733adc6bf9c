package secretadmin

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
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// WriteFlags holds the flags of the commands that sign: 'put', 'delete' and 'approve'.
type WriteFlags struct {
	s       *cli.Streams
	cluster connect.Flags
	keys    []string
	out     string // the request file; may be empty
	expires string
	id      string // the policy's ID; if empty, the policy is looked up by name

	expected *uint64 // see Write.Expected

	WithoutFiles bool // skips compareWithStored
	notesFirst   bool // prints the notes before signing, while a passphrase or a hardware key still lets the user stop
}

// Register adds the cluster's flags, --id and --key.
func (f *WriteFlags) Register(s *cli.Streams, cmd *cobra.Command) {
	f.s = s
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.id, "id", "", "`id` of the policy, if another policy took its name after a recovery")
	cmd.Flags().StringArrayVar(&f.keys, "key", nil, "`file` of your SSH key, to sign with; may be repeated")
}

// RegisterNew adds the common flags, and those of the commands that start a new request.
func (f *WriteFlags) RegisterNew(s *cli.Streams, cmd *cobra.Command) {
	f.Register(s, cmd)
	cmd.Flags().StringVar(&f.out, "out", "", "`file` for the request, if others must sign too; it does not reveal the value")
	cmd.Flags().StringVar(&f.expires, "expires", "", admin.ExpiresHelp)
}

// checkFlags validates the flags before a value is read. --out must not overwrite a key, a journal or one of the input files.
func (f *WriteFlags) checkFlags(p Path, inputs ...string) error {
	switch {
	case len(f.keys) == 0 && f.out == "":
		return cli.Usagef("--key is missing: sign as a writer or approver of %s with --key %s, or write a request for others with --out",
			p.Policy, connect.ApproverOfDev(&f.cluster, p.Policy))
	case cli.IsStdout(f.out):
		return cli.Usagef("--out needs a file, because the next approver adds a signature to it")
	}
	return files.Keeps(f.out, slices.Concat(f.keys, journal.Paths(f.keys...), inputs))
}

// drafter returns the unsigned write for a command. lastDay is the day on which the request expires.
type drafter func(ctx context.Context, c *client.Client, policyID api.ID, lastDay time.Time) (api.SecretWrite, error)

// startRequest drafts a new request, and passes it to signAndSend.
func (f *WriteFlags) startRequest(ctx context.Context, p Path, notes []string, draft drafter) (*report, error) {
	lastDay, err := admin.LastDay(f.cluster.Now(), f.expires)
	if err != nil {
		return nil, err
	}
	var r *request
	err = f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		current, document, err := currentPolicy(ctx, v, cmp.Or(f.id, p.Policy))
		if err != nil {
			return err
		}
		if document.Policy != p.Policy {
			return cli.Usagef("--id names the policy %s, not %s", document.Policy, p.Policy)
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
func (f *WriteFlags) putValue(ctx context.Context, p Path, v *value) (*report, error) {
	if !f.WithoutFiles && f.id == "" {
		if err := f.compareWithStored(ctx, p, v); err != nil {
			return nil, err
		}
	}
	draft := func(ctx context.Context, c *client.Client, id api.ID, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftSecret(ctx, id, p.Name, v.format, v.bytes, lastDay)
	}
	return f.startRequest(ctx, p, v.notes, draft)
}

// deleteValue starts the request that deletes a secret.
func (f *WriteFlags) deleteValue(ctx context.Context, p Path) (*report, error) {
	draft := func(ctx context.Context, c *client.Client, id api.ID, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftDeletion(ctx, id, p.Name, lastDay)
	}
	return f.startRequest(ctx, p, nil, draft)
}

// compareWithStored adds a note to v if the new secret's name conflicts as a file path with another secret, as db does
// with db/password. Such a conflict makes every 'claviger agent --files' fail at its next start. It also notes lost fields.
func (f *WriteFlags) compareWithStored(ctx context.Context, p Path, v *value) error {
	const unchecked = "the name was not compared with those of the other secrets: "
	// The first key signs the request for the list of secrets.
	if len(f.keys) == 0 || !isRegular(f.keys[0]) { // a key in a pipe can be read only once, and the write needs it
		v.notes = append(v.notes, unchecked+"that needs a --key in a file")
		return nil
	}
	reader := admin.Reader{Streams: f.s, Cluster: f.cluster, Key: f.keys[0]}
	list, _, err := ListSecrets(ctx, &reader, p.Policy)
	if refusal, ok := errors.AsType[*api.Problem](err); ok { // only a note, because the write itself explains a wrong key better
		v.notes = append(v.notes, unchecked+refusal.Detail)
	} else if err != nil {
		return err
	}
	v.notes = append(v.notes, describeFieldChanges(p, v.format, list.Secrets)...)
	if other := conflictingSecret(p.Name, list.Secrets); other != "" {
		v.notes = append(v.notes, fmt.Sprintf("%s has the secret %s, and 'claviger agent --files' DOES NOT START with %s next to it; "+
			"if a guest needs both as files, delete one and choose another name", p.Policy, other, p.Name))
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

// RunPut runs 'claviger secret put'.
func (f *WriteFlags) RunPut(ctx context.Context, from *ValueFlags, args []string) error {
	p, err := ParsePath(args)
	if err != nil {
		return err
	}
	if err := f.checkFlags(p, from.file, from.envFile); err != nil {
		return err
	}
	v, err := from.readValue(f.s)
	if err != nil {
		return err
	}
	defer clear(v.bytes)
	f.notesFirst = !f.s.JSON // the JSON report has a field for them
	return f.printReport(f.putValue(ctx, p, v))
}

// RunDelete runs 'claviger secret delete'.
func (f *WriteFlags) RunDelete(ctx context.Context, args []string) error {
	p, err := ParsePath(args)
	if err != nil {
		return err
	}
	if err := f.checkFlags(p); err != nil {
		return err
	}
	return f.printReport(f.deleteValue(ctx, p))
}

// RunApprove runs 'claviger secret approve' on a request's file.
func (f *WriteFlags) RunApprove(ctx context.Context, file, proposal string, send bool) error {
	f.out = file
	if cli.IsStdout(f.out) {
		return cli.Usagef("specify the request's file, because signatures are added to it")
	}
	if len(f.keys) > 0 && proposal == "" {
		return cli.Usagef("--key requires --proposal: run the command without --key, review the statement, and pass the hash that it prints")
	}
	r, err := readRequest(f.s, f.out)
	if err != nil {
		return err
	}
	if proposal != "" && proposal != r.statementHash().String() {
		return fmt.Errorf("nothing was signed: %s does not match --proposal; read it again, without --key and --proposal", f.out)
	}
	err = f.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		if err := r.checkAgainstCluster(ctx, v, f.id); err != nil {
			return err
		}
		return f.passGate(ctx, v, r)
	})
	if err != nil {
		return err
	}
	submit := send || len(f.keys) > 0 // with neither --send nor --key, the request is only shown
	return f.printReport(f.signAndSend(ctx, r, submit))
}
