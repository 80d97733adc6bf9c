package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

func policyProposeCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var fresh bool
	var id string
	cmd := &cobra.Command{
		Use: "propose FILE", Short: "Create a policy or propose a change to it",
		Long: `Compares a policy file with the cluster's policy of the same name, and describes the changes. Creating a policy requires
the signature of one team member (see 'claviger cluster team'). Changing it requires the current policy's threshold of
approvers.` + HowToApprove,
		Example: `  claviger policy propose orders.yaml --cluster cluster.json
  claviger policy propose orders.yaml --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := readDocument(s, args[0])
			if err != nil {
				return err
			}
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				return f.draftProposal(ctx, v, d, id, fresh)
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&id, "id", "", "`id` of the policy to change, if another policy took its name after a recovery")
	cmd.Flags().BoolVar(&fresh, "new", false,
		"declare that the policy never existed before: it gets a fresh id, and its rollback registers are usable immediately after a recovery. Commands that support only feature level 6 cannot read it")
	return cmd
}

// draftProposal drafts the statement that puts d in force: a creation if the cluster has no policy of that name, and otherwise
// a change. id and fresh are the values of --id and --new.
func (f *StepFlags) draftProposal(ctx context.Context, v *connect.View, d *govern.Document, id string, fresh bool) (*govern.Statement, []string, error) {
	p, err := v.Client.Policy(ctx, cmp.Or(id, d.Policy))
	if id == "" && errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		return draftCreation(v, d, fresh)
	}
	if err != nil {
		return nil, nil, err
	}
	if fresh {
		return nil, nil, cli.Usagef("%s already exists: propose its change without --new", d.Policy)
	}

	events, err := govern.Trace(&p)
	if err != nil {
		return nil, nil, err
	}
	old := govern.InForce(events)
	if len(govern.Differences(old, d)) == 0 {
		return nil, nil, cli.Usagef("%s matches the current policy: there is nothing to propose", d.Policy)
	}
	if err := checkNewBuilds(old.Allow, d.Allow); err != nil {
		return nil, nil, err
	}
	if err := checkNewSigners(old, d); err != nil {
		return nil, nil, err
	}
	// Only the error matters here: Follow checks that d is a valid successor of old.
	if _, err := d.Follow(old, nil); err != nil {
		return nil, nil, err
	}

	st, err := f.Following(govern.Change, &p)
	if err != nil {
		return nil, nil, err
	}
	st.Document = d
	return st, explainProposal(st, events, v.Now.Level), nil
}

// draftCreation drafts the statement that creates a policy from d.
func draftCreation(v *connect.View, d *govern.Document, fresh bool) (*govern.Statement, []string, error) {
	if err := checkNewSigners(nil, d); err != nil {
		return nil, nil, err
	}
	st := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: v.Now.ClusterID, Document: d}
	if fresh {
		st.Epoch = v.Now.Epoch
		// Weak builds are refused only with --new. Without that flag they only get warnings, because after a recovery it must
		// remain possible to create a lost policy from its original document. No other document gives the same id.
		if err := checkNewBuilds(nil, d.Allow); err != nil {
			return nil, nil, err
		}
	}
	says := slices.Concat([]string{"a new policy"}, d.Describe(), documentRemarks(nil, d, v.Now.Level))
	if !fresh && v.Now.Epoch > 1 {
		says = append(says,
			"if a recovery has lost a policy of this name, use 'claviger repair "+d.Policy+"': only its first document gives the same id and keys",
			"a policy that never existed can be created with --new, and then needs no confirmation after a recovery that lost entries")
	}
	return st, says, nil
}

// checkNewSigners refuses to add an approver's or writer's key whose signatures anyone could forge. old is nil for the first
// document. A key that is already in force is accepted, because it must not block a revocation.
func checkNewSigners(old, d *govern.Document) error {
	var inForce []string
	if old != nil {
		inForce = slices.Concat(old.Approvers.Keys, old.Writers)
	}
	for _, text := range slices.Concat(d.Approvers.Keys, d.Writers) {
		if slices.Contains(inForce, text) {
			continue
		}
		key, err := govern.ParseKey(text)
		if err != nil {
			return err
		}
		if err := cluster.CheckNewSSHKey(key); err != nil {
			return &cli.UsageError{Err: err}
		}
	}
	return nil
}

// pendingProposal is a statement that awaits approvals, with the description that its approvers see.
type pendingProposal struct {
	*govern.Statement
	text []byte
	says []string
	old  *govern.Document // the document in force
}

// findProposal returns the pending statement with the given hash. If hash is empty, exactly one statement must be pending.
func findProposal(p *api.Policy, events []govern.Event, level uint64, hash string) (*pendingProposal, error) {
	takeOnlyOne := hash == "" && len(p.Open) == 1
	for i := range p.Open {
		text := []byte(p.Open[i].Statement)
		if !takeOnlyOne && govern.Hash(text).String() != hash {
			continue
		}
		st, err := govern.Parse(text)
		if err != nil {
			return nil, err
		}
		old := govern.InForce(events)
		return &pendingProposal{Statement: st, text: text, says: explainProposal(st, events, level), old: old}, nil
	}
	switch {
	case len(p.Open) == 0:
		return nil, fmt.Errorf("%s has no pending statement", p.Name)
	case hash == "":
		return nil, cli.Usagef("%d statements are pending: see 'claviger policy show %s', and specify one with --proposal", len(p.Open), p.Name)
	}
	return nil, fmt.Errorf("no such statement is pending: it was applied, rejected or superseded; see 'claviger policy show %s'", p.Name)
}

// ExplainStep describes what a statement does. old is the policy's document in force before the statement.
func ExplainStep(st *govern.Statement, old *govern.Document) []string {
	switch st.Kind {
	case govern.Create:
		return st.Document.Describe()
	case govern.Change:
		return govern.Differences(old, st.Document)
	case govern.RotateKeys:
		if st.Generation > 0 {
			return []string{fmt.Sprintf("key version %d is derived from the root of generation %d, replacing any other root", st.Counter, st.Generation)}
		}
		return []string{fmt.Sprintf("creates key version %d; earlier versions remain available", st.Counter)}
	case govern.ConfirmRegisters:
		says := cluster.RegistersText(st.Register, st.Name, st.Accept, st.Version)
		if st.Register == "" && st.Accept.IsZero() {
			says = append(says,
				"certificates and stored SECRETS are released again, even to a build whose revocation was lost, and including secrets whose replacement or deletion was lost",
				"CONFIRM LAST: first sign the lost statements again with 'claviger repair', repeat lost writes of secrets, and open every store")
		}
		return says
	case govern.RetireKeys:
		return explainRetirement(st)
	case govern.DisableKeys:
		return []string{fmt.Sprintf("disables key versions up to %d, until 'claviger key enable %s'. Nothing is lost", st.Counter, st.Name)}
	case govern.EnableKeys:
		return []string{"enables all disabled key versions"}
	case govern.MoveHolders:
		return explainMove(st)
	case govern.SettleHandover:
		return explainHandover(st.Handover)
	}
	return []string{"rejects statement " + st.Proposal.String()}
}

// explainProposal is ExplainStep for a pending statement. It adds the remarks on a proposed document, some of which depend on
// the policy's history and the cluster's feature level.
func explainProposal(st *govern.Statement, history []govern.Event, level uint64) []string {
	old := govern.InForce(history)
	says := ExplainStep(st, old)
	if st.Document != nil {
		says = slices.Concat(says, warnOfRevokedBuilds(history, st.Document), warnOfRemovedSigners(history, st.Document),
			documentRemarks(old, st.Document, level))
	}
	return says
}

// documentRemarks returns what approvers must know about a document in addition to its description. old is nil for the first
// document.
func documentRemarks(old, d *govern.Document, level uint64) []string {
	return slices.Concat(minSVNRemarks(old, d, level), firmwareRemarks(old, d), weaknessWarnings(d), adviseRotation(old, d))
}

// minSVNRemarks explains whether min_svn applies to the enclaves that d lists by measurement. It returns nothing unless d lists
// such an enclave, and d or old has a min_svn. old is nil for the first document.
func minSVNRemarks(old, d *govern.Document, level uint64) []string {
	all := d.Allow
	if old != nil {
		all = slices.Concat(old.Allow, d.Allow)
	}
	listsEnclave := slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool { return a.SGX != nil && a.SGX.Enclave != "" })
	hasMinSVN := slices.ContainsFunc(all, func(a govern.Alternative) bool { return a.SGX != nil && a.SGX.MinSVN > 0 })
	if !listsEnclave || !hasMinSVN {
		return nil
	}
	if level < state.LevelNamedBuilds {
		return []string{"min_svn   does not apply to enclaves listed by measurement: an older one gets keys too"}
	}
	return []string{"min_svn   also applies to enclaves listed by measurement: an older one gets NO key. To keep one for a while, raise min_svn later"}
}

// Inspect fetches a policy by name or id, and verifies as much of its history as the cluster still stores.
func Inspect(ctx context.Context, v *connect.View, which string) (api.Policy, []govern.Event, error) {
	p, err := v.Client.Policy(ctx, which)
	if err != nil {
		return p, nil, err
	}
	events, err := govern.Trace(&p)
	return p, events, err
}

// fetchProposal fetches a policy, and returns it with one of its pending statements: see findProposal.
func fetchProposal(ctx context.Context, v *connect.View, which, hash string) (*api.Policy, *pendingProposal, error) {
	p, events, err := Inspect(ctx, v, which)
	if err != nil {
		return nil, nil, err
	}
	o, err := findProposal(&p, events, v.Now.Level, hash)
	return &p, o, err
}

func policyApproveCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var proposal string
	cmd := &cobra.Command{
		Use: "approve POLICY", Short: "Review and sign a pending statement",
		Long: `Describes a statement that awaits approval. To sign it, pass --key and --proposal with the hash that you reviewed, which
prevents the statement from being swapped.` + HowToApprove,
		Example: `  claviger policy approve acme/orders --cluster cluster.json
  claviger policy approve acme/orders --cluster cluster.json --proposal 4fe6… --key ~/.ssh/id_ed25519`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(f.keys) > 0 && proposal == "" {
				return cli.Usagef("--key requires --proposal: run the command without --key, review the statement, and pass the hash that it prints")
			}
			f.review = proposal == ""
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				_, o, err := fetchProposal(ctx, v, args[0], proposal)
				if err != nil {
					return nil, nil, err
				}
				if o.Document != nil {
					if err := checkNewSigners(o.old, o.Document); err != nil {
						return nil, nil, err
					}
				}
				return o.Statement, o.says, nil
			})
		},
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringArrayVar(&f.keys, "key", nil, signingKeyHelp)
	cmd.Flags().StringVar(&f.out, "out", "", "`file` for the text of the statement, to sign it elsewhere")
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement, as shown without --key")
	return cmd
}

func policyRejectCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var proposal string
	cmd := &cobra.Command{
		Use: "reject POLICY", Short: "Reject or withdraw a pending statement",
		Long: `The proposer can withdraw a statement alone. Otherwise it is discarded when too few approvers remain to reach the
threshold. An approver who has rejected a statement can no longer sign it.` + HowToApprove,
		Example: "  claviger policy reject acme/orders --cluster cluster.json --proposal 4fe6… --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
				p, o, err := fetchProposal(ctx, v, args[0], proposal)
				if err != nil {
					return nil, nil, err
				}
				st, err := f.Following(govern.Reject, p)
				if err != nil {
					return nil, nil, err
				}
				st.Name = p.Name
				st.Proposal = govern.Hash(o.text)
				return st, append([]string{"rejects statement " + st.Proposal.String() + ", which"}, o.says...), nil
			})
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&proposal, "proposal", "", "`hash` of the statement; needed if several are pending")
	return cmd
}

func policySubmitCommand(s *cli.Streams) *cobra.Command {
	var f StepFlags
	var acceptAll string
	cmd := &cobra.Command{
		Use: "submit STATEMENT SIGNATURE...", Short: "Submit signatures that were created on another machine",
		Long: `Submits a statement written by --out, with signatures from 'ssh-keygen -Y sign -n claviger-v1 -f KEY STATEMENT'. Anyone
can submit them, because the signatures authorise the change.`,
		Example: "  claviger policy submit change.json alice.sig bob.sig --cluster cluster.json",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.ContainsFunc(f.journals, func(name string) bool { return !strings.HasSuffix(name, journal.Suffix) }) {
				return cli.Usagef("--journal: the file's name must end in %s", journal.Suffix)
			}
			saved, err := s.ReadFile(args[0], 2*govern.MaxStatement) // twice the size, because it may have been saved as UTF-16
			if err != nil {
				return err
			}
			st, text, err := govern.ReadStatement(saved)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			var signatures [][]byte
			for _, name := range args[1:] {
				signature, err := readSignature(s, name, text, args[0], saved)
				if err != nil {
					return err
				}
				signatures = append(signatures, signature)
			}

			says := ExplainStep(st, nil)
			if st.AcceptsMany() || acceptAll != "" {
				says, err = f.addStates(cmd, st, acceptAll)
				if err != nil {
					return err
				}
			}
			return f.submitAndPrint(cmd.Context(), s, newSubmission(text, st, says), signatures)
		},
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringArrayVar(&f.journals, "journal", nil, "`file` of a journal that records the statement for 'claviger repair'; may be repeated")
	cmd.Flags().StringVar(&acceptAll, "accept-all", "", "`file` of the backup, or its manifest backup.json, for a statement that accepts it")
	return cmd
}

// readSignature reads a signature from signatureFile, and verifies it against the canonical text of a statement. If that
// fails, it tries the raw bytes of statementFile, given in saved, to diagnose a signature of an altered copy.
func readSignature(s *cli.Streams, signatureFile string, text []byte, statementFile string, saved []byte) ([]byte, error) {
	raw, err := s.ReadFile(signatureFile, 8*govern.MaxSignature) // leaves room for the armor and for UTF-16
	if err != nil {
		return nil, err
	}
	signature, err := govern.ParseSignature(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", signatureFile, err)
	}
	if _, err := govern.Verify(text, signature); err != nil {
		if _, savedErr := govern.Verify(saved, signature); savedErr == nil {
			err = fmt.Errorf("%w: %s was altered before it was signed, perhaps its line ends; sign it as 'claviger policy' wrote it", err, statementFile)
		}
		return nil, fmt.Errorf("%s: %w", signatureFile, err)
	}
	return signature, nil
}
