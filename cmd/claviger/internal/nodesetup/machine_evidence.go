package nodesetup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/policy"
)

// Flags are common to the commands that contact the setup endpoints of nodes.
type Flags struct {
	Sim     string
	Timeout time.Duration
	Dir     string // the cluster folder, which may contain collateral, or name a service for it

	PCCS PCCSFlags // for the commands that run without a cluster folder
}

// DefaultTimeout is how long a command waits for a node.
const DefaultTimeout = 2 * time.Minute

// Register adds --sim and --timeout.
func (f *Flags) Register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&f.Timeout, "timeout", DefaultTimeout, "how long to wait for a node")
}

// NodeView is the result of attesting a machine, and the output of 'cluster node'.
type NodeView struct {
	Simulated  bool                  `json:"simulated"`
	Constraint string                `json:"constraint,omitempty"`
	Unnamed    string                `json:"unnamed,omitempty"`   // why there is no constraint
	Processor  string                `json:"processor,omitempty"` // why the constraint does not accept this machine
	MachineID  api.ID                `json:"machine_id,omitzero"` // only from genuine evidence
	Evidence   *verification.Verdict `json:"evidence"`
	Status     *manageapi.Status     `json:"unverified_status"`

	Firmware nodepolicy.Firmware `json:"-"` // only from genuine evidence
	Quote    []byte              `json:"-"`
	Process  [64]byte            `json:"-"` // differs for each start of a daemon; only from accepted evidence

	satisfies func([]string, nodepolicy.Machines) error // checks the verified evidence against a node policy
}

// WithoutKernelHashes is the usual kernelHashes argument of AttestMachine. That argument changes only the constraint in the
// result, and not the verification; see --kernel-hashes.
const WithoutKernelHashes = false

// admission says which code on which machines may be a node.
type admission struct {
	constraints []string
	machines    nodepolicy.Machines
}

// AttestMachine verifies a machine's evidence, and checks it against admits unless that is nil. On success it pins c
// to the attested process. If the evidence is refused, it returns both a view and an error.
func (f *Flags) AttestMachine(ctx context.Context, s *cli.Streams, c *MachineClient, kernelHashes bool, admits *admission) (*NodeView, error) {
	status, err := c.AwaitStatus(ctx, f.Timeout, FailIfServing, AnyStatus)
	if err != nil {
		return nil, err
	}
	ev, binding, err := c.getEvidence(ctx)
	if err != nil {
		return nil, err
	}
	verifier, now, err := f.NewVerifier(s, ev.Simulated)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Address, err)
	}

	view := &NodeView{Simulated: ev.Simulated, Status: status, Quote: ev.Quote}
	admit := func(v *attest.Verified, now time.Time) error {
		view.satisfies = func(constraints []string, machines nodepolicy.Machines) error {
			return nodepolicy.Check(constraints, machines, v, now)
		}
		view.MachineID = v.Claims().Platform.ID()
		view.Firmware = nodepolicy.FirmwareOf(new(v.Claims()))
		switch {
		case v.Claims().ReportData != binding:
			return errors.New("the quote does not belong to the process that answers")
		case v.Claims().Debug:
			return errors.New("the machine is in debug mode, where its host can read its memory")
		case admits == nil:
			return nil
		}
		return nodepolicy.Check(admits.constraints, admits.machines, v, now)
	}
	judge := &verification.Judge{Verifier: verifier, Admit: admit}
	if collateral, err := f.CollateralFor(ctx, s, ev, verifier, now); err != nil {
		view.Evidence = verification.Refused(err)
	} else {
		view.Evidence = judge.Decide(ev.Quote, collateral, now)
	}
	if !view.Evidence.OK {
		return view, fmt.Errorf("%s: its evidence is refused: %w", c.Address, view.Evidence.Err)
	}

	c.pin(binding)
	view.Process = binding

	view.Constraint, err = nodeConstraintOf(ev.Quote, kernelHashes || ev.Simulated)
	if err != nil {
		view.Unnamed = err.Error()
	}
	return view, nil
}

// getEvidence downloads the machine's evidence. It also returns the report data that the quote must contain in order to
// be bound to the server's TLS key.
func (c *MachineClient) getEvidence(ctx context.Context) (ev manageapi.Evidence, binding [64]byte, err error) {
	err = c.roundTrip(ctx, http.MethodGet, manageapi.EvidencePath, nil, 0, func(r *http.Response) error {
		binding = manageapi.ReportData(r.TLS.PeerCertificates[0])
		return decodeResponse(r, &ev)
	})
	return ev, binding, err
}

// NewVerifier returns a verifier and the time at which to verify. It accepts a simulated machine only if the user has
// named a simulated world. The root of trust and the time then come from that world.
func (f *Flags) NewVerifier(s *cli.Streams, simulated bool) (v *attest.Verifier, now time.Time, err error) {
	if !simulated {
		v, err = attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
		return v, time.Now(), err
	}
	world, err := (&connect.Flags{Streams: s, Sim: f.Sim}).World()
	if err != nil {
		return nil, now, err
	}
	if world == nil {
		return nil, now, fmt.Errorf("the node is SIMULATED, and protects nothing. If you mean that, name its world with --sim or %s", connect.SimVariable)
	}
	v, err = attest.NewVerifier(attest.Config{Root: world.Root()})
	return v, world.Now(), err
}

// nodeConstraintOf returns the node policy constraint that matches a quote.
func nodeConstraintOf(raw []byte, kernelHashes bool) (string, error) {
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return "", err
	}
	c, err := policy.Recommended(q, kernelHashes)
	if err != nil {
		return "", err
	}
	return ConfigIDToken.ReplaceAllString(c.String(), ""), nil
}

// ConfigIDToken matches the MRCONFIGID token, which is removed from the constraints that machines report for a node policy.
// The host chooses MRCONFIGID and a node never reads it, so pinning it protects nothing, and would exclude a replacement
// machine that has another value.
var ConfigIDToken = lazyregexp.New(` MRCONFIGID:\w+`)

// Write prints the view.
func (v *NodeView) Write(w io.Writer) {
	table := cli.Rows{W: w}
	if v.Simulated {
		table.Add("root of trust", "SIMULATED: such a node protects nothing")
	}
	if v.Evidence.Claims != nil {
		v.Evidence.Write(w)
	}
	if c := v.Evidence.Claims; c != nil && c.Platform.PPID != [16]byte{} {
		table.Add("PPID", "%x", c.Platform.PPID)
	}
	if v.Unnamed != "" {
		table.Add("constraint", "none: %s", v.Unnamed)
	} else if v.Constraint != "" {
		table.Add("constraint", "%s", v.Constraint)
	}
	if v.Processor != "" {
		table.Add("processor", "%s", v.Processor)
	}
	table.Add("node reports", "%s; has a setup key: %t", QuoteUntrusted(string(v.Status.State)), v.Status.Claimed)
}

// ServingEvidence returns the evidence that a serving node presents in an RA-TLS handshake, even if the handshake
// fails. It does not check that the node is a member, because the cluster's status shows that.
func ServingEvidence(ctx context.Context, t *connect.Target, address string) (quote []byte, verdict *verification.Verdict, err error) {
	verifier, err := attest.NewVerifier(attest.Config{Root: t.Root})
	if err != nil {
		return nil, nil, err
	}
	verify := func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (verified *attest.Verified, err error) {
		quote = ev.Quote
		collateral, err := attest.ParseCollateral(ev.Collateral)
		if err != nil {
			return nil, err
		}
		// Decide returns only a verdict, so its Admit hook captures the verified evidence, which ratls needs as the result.
		keepVerified := func(v *attest.Verified, _ time.Time) error {
			verified = v
			return nil
		}
		judge := verification.Judge{Verifier: verifier, Admit: keepVerified}
		verdict = judge.Decide(ev.Quote, collateral, t.Now())
		return verified, verdict.Err
	}

	conn, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, nil, err
	}
	defer conn.Close()
	_, err = ratls.Client(ctx, conn, &ratls.Config{
		Protocols: []string{client.Protocol},
		ClusterID: t.File.ClusterID,
		Clock:     t.Now,
		Verify:    verify,
	})
	return quote, verdict, err
}
