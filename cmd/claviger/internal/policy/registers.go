package policy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	clustercmd "github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func policyRegistersCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var name, acceptAll string
	var confirm bool
	var accept clustercmd.StateFlag
	cmd := &cobra.Command{
		Use: "registers POLICY", Short: "Show or confirm a policy's rollback registers, or accept a restored backup",
		Long: clustercmd.WhatConfirming + `

--confirm without --name also unblocks the policy's secrets and certificates, so do it last. First run
'claviger repair', store any lost secrets again, and start every app and function host.

Confirming needs as many approvers as a policy change.` + HowToApprove,
		Example: `  claviger policy registers acme/orders --cluster cluster.json
  claviger policy registers acme/orders --confirm --key ~/.ssh/id_ed25519 --cluster cluster.json
  claviger policy registers acme/orders --accept-all data/backup.json --key ~/.ssh/id_ed25519 --cluster cluster.json
  claviger policy registers acme/orders --name orders --accept 91c0… --key ~/.ssh/id_ed25519 --cluster cluster.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := errors.Join(clustercmd.CheckRegisterName(name), accept.Check(name, confirm)); err != nil {
				return err
			}
			if acceptAll != "" {
				if name != "" || confirm || accept.Given() {
					return cli.Usagef("--accept-all cannot be combined with --name, --accept or --confirm: the backup lists its registers")
				}
				return f.acceptBackup(cmd, args[0], acceptAll)
			}
			if !confirm && !accept.Given() {
				if len(f.keys) > 0 || f.out != "" {
					return cli.Usagef("there is nothing to sign without --confirm or --accept")
				}
				return showPolicyRegisters(cmd, s, &f.cluster, args[0], name)
			}
			return f.Run(cmd.Context(), func(ctx context.Context, session *admin.Session, v *connect.View) (*govern.Statement, []string, error) {
				st, err := draftRegisterStatement(ctx, session, v, args[0], name, accept.ID)
				if err != nil {
					return nil, nil, err
				}
				says := admin.ExplainStep(st, nil)
				if name != "" {
					return st, says, nil
				}
				unopened, err := clustercmd.FindUnopened(ctx, v, "POLICY:"+st.Policy.String())
				if err != nil {
					return nil, nil, err
				}
				return st, append(says, unopened.Warning()...), nil
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&name, "name", "", "`name` of one register")
	flags.BoolVar(&confirm, "confirm", false, "declare that the registers hold the latest state")
	flags.Var(&accept, "accept", clustercmd.AcceptHelp)
	flags.StringVar(&acceptAll, "accept-all", "", clustercmd.AcceptAllHelp)
	f.Register(s, flags)
	return cmd
}

// draftRegisterStatement drafts a statement that confirms all rollback registers of a policy, or only the named one. If the
// hash accept is not zero, the statement instead makes that register accept the state with this hash.
func draftRegisterStatement(ctx context.Context, session *admin.Session, v *connect.View, which, name string, accept api.ID) (*govern.Statement, error) {
	p, err := v.Client.Policy(ctx, which)
	if err != nil {
		return nil, err
	}
	st, err := session.Following(v, govern.ConfirmRegisters, &p)
	if err != nil {
		return nil, err
	}
	st.Name = p.Name
	st.Register = name
	st.Accept = accept
	if !accept.IsZero() {
		register, err := v.Client.CountRegisters(ctx, api.RegisterCountRequest{Constraint: "POLICY:" + p.ID.String(), Name: name})
		if err != nil {
			return nil, err
		}
		st.Version = register.Version
	}
	return st, nil
}

// acceptBackup signs a statement that sets the rollback registers of all stores in a backup to the backup's states. If such a
// statement is already pending, later approvers sign that one instead of drafting their own.
func (f *StepFlags) acceptBackup(cmd *cobra.Command, which, file string) error {
	m, err := backup.ReadManifest(file)
	if err != nil {
		return err
	}
	clustercmd.AllowForStores(cmd, &f.cluster, m)
	return f.Run(cmd.Context(), func(ctx context.Context, session *admin.Session, v *connect.View) (*govern.Statement, []string, error) {
		p, err := v.Client.Policy(ctx, which)
		if err != nil {
			return nil, nil, err
		}
		if m.Constraint != "POLICY:"+p.ID.String() {
			return nil, nil, cli.Usagef("%s is a backup of %s, whose data belongs to %s and not to policy %s", file, m.What(), m.Constraint, p.Name)
		}

		var pending []*govern.Statement
		var pendingHashes []api.ID
		for _, open := range p.Open {
			if st, err := govern.Parse([]byte(open.Statement)); err == nil && st.AcceptsMany() && !st.Expired(f.cluster.Now()) {
				pending = append(pending, st)
				pendingHashes = append(pendingHashes, st.Accept)
			}
		}
		a, err := clustercmd.AcceptAll(ctx, v, m, pendingHashes...)
		if err != nil {
			return nil, nil, err
		}
		f.states = a.States
		if at := slices.Index(pendingHashes, a.Hash); at >= 0 {
			return pending[at], a.Says, nil
		}

		st, err := session.Following(v, govern.ConfirmRegisters, &p)
		if err != nil {
			return nil, nil, err
		}
		st.Name = p.Name
		st.Accept = a.Hash
		return st, a.Says, nil
	})
}

// addStates prepares the submission of a statement that accepts a backup and was signed elsewhere. The statement has only the
// hash of the backup's states, so addStates loads them from the backup into f.states. It returns a description of them.
func (f *StepFlags) addStates(cmd *cobra.Command, st *govern.Statement, file string) ([]string, error) {
	switch {
	case !st.AcceptsMany():
		return nil, cli.Usagef("--accept-all is for a statement that accepts a backup, and this one does not")
	case file == "":
		return nil, cli.Usagef("the statement accepts a backup: specify the same one with --accept-all")
	}
	m, err := backup.ReadManifest(file)
	if err != nil {
		return nil, err
	}
	clustercmd.AllowForStores(cmd, &f.cluster, m)
	var a *clustercmd.Acceptance
	err = f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		a, err = clustercmd.AcceptAll(ctx, v, m, st.Accept)
		return err
	})
	if err != nil {
		return nil, err
	}
	if a.Hash != st.Accept {
		return nil, fmt.Errorf("%s is not the backup that the statement accepts, or a store has changed since: review it and sign a new statement", file)
	}
	f.states = a.States
	return a.Says, nil
}

func showPolicyRegisters(cmd *cobra.Command, s *cli.Streams, cluster *connect.Flags, which, name string) error {
	var constraint string
	err := cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		p, err := v.Client.Policy(ctx, which)
		if err != nil {
			return connect.Unreached(err)
		}
		constraint = "POLICY:" + p.ID.String()
		return nil
	})
	if err != nil {
		return err
	}
	return clustercmd.ShowRegisters(cmd, s, cluster, constraint, name)
}
