package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/initdata"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// devDomain is the DNS name in the certificates of simulated guests.
const devDomain = "localhost"

// guestKinds lists the values of --kind. The first one is the default, as in 'claviger run'.
var guestKinds = []string{string(enclave.TDX), string(enclave.NitroTPM), string(enclave.Nitro), string(enclave.SGX)}

func initGuestCommand(s *cli.Streams) *cobra.Command {
	var f connect.Flags
	var kind, initData string
	cmd := &cobra.Command{
		Use: "guest NAME", Short: "Create a policy for a simulated guest on 'claviger dev'",
		Long: `Creates the policy dev/NAME on 'claviger dev'. It allows the simulated guest image NAME and issues certificates for localhost. A
key next to the cluster file approves changes and writes secrets. For other clusters, see 'claviger policy new'.`,
		Example: "  claviger init guest shop",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !api.ValidSlot(args[0]) {
				return cli.Usagef("%q is not a valid name: use up to %d of a-z, 0-9 and '-'", args[0], api.MaxSlot)
			}
			if !slices.Contains(guestKinds, kind) {
				return cli.Usagef("--kind is %.40q; write %s", kind, strings.Join(guestKinds, ", "))
			}
			if initData != "" && kind != string(enclave.TDX) {
				return cli.Usagef("--init-data requires --kind tdx")
			}
			digest, err := initdata.Digest(s, initData)
			if err != nil {
				return err
			}

			g := describeGuest(&f, args[0], enclave.Kind(kind))
			g.initData = digest
			g.initDataFile = initData
			if err := g.register(cmd.Context(), &f); err != nil {
				return err
			}
			return s.Print(g, g.printText)
		},
	}
	f.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&kind, "kind", guestKinds[0], "`kind` of the simulated guest: tdx, sgx for Gramine, or nitro-tpm or nitro with 'claviger dev --aws'")
	cmd.Flags().StringVar(&initData, "init-data", "", initdata.Help+"; allows only that pod")
	cli.Choices(cmd, "kind", guestKinds...)
	return cmd
}

// newGuest describes the simulated guest for which 'claviger init guest' creates a policy. It is also the command's result.
type newGuest struct {
	Name     string `json:"name"`   // the policy's name
	Policy   string `json:"policy"` // the constraint that refers to the policy
	Image    string `json:"image"`
	Approver string `json:"approver"` // the file with the approver's key

	kind     enclave.Kind
	operator string // the file with the operator's key

	clusterID    api.ID
	initData     [48]byte // the hash of the pod's init data; zero unless the guest is a pod
	initDataFile string
}

func describeGuest(f *connect.Flags, name string, kind enclave.Kind) *newGuest {
	dir := filepath.Dir(f.ClusterFile())
	return &newGuest{
		Name:     DevPolicy(name),
		Image:    name,
		Approver: filepath.Join(dir, policy.DevApprover),
		kind:     kind,
		operator: filepath.Join(dir, connect.DevOperator),
	}
}

// InitGuest does what 'claviger init guest NAME' does, and returns the file with the key that writes the policy's secrets.
func InitGuest(ctx context.Context, f *connect.Flags, name string) (approver string, err error) {
	g := describeGuest(f, name, enclave.TDX)
	return g.Approver, g.register(ctx, f)
}

// register connects to the cluster, and creates the guest's policy there.
func (g *newGuest) register(ctx context.Context, f *connect.Flags) error {
	return f.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		return connect.Unreached(g.createPolicy(ctx, f.Streams, v))
	})
}

// createPolicy creates the guest's policy on the cluster of 'claviger dev'. It succeeds if the same policy exists already.
func (g *newGuest) createPolicy(ctx context.Context, s *cli.Streams, v *connect.View) error {
	if v.Target.World == nil || !exists(g.operator) {
		return cli.Usagef("this is not the cluster of 'claviger dev'; write a policy with 'claviger policy new', as in docs/how-to/policies.md")
	}
	approver, err := loadOrCreateApprover(s, g.Approver)
	if err != nil {
		return err
	}
	d, err := g.policyDocument(approver)
	if err != nil {
		return err
	}
	statement := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: v.Now.ClusterID, Document: d}
	text, err := statement.Marshal()
	if err != nil {
		return err
	}
	if err := g.grantDomain(ctx, s, v, approver); err != nil {
		return err
	}
	id, err := makeDevPolicy(ctx, v, s, g.operator, approver, text, g.Name)
	if err != nil {
		return err
	}
	if id != govern.Hash(text) { // a policy's ID is the hash of the statement that created it
		return cli.Usagef("the policy %s already exists for a different workload: choose another name", g.Name)
	}
	g.Policy = "POLICY:" + id.String()
	g.clusterID = v.Now.ClusterID
	return nil
}

// policyDocument returns a policy that allows the guest's image, and certificates for devDomain.
func (g *newGuest) policyDocument(approver ssh.Signer) (*govern.Document, error) {
	image := sim.Image{Kind: g.kind, Name: g.Image, Version: "1", InitData: g.initData}
	c, err := userinput.ParseConstraint("the image", strings.TrimSuffix(image.Constraint(), " SEC:STALE"))
	if err != nil {
		return nil, err
	}
	build, err := govern.AlternativeOf(c)
	if err != nil {
		return nil, err
	}
	d := &govern.Document{
		Policy:       g.Name,
		Allow:        []govern.Alternative{build},
		Certificates: &govern.Certificates{DNS: []string{devDomain}},
		Approvers:    govern.Approvers{Threshold: 1, Keys: []string{publicLine(approver)}},
	}
	return d.Normal()
}

// grantDomain allows the development team to use devDomain in certificates. It creates the team if necessary.
func (g *newGuest) grantDomain(ctx context.Context, s *cli.Streams, v *connect.View, approver ssh.Signer) error {
	team, err := v.Client.Team(ctx, policy.DevTeam)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		team.Rights = api.TeamRights{Name: policy.DevTeam, SecretQuota: api.DefaultSecretQuota}
		err = submitAsOperator(ctx, v, s, g.operator, devTeam(approver))
	}
	if err != nil || team.Rights.MayUse(devDomain) {
		return err
	}
	team.Rights.Domains = append(team.Rights.Domains, devDomain)
	slices.Sort(team.Rights.Domains)
	return submitAsOperator(ctx, v, s, g.operator, &team.Rights)
}

func (g *newGuest) printText(w io.Writer) {
	runFlags := ""
	if g.kind != enclave.TDX {
		runFlags = " --kind " + string(g.kind)
	} else if g.initDataFile != "" {
		runFlags = fmt.Sprintf(" --pod tdx --init-data %s --cluster-id %s", remedy.Path(g.initDataFile), g.clusterID)
	}
	fmt.Fprintf(w, "The policy %s allows the simulated image %s. Store a secret, and start a program with it and a certificate for %s:\n\n",
		g.Name, g.Image, devDomain)
	fmt.Fprintf(w, "  claviger secret put %s/password --file password.txt --key %s\n", g.Name, remedy.Path(g.Approver))
	fmt.Fprintf(w, "  claviger run --machine vm%s --image %s --policy %s \\\n", runFlags, g.Image, g.Policy)
	fmt.Fprint(w, "    --secret password=password.txt --certificate -- sh -c 'ls -R $CLAVIGER_KEYS'\n")
}
