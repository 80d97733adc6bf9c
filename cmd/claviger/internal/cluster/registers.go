package cluster

import (
	"cmp"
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

// WhatConfirming is the help text that explains rollback registers, and what it means to confirm or accept them.
const WhatConfirming = `A rollback register records the latest version of an enclave's store. After a recovery with --accept-lost-entries,
registers may be outdated, so the cluster does not trust them until they are confirmed. A store with newer data confirms
its register when it opens. First repeat any lost statements, such as rotations and handovers, then start every app and
function host, which open their stores. Only then use --confirm for the rest. Confirming declares a register current:
a newer store then stays closed until it is accepted with --accept, which loses none of its data.

A store restored from a backup is refused, because it looks like a rollback attack. If the backup is the only copy left,
--accept-all resets the registers of all its stores. --accept resets one register to the digest shown in the refusal.
Everything written after the backup is permanently lost.`

// registersFlags are the flags of 'cluster registers'.
type registersFlags struct {
	statementFlags
	constraint, name         string
	accept                   StateFlag
	acceptAll                string // file with a backup or its manifest
	everyConstraint, confirm bool
	drop                     bool
}

func clusterRegistersCommand(s *cli.Streams) *cobra.Command {
	var f registersFlags
	cmd := &cobra.Command{
		Use: "registers", Short: "Show or confirm a constraint's rollback registers, or accept a restored backup, as an operator",
		Long: WhatConfirming + `

Operators confirm the registers of constraints. For a policy, its approvers use 'claviger policy registers'.` + howToSign,
		Example: `  claviger cluster registers --policy C:4fe6… --cluster cluster.json
  claviger cluster registers --policy C:4fe6… --name orders --confirm --key alice.key --cluster cluster.json
  claviger cluster registers --every-constraint --confirm --key alice.key --cluster cluster.json
  claviger cluster registers --accept-all data/backup.json --key alice.key --cluster cluster.json
  claviger cluster registers --policy C:4fe6… --name orders --accept 91c0… --key alice.key --cluster cluster.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := f.cluster.ResolvePolicyName(cmd.Context(), &f.constraint); err != nil {
				return err
			}
			if f.drop {
				return f.dropAll(cmd, s)
			}
			if f.acceptAll != "" {
				return f.acceptBackup(cmd, s)
			}
			if err := f.checkFlags(); err != nil {
				return err
			}
			if !f.confirmsOrAccepts() {
				return ShowRegisters(cmd, s, &f.cluster, f.constraint, f.name)
			}
			return f.confirmOrAccept(cmd, s)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.constraint, "policy", "", "`constraint` that the registers belong to, as the app's keys do")
	cli.OldSpelling(flags, "constraint", "policy")
	flags.StringVar(&f.name, "name", "", "`name` of one register")
	flags.BoolVar(&f.everyConstraint, "every-constraint", false, "with --confirm: confirm the registers of all constraints, but not those of existing policies")
	flags.BoolVar(&f.confirm, "confirm", false, "declare that the registers hold the latest state")
	flags.Var(&f.accept, "accept", AcceptHelp)
	flags.StringVar(&f.acceptAll, "accept-all", "", AcceptAllHelp)
	flags.BoolVar(&f.drop, "drop-unsafe", false, "permanently remove all of the constraint's registers to free capacity; its stores can never be opened again")
	f.register(s, flags)
	return cmd
}

// AcceptHelp is the help text of --accept, in 'cluster registers' and 'policy registers'.
const AcceptHelp = "with --name: accept the restored state with this `digest` as the latest"

// StateFlag is the value of --accept: the digest of a store's state. The store's error message and 'claviger store stats'
// both show this digest.
type StateFlag struct{ ID api.ID }

// Given reports whether the flag was set.
func (f *StateFlag) Given() bool { return !f.ID.IsZero() }

// Type implements pflag.Value.
func (*StateFlag) Type() string { return "digest" }

// String implements pflag.Value.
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

// Check returns a usage error if the flag was set without --name, or together with --confirm.
func (f *StateFlag) Check(name string, confirm bool) error {
	if f.Given() && (name == "" || confirm) {
		return cli.Usagef("--accept applies to one register: it requires --name and cannot be combined with --confirm")
	}
	return nil
}

// confirmOrAccept creates the statement for --confirm or --accept.
func (f *registersFlags) confirmOrAccept(cmd *cobra.Command, s *cli.Streams) error {
	body, err := f.buildConfirmation(cmd)
	if err != nil {
		return err
	}
	warning, err := f.warnOfUnopened(cmd)
	if err != nil {
		return err
	}
	return f.run(cmd, s, func(status api.Cluster, _ *api.Manifest) (api.AdminBody, []string, error) {
		says := append(RegistersText(f.name, f.ownerText(), body.Accept, body.Version), warning...)
		if body.Accept.IsZero() { // the statement is for --confirm
			says = append(says, "CONFIRM LAST: first sign lost handovers again, and open every store")
		}
		// Below this level, the confirmation of all constraints also applies to the policies that are created after it.
		if f.everyConstraint && status.Level < state.LevelCreationEpoch {
			says = append(says, "policies that are created from then on have new registers")
		}
		return body, says, nil
	})
}

// buildConfirmation returns the body of the statement. With --accept, the body names the register's current version,
// which will be discarded. That version is taken only from a member that satisfies the node policy.
func (f *registersFlags) buildConfirmation(cmd *cobra.Command) (*api.RegistersConfirmation, error) {
	b := &api.RegistersConfirmation{Constraint: f.constraint, Name: f.name, Accept: f.accept.ID}
	if !f.accept.Given() {
		return b, nil
	}
	register, err := countRegisters(cmd, &f.cluster, f.constraint, f.name)
	b.Version = register.Version
	return b, err
}

// warnOfUnopened returns the warning about stores that have not been opened, if the statement confirms all registers. For
// a statement about one register, it returns nil.
func (f *registersFlags) warnOfUnopened(cmd *cobra.Command) (warning []string, err error) {
	if f.name != "" {
		return nil, nil
	}
	if f.everyConstraint {
		return append([]string{"stores that have not been opened are counted only with --policy"}, unopenedWarning...), nil
	}
	err = f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) error {
		unopened, err := FindUnopened(ctx, v, f.constraint)
		warning = unopened.Warning()
		return err
	})
	return warning, err
}

// dropAll creates the statement that removes all registers of a constraint.
func (f *registersFlags) dropAll(cmd *cobra.Command, s *cli.Streams) error {
	hasOtherSelection := f.name != "" || f.everyConstraint || f.confirmsOrAccepts() || f.acceptAll != ""
	if f.constraint == "" || hasOtherSelection {
		return cli.Usagef("--drop-unsafe requires --policy and no other selection: it removes all registers of that constraint")
	}
	c, err := userinput.ParseConstraint("--policy", f.constraint)
	if err != nil {
		return err
	}
	if _, governed := c.Governed(); governed {
		return cli.Usagef("operators cannot drop the registers of a policy")
	}
	return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
		says := []string{
			"removes ALL registers of " + c.String() + " permanently",
			"its stores and backups can never be opened again, and it cannot create new ones",
		}
		return &api.RegistersDrop{Constraint: c.String()}, says, nil
	})
}

// acceptBackup creates the statement that resets the registers of a backup's stores to the states in that backup.
func (f *registersFlags) acceptBackup(cmd *cobra.Command, s *cli.Streams) error {
	if f.constraint != "" || f.name != "" || f.everyConstraint || f.confirmsOrAccepts() {
		return cli.Usagef("--accept-all cannot be combined with --policy, --name, --accept or --confirm: the backup lists its registers")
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

	pending, err := f.pendingListHashes(s)
	if err != nil {
		return err
	}
	AllowForStores(cmd, &f.cluster, m)
	var a *Acceptance
	err = f.cluster.Believe(cmd.Context(), func(ctx context.Context, v *connect.View) (err error) {
		a, err = AcceptAll(ctx, v, m, pending...)
		return err
	})
	if err != nil {
		return err
	}

	f.states = a.States
	return f.run(cmd, s, func(api.Cluster, *api.Manifest) (api.AdminBody, []string, error) {
		says := append([]string{"for the registers of " + c.String()}, a.Says...)
		return &api.RegistersConfirmation{Constraint: c.String(), Accept: a.Hash}, says, nil
	})
}

// pendingListHashes returns the hashes that other operators have signed in the files of --with. Each is the hash of a list
// of store states, which a statement for --accept-all carries in its Accept field.
func (f *registersFlags) pendingListHashes(s *cli.Streams) (hashes []api.ID, err error) {
	signed, err := f.readOthersRequests(s)
	if err != nil {
		return nil, err
	}
	for _, theirs := range signed {
		st, err := api.ParseAdmin(theirs.Statement)
		if err != nil {
			continue // gatherSignatures reports this file later
		}
		if body, err := st.Open(); err == nil {
			if c, ok := body.(*api.RegistersConfirmation); ok {
				hashes = append(hashes, c.Accept)
			}
		}
	}
	return hashes, nil
}

func (f *registersFlags) confirmsOrAccepts() bool { return f.confirm || f.accept.Given() }

// checkFlags checks the combination of flags, and rewrites f.constraint in canonical form.
func (f *registersFlags) checkFlags() error {
	if err := f.accept.Check(f.name, f.confirm); err != nil {
		return err
	}
	if f.everyConstraint {
		if f.constraint != "" || f.name != "" || !f.confirm {
			return cli.Usagef("--every-constraint requires --confirm, and cannot be combined with --policy or --name")
		}
		return nil
	}
	if f.constraint == "" {
		return cli.Usagef("--policy is missing: specify the constraint that the app's keys are bound to")
	}
	c, err := userinput.ParseConstraint("--policy", f.constraint)
	if err != nil {
		return err
	}
	if _, governed := c.Governed(); governed && f.confirmsOrAccepts() {
		return cli.Usagef("its registers are managed by the approvers of a policy: claviger policy registers POLICY, with --confirm or --accept")
	}
	hasSigners := len(f.keys) > 0 || len(f.with) > 0
	if !f.confirmsOrAccepts() && hasSigners {
		return cli.Usagef("there is nothing to sign without --confirm or --accept")
	}
	f.constraint = c.String()
	return CheckRegisterName(f.name)
}

// CheckRegisterName returns a usage error if the value of --name is neither empty nor a valid register name.
func CheckRegisterName(name string) error {
	if name != "" && !api.ValidName(name) {
		return cli.Usagef("--name %.40q: the name of a register is 1 to %d visible ASCII characters", name, api.MaxName)
	}
	return nil
}

func (f *registersFlags) ownerText() string {
	if f.everyConstraint {
		return "every constraint"
	}
	return f.constraint
}

// RegistersText describes a statement about the rollback registers of an owner, which is a constraint or a policy. An
// empty name means all of the owner's registers. If accept is zero, the statement confirms the registers. Any other value
// of accept has a meaning that depends on name:
//
//   - If name is empty, accept is the hash of a backup's list of states.
//   - For a handover register, accept is the policy to which a workload's data migrates.
//   - For any other register, accept is the state that replaces the given version.
func RegistersText(name, owner string, accept api.ID, version uint64) []string {
	if accept.IsZero() {
		return confirmationText(name, owner)
	}
	if name == "" {
		return []string{
			"the registers of " + owner + " are reset to the states in a backup whose manifest has hash " + accept.String(),
			"to review the manifest and sign, run the command that created this statement with the same backup: --accept-all BACKUP",
		}
	}
	if data, isHandover := handoverSubject(name); isHandover {
		return []string{
			fmt.Sprintf("migrates %s, build %s, to policy %s", data, owner, accept),
			"EVERY build that this policy allows can READ all of it: see 'claviger policy show " + accept.String() + "'",
		}
	}

	current := fmt.Sprintf("this discards its current version %d", version)
	if version == 0 {
		current = "it was never used: if that is unexpected, check the name and the constraint"
	}
	return []string{
		fmt.Sprintf("register %s of %s accepts state %s as the latest", name, owner, accept),
		current,
		"ALL data written after this state is permanently lost",
	}
}

// confirmationText describes the confirmation of one register, or of all registers if name is empty.
func confirmationText(name, owner string) []string {
	const newer = "a store that is newer stays closed from then on, until it is accepted"
	if name != "" {
		return []string{fmt.Sprintf("register %s of %s is confirmed as current", name, owner), newer}
	}
	return []string{
		fmt.Sprintf("the registers of %s are confirmed as current, and unknown registers count as new", owner),
		newer,
		"each program key keeps the version that the cluster has recorded",
	}
}

// handoverSubject reports whether name is a special register that hands a workload's data over to a policy. If so, it
// also describes that data.
func handoverSubject(name string) (data string, isHandover bool) {
	if name == functions.HeirRegister {
		return "all projects of function hosts", true
	}
	appName, isHandover := strings.CutPrefix(name, app.HeirRegister)
	return "the data of the app " + appName, isHandover
}

// registersView is the output of ShowRegisters.
type registersView struct {
	api.RegisterCount
	Name string `json:"name,omitempty"`
}

// ShowRegisters prints how many registers a constraint has, and whether they are confirmed. It asks only members that
// satisfy the node policy.
func ShowRegisters(cmd *cobra.Command, s *cli.Streams, cluster *connect.Flags, constraint, name string) error {
	n, err := countRegisters(cmd, cluster, constraint, name)
	if err != nil {
		return err
	}
	view := &registersView{RegisterCount: n, Name: name}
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
	// The last row describes the register of --name. Without a name, it describes registers that do not exist yet.
	label := cmp.Or(v.Name, "new ones")
	switch {
	case v.Name != "" && v.Confirmed:
		table.Add(label, "is confirmed, at version %d", v.Version)
	case v.Name != "":
		table.Add(label, "is unconfirmed: open its store if that has newer data, or use --confirm")
	case v.Confirmed:
		table.Add(label, "can be created")
	default:
		table.Add(label, "are blocked until --confirm, because nobody knows whether they existed before the loss")
	}
}
