// Package repair implements 'claviger repair', with which approvers and writers bring their policies back after a recovery.
// Package history computes which statements were lost.
package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// flags is the command line. It does not change while the command runs.
type flags struct {
	cluster                    connect.Flags
	policies                   []string
	keys, journals             []string
	repeat, skip               []string
	moves, revoke              []string
	withoutWriters             []string
	out                        string
	dryRun, ignoreDamaged      bool
	allStarted, handoverUnsafe bool
	loseDataUnsafe             bool

	connection []string // the flags that select the cluster, for printed commands
}

// session is what the command remembers from one pass to the next. The progress of the repair is in the cluster.
type session struct {
	*flags
	s       *cli.Streams
	signers []*signer // the SSH keys among flags.keys

	typed       map[api.ID]string // the answers to questions at the terminal
	deferred    map[api.ID]bool   // the questions that the user wants to decide later
	answered    map[string]bool   // the values of --skip, --repeat and --without-writer that name something
	seen        map[api.ID]bool   // the policies that an earlier pass has reported
	shown       map[string]bool   // the paragraphs that were printed
	hasRepaired bool              // a policy has needed a repair

	epoch   uint64 // to which the following fields belong
	applied map[api.ID][]stepReport
	warned  map[api.ID]gate.Warnings // of the passes that have applied steps
	settled map[api.ID]*report       // the policies that need no further pass
}

// Command returns 'claviger repair'.
func Command(s *cli.Streams) *cobra.Command {
	f := &flags{}
	cmd := &cobra.Command{
		Use: "repair [POLICY...]", Short: "Reopen your policies after a recovery, and re-sign what it has lost",
		Long: `After a recovery, policies are closed until their approvers have run this command, and secrets wait for their writers. Everybody
runs it once, in any order, for all their policies. No file is passed on.

Every signing command records its statement in KEY.journal, next to the key. This command compares that journal with the cluster.
Usually nothing is lost, and you sign one list of policies. Otherwise you also sign the lost changes, handovers and rotations again.
It asks before it repeats a retirement, changes the root of a version, or repeats a statement that may not have reached its threshold.

At a terminal it waits for the others, and continues by itself. Otherwise it says what is missing, exits with 4, and can be repeated.
Answer its questions with --repeat or --skip there. It exits with 0 only if none of your policies is closed.

With an operator's key, it prints the operators' lost statements as commands. Without --key, it signs nothing, and reads the journals
of --journal, or those in the current folder and in ~/.ssh.`,
		Example: `  claviger repair --key alice
  claviger repair --key alice --journal bob.journal
  claviger repair --key offline.pub --out to-sign
  claviger repair acme/orders --all-started --key alice
  claviger repair --journal operator.key.journal`,
		RunE: func(cmd *cobra.Command, args []string) error {
			f.policies = args
			f.connection = connectionFlags(&f.cluster, cmd.Flags())
			return f.run(cmd.Context(), s)
		},
	}
	set := cmd.Flags()
	f.cluster.Register(s, set)
	set.StringArrayVar(&f.keys, "key", nil, "`file` of your key, to sign with and to find your journal; may be repeated")
	set.StringArrayVar(&f.journals, "journal", nil, "`file` of somebody else's journal, which may have more lost statements; may be repeated")
	set.StringVar(&f.out, "out", "", "`folder` for the texts that an offline key must sign, and for their signatures")
	set.StringArrayVar(&f.repeat, "repeat", nil, "`id` of a lost statement to repeat without being asked; may be repeated")
	set.StringArrayVar(&f.skip, "skip", nil, "`id` of a lost statement to skip, which is recorded in your journal; may be repeated")
	set.StringArrayVar(&f.moves, "move", nil, "`HOLDER=VERSION` to resolve a conflict, as in program:db=2; may be repeated")
	set.StringArrayVar(&f.revoke, "revoke", nil, "`name` or id of a build to revoke on every firmware before the policy reopens; may be repeated")
	set.StringArrayVar(&f.withoutWriters, "without-writer", nil,
		"`name` of a writer who cannot run this command, so that secrets are served although its last writes may be lost; may be repeated")
	set.BoolVar(&f.allStarted, "all-started", false, "declare that every workload has started and used its keys since the recovery")
	set.BoolVar(&f.handoverUnsafe, "handover-unsafe", false,
		"repeat a lost handover although that allows a revoked build for a while, or replaces a key")
	set.BoolVar(&f.loseDataUnsafe, "lose-data-unsafe", false, "required to repeat a lost retirement: accept that all data that needs its keys is lost")
	set.BoolVar(&f.dryRun, "dry-run", false, "use --key only to read")
	set.BoolVar(&f.ignoreDamaged, "ignore-damaged", false, "continue without the journal entries that cannot be verified")
	return cmd
}

// Once does what 'claviger repair --key' does, but returns no error if the policies still wait for somebody or something.
func Once(ctx context.Context, cluster connect.Flags, key string) error {
	f := &flags{cluster: cluster, keys: []string{key}}
	if err := f.run(ctx, cluster.Streams); !errors.Is(err, cli.Ended(cli.ExitPending)) {
		return err
	}
	return nil
}

func (f *flags) run(ctx context.Context, s *cli.Streams) error {
	if err := f.check(); err != nil {
		return err
	}
	signers, err := readSigners(f.keys)
	if err != nil {
		return err
	}
	c := &session{
		flags: f, s: s, signers: signers, typed: map[api.ID]string{}, deferred: map[api.ID]bool{},
		answered: map[string]bool{}, seen: map[api.ID]bool{}, shown: map[string]bool{},
	}
	return c.run(ctx)
}

func (f *flags) check() error {
	if decides := len(f.moves) > 0 || len(f.revoke) > 0 || f.handoverUnsafe; decides && len(f.policies) != 1 {
		return cli.Usagef("--move, --revoke and --handover-unsafe are decisions about one policy: name it")
	}
	for _, text := range f.moves {
		if _, err := parseMove(text); err != nil {
			return err
		}
	}
	if f.out != "" && (len(f.keys) != 1 || f.dryRun) {
		return cli.Usagef("--out needs one --key, which is the offline key's .pub file, and excludes --dry-run")
	}
	return nil
}

func (c *session) shouldSign() bool { return len(c.signers) > 0 && !c.dryRun }

// isAttended reports whether a person can answer questions, and wait.
func (c *session) isAttended() bool { return c.shouldSign() && c.s.InIsTerminal() && !c.s.JSON }

const (
	pollInterval = 2 * time.Second
	pollsPerPass = 15 // some progress, such as a stored secret, does not show in a poll
)

// run makes passes until nothing is missing, or until it would have to wait without a terminal.
func (c *session) run(ctx context.Context) error {
	last, err := c.makePasses(ctx)
	if err != nil {
		return err
	}
	for c.isAttended() && c.out == "" && last.result.mayGoOn() && ctx.Err() == nil {
		c.show(last.result.Next + "\nWaiting. Ctrl-C is safe, and the command can be repeated.")
		last.awaitChange(ctx)
		next, err := c.makePasses(ctx)
		switch {
		case err == nil:
			last = next
		case errors.Is(err, errDeclined):
			return err
		case ctx.Err() == nil: // the cluster may have crashed again
			c.s.Notice("warning: " + err.Error())
		}
	}
	return c.finish(last.result)
}

// makePasses repeats a pass as long as it has changed a policy, because that can lead to further steps.
func (c *session) makePasses(ctx context.Context) (*pass, error) {
	const maxPasses = 4 // a creation, its chain, and a retirement need one each
	for i := 1; ; i++ {
		p := &pass{session: c}
		if err := p.run(ctx); err != nil || !p.hasAdvanced || i == maxPasses {
			return p, err
		}
	}
}

func (c *session) finish(r *result) error {
	if err := c.s.Print(r, r.write); err != nil {
		return err
	}
	var failures []error
	for _, p := range r.Policies {
		if p.err != nil && !slices.ContainsFunc(failures, func(err error) bool { return err.Error() == p.err.Error() }) {
			failures = append(failures, p.err)
		}
	}
	if len(failures) > 0 {
		return errors.Join(failures...)
	}
	if !r.Complete && len(c.signers) > 0 {
		return cli.Ended(cli.ExitPending)
	}
	return nil
}

// idDigits is the number of hex digits of a statement's hash that the command shows, and that --skip and --repeat require.
const idDigits = 16

func shortID(id api.ID) string { return fmt.Sprintf("%.*s", idDigits, id) }

func compareReports(a, b *report) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), slices.Compare(a.Policy[:], b.Policy[:]))
}
