package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/quote"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/policy"
)

// doorFlags are common to the commands that visit doors.
type doorFlags struct {
	sim     string
	timeout time.Duration
	dir     string // the operators' folder, which may have collateral
}

const doorPatience = 2 * time.Minute

func (f *doorFlags) register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&f.timeout, "timeout", doorPatience, "how long to wait for a node")
}

// nodeView is what a door has shown.
type nodeView struct {
	Simulated  bool              `json:"simulated"`
	Constraint string            `json:"constraint,omitempty"`
	Unnamed    string            `json:"unnamed,omitempty"` // why there is no constraint
	Evidence   *quote.Verdict    `json:"evidence"`
	Status     *manageapi.Status `json:"unverified_status"`

	quote     []byte
	satisfies func(constraints []string) error
}

func clusterNodeCommand(s *cli.Streams) *cobra.Command {
	var f doorFlags
	var kernelHashes bool
	cmd := &cobra.Command{
		Use: "node ADDRESS", Short: "Show the attestation evidence of a node that is not serving yet",
		Long: `Verifies the evidence of a node that runs 'clavigerd --setup', and prints its measurement registers and the matching constraint.
The node needs no configuration. On TDX the constraint includes RTMR0, so it matches only machines of the same size and type.

The evidence shows what runs at the address, not that it is your build. Compare the measurements with 'claviger measure'. Write
ADDRESS as for 'claviger cluster init --node'.`,
		Example: "  claviger cluster node kds-a.example",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := doorOf(args[0])
			if err != nil {
				return err
			}
			view, err := f.examine(cmd.Context(), s, c, kernelHashes, nil)
			if view == nil {
				return err
			}
			return errors.Join(s.Print(view, view.write), err)
		},
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&kernelHashes, "kernel-hashes", false, "the host adds the hashes of the kernel to the measurements of SEV-SNP guests, as for 'claviger here'")
	return cmd
}

// examine verifies the evidence of a door, against a node policy if there is one. From then on the client talks to no other door.
// Evidence that is refused gives a view and an error.
func (f *doorFlags) examine(ctx context.Context, s *cli.Streams, c *doorClient, kernelHashes bool, nodePolicy []string) (*nodeView, error) {
	status, err := c.await(ctx, f.timeout, false, anyStatus)
	if err != nil {
		return nil, err
	}
	var ev manageapi.Evidence
	var binding [64]byte
	if err := c.exchange(ctx, http.MethodGet, manageapi.EvidencePath, nil, 0, func(r *http.Response) error {
		binding = manageapi.ReportData(r.TLS.PeerCertificates[0])
		return decodeAnswer(r, &ev)
	}); err != nil {
		return nil, err
	}
	view := &nodeView{Simulated: ev.Simulated, Status: status, quote: ev.Quote}
	judge := &quote.Judge{Admit: func(v *attest.Verified, now time.Time) error {
		view.satisfies = func(constraints []string) error { return nodepolicy.Check(constraints, v, now) }
		switch {
		case v.Claims().ReportData != binding:
			return errors.New("the quote does not belong to the process that answers")
		case v.Claims().Debug:
			return errors.New("the machine is in debug mode, where its host can read its memory")
		case nodePolicy == nil:
			return nil
		}
		return nodepolicy.Check(nodePolicy, v, now)
	}}
	var now time.Time
	if judge.Verifier, now, err = f.verifier(s, ev.Simulated); err != nil {
		return nil, fmt.Errorf("%s: %w", c.address, err)
	}
	if collateral, err := f.collateralFor(ctx, ev, judge.Verifier, now); err != nil {
		view.Evidence = quote.Refused(errors.New("the node has no collateral; it must reach the service of Intel or AMD. Try again in a minute, and then read its console. " +
			"For a node without that access, run 'claviger collateral fetch --dir DIR/collateral' with the cluster's folder"))
	} else {
		view.Evidence = judge.Decide(ev.Quote, collateral, now)
	}
	if !view.Evidence.OK {
		return view, fmt.Errorf("%s: its evidence is refused: %w", c.address, view.Evidence.Err)
	}
	c.pinned.Store(&binding)
	c.client.CloseIdleConnections()
	if view.Constraint, err = nodeConstraintOf(ev.Quote, kernelHashes || ev.Simulated); err != nil {
		view.Unnamed = err.Error()
	}
	return view, nil
}

// collateralFor falls back on the operator's collateral, because a new node without Internet access has none.
func (f *doorFlags) collateralFor(ctx context.Context, ev manageapi.Evidence, v *attest.Verifier, now time.Time) (*attest.Collateral, error) {
	collateral, err := attest.ParseCollateral(ev.Collateral)
	if err == nil {
		return collateral, nil
	}
	own, err := pcs.OpenDirectory(pcs.DirectoryConfig{Path: filepath.Join(f.dir, manageapi.CollateralDir), Verifier: v, Clock: func() time.Time { return now }})
	if err != nil {
		return nil, err
	}
	return own.Collateral(ctx, ev.Quote)
}

// verifier has a simulated root only if the user has named a world. The time is then that of the world.
func (f *doorFlags) verifier(s *cli.Streams, simulated bool) (v *attest.Verifier, now time.Time, err error) {
	if !simulated {
		v, err = attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
		return v, time.Now(), err
	}
	world, err := (&connect.Flags{Streams: s, Sim: f.sim}).World()
	if err != nil {
		return nil, now, err
	}
	if world == nil {
		return nil, now, fmt.Errorf("the node is SIMULATED, and protects nothing. If you mean that, name its world with --sim or %s", connect.SimVariable)
	}
	v, err = attest.NewVerifier(attest.Config{Root: world.Root()})
	return v, world.Now(), err
}

// nodeConstraintOf adds RTMR0 to the usual constraint, because the host's ACPI tables contain code that a TDX guest runs.
func nodeConstraintOf(raw []byte, kernelHashes bool) (string, error) {
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return "", err
	}
	c, err := policy.Recommended(q, kernelHashes)
	if paravisor, _ := q.Azure(); err == nil && paravisor == nil && q.TDX() != nil {
		c, err = policy.ParseConstraint(fmt.Sprintf("%s RTMR0:%x", c, q.TDX().Body.RTMR[0]))
	}
	if err != nil {
		return "", err
	}
	return configIDToken.ReplaceAllString(c.String(), ""), nil
}

// configIDToken is removed from the constraints that machines report for a node policy. The host chooses MRCONFIGID and a node never
// reads it, so pinning it protects nothing, and would exclude a replacement machine that has another value.
var configIDToken = regexp.MustCompile(` MRCONFIGID:\w+`)

func (v *nodeView) write(w io.Writer) {
	table := cli.Rows{W: w}
	if v.Simulated {
		table.Add("root of trust", "SIMULATED: such a node protects nothing")
	}
	if v.Evidence.Claims != nil {
		v.Evidence.Write(w)
	}
	if v.Unnamed != "" {
		table.Add("constraint", "none: %s", v.Unnamed)
	} else if v.Constraint != "" {
		table.Add("constraint", "%s", v.Constraint)
	}
	table.Add("node reports", "%s; has a setup key: %t", quoted(string(v.Status.State)), v.Status.Claimed)
}
