package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// WhatConfirming is what people have to know before they confirm registers.
const WhatConfirming = `A rollback register records the latest version of an enclave's store. After a recovery with --accept-lost-entries,
registers may be outdated, so the cluster does not trust them until they are confirmed. A store with newer data confirms
its register when it opens. First repeat any lost statements, such as rotations and handovers, then start every app and
function host, which open their stores. Only then use --confirm for the rest. Confirming declares a register current:
a newer store then stays closed until it is accepted with --accept, which loses none of its data.

A store restored from a backup is refused, because it looks like a rollback attack. If the backup is the only copy left,
--accept-all resets the registers of all its stores. --accept resets one register to the digest shown in the refusal.
Everything written after the backup is permanently lost.`

type registersFlags struct {
	statementFlags
	constraint, name string
	accept           StateFlag
	acceptAll        string // file
	every, confirm   bool
	drop             bool
}

func clusterRegistersCommand(s *cli.Streams) *cobra.Command {
	var f registersFlags
	cmd := &cobra.Command{
		Use: "registers", Short: "Show or confirm a constraint's rollback registers, or accept a restored backup, as an operator",
		Long: WhatConfirming + `

Operators confirm the registers of constraints. For a policy, its approvers use 'claviger policy registers'.` + howToSign,
		Example: `  claviger cluster registers --constraint C:4fe6… --cluster cluster.json
  claviger cluster registers --constraint C:4fe6… --name orders --confirm --key alice.key --cluster cluster.json
  claviger cluster registers --every-constraint --confirm --key alice.key --cluster cluster.json
  claviger cluster registers --accept-all data/backup.json --key alice.key --cluster cluster.json
  claviger cluster registers --constraint C:4fe6… --name orders --accept 91c0… --key alice.key --cluster cluster.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if f.drop {
				return f.dropAll(cmd, s)
			}
			if f.acceptAll != "" {
				return f.acceptBackup(cmd, s)
			}
			if err := f.check(); err != nil {
				return err
			}
			if !f.signs() {
				return ShowRegisters(cmd, s, &f.cluster, f.constraint, f.name)
			}
			body, err := f.body(cmd)
			if err != nil {
				return err
			}
			warning, err := f.warnOfUnopened(cmd)
			if err != nil {
				return err
			}
			return f.run(cmd, s, func(now api.Cluster, _ *api.Manifest) (api.AdminBody, []string, error) {
				says := append(RegistersText(f.name, f.owner(), body.Accept, body.Version), warning...)
				if body.Accept.IsZero() {
					says = append(says, "CONFIRM LAST: first sign lost handovers again, and open every store")
				}
				if f.every && now.Level < state.LevelCreationEpoch {
					says = append(says, "policies that are created from then on have new registers")
				}
				return body, says, nil
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.constraint, "constraint", "", "`constraint` that the registers belong to, as the app's keys do")
	flags.StringVar(&f.name, "name", "", "`name` of one register")
	flags.BoolVar(&f.every, "every-constraint", false, "with --confirm: confirm the registers of all constraints, but not those of existing policies")
	flags.BoolVar(&f.confirm, "confirm", false, "declare that the registers hold the latest state")
	flags.Var(&f.accept, "accept", AcceptHelp)
	flags.StringVar(&f.acceptAll, "accept-all", "", AcceptAllHelp)
	flags.BoolVar(&f.drop, "drop-unsafe", false, "permanently remove all of the constraint's registers to free capacity; its stores can never be opened again")
	f.register(s, flags)
	return cmd
}

// AcceptHelp says what the flag is for, in both commands that have it.
const AcceptHelp = "with --name: accept the restored state with this `digest` as the latest"

// StateFlag is the digest of a store's state, as its refusal and 'claviger store stats' name it.
type StateFlag struct{ ID api.ID }

func (f *StateFlag) Given() bool { return !f.ID.IsZero() }
func (*StateFlag) Type() string  { return "digest" }
func (f *StateFlag) String() string {
	if f.Given() {
		return f.ID.String()
	}
	return ""
}

// Set implements pflag.Value.
func (f *StateFlag) Set(text string) (err error) {
	f.ID, err = api.ParseID(strings.ToLower(strings.TrimSpace(text)))
	if err != nil || !f.Given() {
		return errors.New("specify all 64 hex digits of the digest from the store's error message")
	}
	return nil
}

// Check wants one register, and one thing to say of it.
func (f *StateFlag) Check(name string, confirm bool) error {
	if f.Given() && (name == "" || confirm) {
		return cli.Usagef("--accept applies to one register: it requires --name and cannot be combined with --confirm")
	}
	return nil
}

// body is what the operators say. Only members that the node policy accepts are believed in which version is given up.
func (f *registersFlags) body(cmd *cobra.Command) (*api.RegistersConfirmation, error) {
	b := &api.RegistersConfirmation{Constraint: f.constraint, Name: f.name, Accept: f.accept.ID}
	if !f.accept.Given() {
		return b, nil
	}
	now, err := countRegisters(cmd, &f.cluster, f.constraint, f.name)
	b.Version = now.Version
	return b, err
}

// warnOfUnopened returns the warning for a confirmation of all registers, and nil for any other statement.
func (f *registersFlags) warnOfUnopened(cmd *cobra.Command) (warning []string, err error) {
	if f.name != "" {
		return nil, nil
	}
	if f.every {
		return append([]string{"stores that have not been opened are counted only with --constraint"}, unopenedWarning...), nil
	}
	err = f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		unopened, err := FindUnopened(ctx, v, f.constraint)
		warning = unopened.Warning()
		return err
	})
	return warning, err
}

// dropAll removes all registers of a constraint.
func (f *registersFlags) dropAll(cmd *cobra.Command, s *cli.Streams) error {
	if f.constraint == "" || f.name != "" || f.every || f.signs() || f.acceptAll != "" {
		return cli.Usagef("--drop-unsafe requires --constraint and no other selection: it removes all registers of that constraint")
	}
	c, err := userinput.ParseConstraint("--constraint", f.constraint)
	if err != nil {
		return err
	}
	if _, governed := c.Governed(); governed {
		return cli.Usagef("operators cannot drop the registers of a policy")
	}
	return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
		return &api.RegistersDrop{Constraint: c.String()}, []string{"removes ALL registers of " + c.String() + " permanently",
			"its stores and backups can never be opened again, and it cannot create new ones"}, nil
	})
}

// acceptBackup lets the registers of all stores in a backup take their states.
func (f *registersFlags) acceptBackup(cmd *cobra.Command, s *cli.Streams) error {
	if f.constraint != "" || f.name != "" || f.every || f.signs() {
		return cli.Usagef("--accept-all cannot be combined with --constraint, --name, --accept or --confirm: the backup lists its registers")
	}
	m, err := backup.ReadManifest(f.acceptAll)
	if err != nil {
		return err
	}
	c, err := userinput.ParseConstraint(f.acceptAll, m.Constraint)
	if err != nil {
		return err
	}
	if id, governed := c.Governed(); governed {
		return cli.Usagef("its registers are managed by the approvers of a policy: claviger policy registers %x --accept-all %s", id, remedy.Path(f.acceptAll))
	}
	begun, err := f.begunLists(s)
	if err != nil {
		return err
	}
	AllowForStores(cmd, &f.cluster, m)
	var a *Acceptance
	err = f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		a, err = AcceptAll(ctx, v, m, begun...)
		return err
	})
	if err != nil {
		return err
	}
	f.states = a.States
	return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
		return &api.RegistersConfirmation{Constraint: c.String(), Accept: a.Hash}, append([]string{"for the registers of " + c.String()}, a.Says...), nil
	})
}

// begunLists returns the hashes of the lists that the statements of --with accept.
func (f *registersFlags) begunLists(s *cli.Streams) (hashes []api.ID, err error) {
	signed, err := f.others(s)
	if err != nil {
		return nil, err
	}
	for _, theirs := range signed {
		st, err := api.ParseAdmin(theirs.Statement)
		if err != nil {
			continue // gather says so
		}
		if body, err := st.Open(); err == nil {
			if c, ok := body.(*api.RegistersConfirmation); ok {
				hashes = append(hashes, c.Accept)
			}
		}
	}
	return hashes, nil
}

func (f *registersFlags) signs() bool { return f.confirm || f.accept.Given() }

func (f *registersFlags) check() error {
	if err := f.accept.Check(f.name, f.confirm); err != nil {
		return err
	}
	if f.every {
		if f.constraint != "" || f.name != "" || !f.confirm {
			return cli.Usagef("--every-constraint requires --confirm, and cannot be combined with --constraint or --name")
		}
		return nil
	}
	if f.constraint == "" {
		return cli.Usagef("--constraint is missing: specify the constraint that the app's keys are bound to")
	}
	c, err := userinput.ParseConstraint("--constraint", f.constraint)
	if err != nil {
		return err
	}
	if _, governed := c.Governed(); governed && f.signs() {
		return cli.Usagef("its registers are managed by the approvers of a policy: claviger policy registers POLICY, with --confirm or --accept")
	}
	if !f.signs() && len(f.keys)+len(f.with) > 0 {
		return cli.Usagef("there is nothing to sign without --confirm or --accept")
	}
	f.constraint = c.String()
	return CheckRegisterName(f.name)
}

func CheckRegisterName(name string) error {
	if name != "" && !api.ValidName(name) {
		return cli.Usagef("--name %.40q: the name of a register is 1 to %d visible ASCII characters", name, api.MaxName)
	}
	return nil
}

func (f *registersFlags) owner() string {
	if f.every {
		return "every constraint"
	}
	return f.constraint
}

// RegistersText says in words what people say of registers, or of the one with a name, which may take a state in place of a version.
func RegistersText(name, owner string, accept api.ID, version uint64) []string {
	newer := "a store that is newer stays closed from then on, until it is accepted"
	heir, hands := strings.CutPrefix(name, app.HeirRegister)
	heir = "the data of the app " + heir
	if name == functions.HeirRegister {
		heir, hands = "all projects of function hosts", true
	}
	switch {
	case name == "" && !accept.IsZero():
		return []string{"the registers of " + owner + " are reset to the states in a backup whose manifest has hash " + accept.String(),
			"to review the manifest and sign, run the command that created this statement with the same backup: --accept-all BACKUP"}
	case hands && !accept.IsZero():
		return []string{fmt.Sprintf("migrates %s, build %s, to policy %s", heir, owner, accept),
			"EVERY build that this policy allows can READ all of it: see 'claviger policy show " + accept.String() + "'"}
	case !accept.IsZero():
		now := fmt.Sprintf("this discards its current version %d", version)
		if version == 0 {
			now = "it was never used: if that is unexpected, check the name and the constraint"
		}
		return []string{fmt.Sprintf("register %s of %s accepts state %s as the latest", name, owner, accept), now,
			"ALL data written after this state is permanently lost"}
	case name != "":
		return []string{fmt.Sprintf("register %s of %s is confirmed as current", name, owner), newer}
	}
	return []string{fmt.Sprintf("the registers of %s are confirmed as current, and unknown registers count as new", owner), newer,
		"each program key keeps the version that the cluster has recorded"}
}

// registersView is what a cluster says of registers.
type registersView struct {
	api.RegisterCount
	Name string `json:"name,omitempty"`
}

// ShowRegisters counts the registers of a constraint. Only members that the node policy accepts are believed.
func ShowRegisters(cmd *cobra.Command, s *cli.Streams, cluster *connect.Flags, constraint, name string) error {
	n, err := countRegisters(cmd, cluster, constraint, name)
	if err != nil {
		return err
	}
	view := &registersView{n, name}
	return s.Print(view, view.write)
}

func countRegisters(cmd *cobra.Command, cluster *connect.Flags, constraint, name string) (n api.RegisterCount, err error) {
	err = cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		n, err = v.Client.CountRegisters(ctx, api.RegisterCountRequest{Constraint: constraint, Name: name})
		return connect.Unreached(err)
	})
	return n, err
}

func (v *registersView) write(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("constraint", "%s", v.Constraint)
	table.Add("registers", "%d of %d", v.Registers, v.Limit)
	table.Add("unconfirmed", "%d", v.Unconfirmed)
	table.Add("removed", "%d", v.Removed)
	which, state := "new ones", "can be created"
	if v.Name != "" {
		which, state = v.Name, fmt.Sprintf("is confirmed, at version %d", v.Version)
	}
	if !v.Confirmed && v.Name != "" {
		state = "is unconfirmed: open its store if that has newer data, or use --confirm"
	} else if !v.Confirmed {
		state = "are blocked until --confirm, because nobody knows whether they existed before the loss"
	}
	table.Add(which, "%s", state)
}
