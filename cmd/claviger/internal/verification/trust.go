package verification

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/paste"
	"github.com/claviger/claviger/kds/api"
)

// ChoiceFlags selects among the sets that Intel publishes for one platform family.
type ChoiceFlags struct {
	update     string
	evaluation int
}

// Register adds --update and --evaluation.
func (f *ChoiceFlags) Register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.update, "update", "", "early or standard: which TCB recoveries are included; default the service's choice")
	flags.IntVar(&f.evaluation, "evaluation", 0, "TCB evaluation data `number` to ask for, instead of --update")
	cli.Choices(cmd, "update", string(pcs.Early), string(pcs.Standard))
}

// ApplyTo checks --update and --evaluation, and returns r with their values.
func (f *ChoiceFlags) ApplyTo(r pcs.Request) (pcs.Request, error) {
	r.Update = pcs.Update(f.update)
	r.Evaluation = f.evaluation
	switch {
	case f.update != "" && r.Update != pcs.Early && r.Update != pcs.Standard:
		return r, cli.Usagef("--update %q: use early or standard", f.update)
	case f.evaluation < 0 || f.evaluation > math.MaxInt32:
		return r, cli.Usagef("--evaluation %d: use a number above zero", f.evaluation)
	case f.update != "" && f.evaluation != 0:
		return r, cli.Usagef("--update and --evaluation cannot be combined")
	}
	return r, nil
}

// Trust holds a verifier for the chosen root of trust, and the clock that supplies the verification time.
type Trust struct {
	Verifier *attest.Verifier
	Now      func() time.Time
}

// TrustFlags selects the root of trust and the verification time.
type TrustFlags struct{ Root, sim, at string }

// TrustOfWorld returns TrustFlags with --sim set to a world file, which holds the simulator's root of trust and its clock.
// It is for commands that register their own --sim flag.
func TrustOfWorld(file string) TrustFlags { return TrustFlags{sim: file} }

// Register adds --root and --at.
func (f *TrustFlags) Register(flags *pflag.FlagSet) {
	flags.StringVar(&f.Root, "root", "", "PEM `file` with a root of trust to use instead of Intel's; its evidence counts as SIMULATED")
	flags.StringVar(&f.at, "at", "", "verify as of this `time`, RFC 3339; default now")
}

// RegisterSim adds --sim, for commands that call OpenFor.
func (f *TrustFlags) RegisterSim(flags *pflag.FlagSet) {
	flags.StringVar(&f.sim, "sim", "",
		"world `file` of the simulator; default $"+connect.SimVariable+"; its root of trust applies only to a SIMULATED cluster")
}

// OpenFor is like Open, for verifying evidence about the cluster that m describes. A simulated cluster uses the root of
// the world (the simulator's state file) that the user has named. A real cluster never uses a world's root.
//
// OpenFor does not search for the world of 'claviger dev', because a malicious host could send such a world together
// with its request for signatures or shares.
func (f *TrustFlags) OpenFor(s *cli.Streams, m *api.Manifest) (*Trust, error) {
	switch {
	case f.Root != "" && f.sim != "":
		return nil, cli.Usagef("--root and --sim both name a root of trust; give one of them")
	case f.sim != "" && !m.Root.Simulated:
		return nil, cli.Usagef("--sim names a simulator, but this cluster is not simulated; leave it out")
	case f.Root != "" || !m.Root.Simulated:
		return f.Open(s)
	}
	world, err := (&connect.Flags{Streams: s, Sim: f.sim}).World()
	if err != nil {
		return nil, err
	}
	if world == nil {
		return f.Open(s)
	}
	t, err := f.openWithRoot(world.Root())
	if err != nil {
		return t, err
	}
	if f.at == "" {
		// Use the world's clock, which may be ahead of the real one.
		t.Now = func() time.Time { return world.Now().UTC() }
	}
	return t, nil
}

// SimulatedRemedy adds advice to err if the evidence of a simulated cluster was verified under a different root than the
// cluster's own. The advice says how to specify the right root. Any other err is returned unchanged.
func (t *Trust) SimulatedRemedy(m *api.Manifest, err error) error {
	if err == nil || !m.Root.Simulated || t.Verifier.Root().ID() == m.Root.ID {
		return err
	}
	return fmt.Errorf("%w\nThis cluster is SIMULATED, and protects nothing. If you mean that, name its world with --sim or %s, or its root of trust with --root",
		err, connect.SimVariable)
}

// Open returns the Trust that --root and --at select.
func (f *TrustFlags) Open(s *cli.Streams) (*Trust, error) {
	root, err := ReadRoot(s, f.Root)
	if err != nil {
		return nil, err
	}
	return f.openWithRoot(root)
}

func (f *TrustFlags) openWithRoot(root attest.Root) (*Trust, error) {
	t := &Trust{Now: func() time.Time { return time.Now().UTC() }}
	if f.at != "" {
		at, err := userinput.ParseInstant(f.at)
		if err != nil {
			return nil, err
		}
		t.Now = func() time.Time { return at }
	}
	var err error
	t.Verifier, err = attest.NewVerifier(attest.Config{Root: root})
	return t, err
}

// Directory opens a collateral directory whose sets are verified under t.
func (t *Trust) Directory(path string, choice ChoiceFlags) (*pcs.Directory, error) {
	r, err := choice.ApplyTo(pcs.Request{})
	if err != nil {
		return nil, err
	}
	return pcs.OpenDirectory(pcs.DirectoryConfig{
		Path:       path,
		Verifier:   t.Verifier,
		Update:     r.Update,
		Evaluation: r.Evaluation,
		Clock:      t.Now,
	})
}

// DaysLeft returns the number of whole days that remain before a deadline. It is negative once the deadline has passed.
func DaysLeft(deadline, now time.Time) int { return int(math.Floor(deadline.Sub(now).Hours() / 24)) }

// reasons maps the errors of package pcs to machine-readable names. The first match applies.
var reasons = []struct {
	err  error
	name string
}{
	{pcs.ErrConfig, "configuration"},
	{pcs.ErrRequest, "request"},
	{pcs.ErrUnreachable, "unreachable"},
	{pcs.ErrTLS, "tls"},
	{pcs.ErrTimeout, "timeout"},
	{pcs.ErrRedirect, "redirect"},
	{pcs.ErrRefused, "refused"},
	{pcs.ErrUnauthorized, "unauthorized"},
	{pcs.ErrNotFound, "not_found"},
	{pcs.ErrGone, "gone"},
	{pcs.ErrRateLimited, "rate_limited"},
	{pcs.ErrServer, "server"},
	{pcs.ErrStatus, "status"},
	{pcs.ErrTruncated, "truncated"},
	{pcs.ErrTooLarge, "too_large"},
	{pcs.ErrHeader, "header"},
	{pcs.ErrContent, "content"},
	{pcs.ErrSigners, "signers"},
	{pcs.ErrExpired, "expired"},
	{pcs.ErrVerify, "not_genuine"},
	{pcs.ErrMismatch, "mismatch"},
	{pcs.ErrRollback, "rollback"},
	{pcs.ErrNoBundle, "no_bundle"},
	{pcs.ErrNoIssuer, "no_issuer"},
	{pcs.ErrCorrupt, "corrupt"},
	{paste.ErrForm, "corrupt"},
	{pcs.ErrDisk, "disk"},
}

// CollateralError wraps an error of package pcs with the name that --json prints as "reason".
type CollateralError struct {
	err    error
	reason string
}

func (e *CollateralError) Error() string { return e.err.Error() }

func (e *CollateralError) Unwrap() error { return e.err }

func (e *CollateralError) Reason() string { return e.reason }

// Reasoned wraps a known collateral error so that --json prints its "reason". Other errors are returned unchanged.
func Reasoned(err error) error {
	for _, r := range reasons {
		if errors.Is(err, r.err) {
			return &CollateralError{err, r.name}
		}
	}
	return err
}
