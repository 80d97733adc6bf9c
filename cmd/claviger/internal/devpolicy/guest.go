package devpolicy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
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

// Guest describes the simulated guest for which 'claviger init guest' creates a policy. It is also the command's result.
type Guest struct {
	Name     string `json:"name"`   // the policy's name
	Policy   string `json:"policy"` // the constraint that refers to the policy
	Image    string `json:"image"`
	Approver string `json:"approver"` // the file with the approver's key

	kind     enclave.Kind
	operator string // the file with the operator's key
}

// DescribeGuest returns the simulated guest with this name, with the keys that lie beside the cluster's file.
func DescribeGuest(f *connect.Flags, name string, kind enclave.Kind) *Guest {
	dir := filepath.Dir(f.ClusterFile())
	return &Guest{
		Name:     Name(name),
		Image:    name,
		Approver: filepath.Join(dir, connect.DevApprover),
		kind:     kind,
		operator: filepath.Join(dir, connect.DevOperator),
	}
}

// InitGuest does what 'claviger init guest NAME' does, and returns the file with the key that writes the policy's secrets.
func InitGuest(ctx context.Context, f *connect.Flags, name string) (approver string, err error) {
	g := DescribeGuest(f, name, enclave.TDX)
	return g.Approver, g.Register(ctx, f)
}

// Register connects to the cluster, and creates the guest's policy there.
func (g *Guest) Register(ctx context.Context, f *connect.Flags) error {
	return f.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		return connect.Unreached(g.createPolicy(ctx, f.Streams, v))
	})
}

// createPolicy creates the guest's policy on the cluster of 'claviger dev'. It succeeds if the same policy exists already.
func (g *Guest) createPolicy(ctx context.Context, s *cli.Streams, v *connect.View) error {
	if _, err := os.Stat(g.operator); err != nil || v.Target.World == nil {
		return cli.Usagef("this is not the cluster of 'claviger dev'; write a policy with 'claviger policy new', as in docs/how-to/policies.md")
	}
	approver, err := LoadOrCreateApprover(s, g.Approver)
	if err != nil {
		return err
	}
	image := sim.Image{Kind: g.kind, Name: g.Image, Version: "1"}
	text, err := g.creatingStatement(v.Now.ClusterID, approver, image.Recommended())
	if err != nil {
		return err
	}
	// Up to 0.14.0, the entry lacked RTMR0. A guest's disk opens only under the policy that it was formatted with.
	earlierText, err := g.creatingStatement(v.Now.ClusterID, approver, image.Constraint())
	if err != nil {
		return err
	}
	if err := g.grantDomain(ctx, s, v, approver); err != nil {
		return err
	}
	id, err := Create(ctx, v, s, g.operator, approver, text, g.Name)
	if err != nil {
		return err
	}
	if id != govern.Hash(text) && id != govern.Hash(earlierText) { // a policy's ID is the hash of the statement that created it
		return cli.Usagef("the policy %s already exists for a different workload: choose another name", g.Name)
	}
	g.Policy = "POLICY:" + id.String()
	return nil
}

// creatingStatement returns the text that creates a policy which allows a constraint, and certificates for devDomain.
func (g *Guest) creatingStatement(cluster api.ID, approver ssh.Signer, constraint string) ([]byte, error) {
	c, err := userinput.ParseConstraint("the image", strings.TrimSuffix(constraint, " SEC:STALE"))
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
		Approvers:    govern.Approvers{Threshold: 1, Keys: []string{PublicLine(approver)}},
	}
	d, err = d.Normal()
	if err != nil {
		return nil, err
	}
	statement := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: cluster, Document: d}
	return statement.Marshal()
}

// grantDomain allows the development team to use devDomain in certificates. It creates the team if necessary.
func (g *Guest) grantDomain(ctx context.Context, s *cli.Streams, v *connect.View, approver ssh.Signer) error {
	team, err := v.Client.Team(ctx, connect.DevTeam)
	if errors.Is(err, &api.Problem{Code: api.CodeNotFound}) {
		team.Rights = api.TeamRights{Name: connect.DevTeam, SecretQuota: api.DefaultSecretQuota}
		err = SubmitAsOperator(ctx, v, s, g.operator, devTeam(approver))
	}
	if err != nil || team.Rights.MayUse(devDomain) {
		return err
	}
	team.Rights.Domains = append(team.Rights.Domains, devDomain)
	slices.Sort(team.Rights.Domains)
	return SubmitAsOperator(ctx, v, s, g.operator, &team.Rights)
}

// PrintText prints the commands that store a secret and start the guest.
func (g *Guest) PrintText(w io.Writer) {
	runFlags := ""
	if g.kind != enclave.TDX {
		runFlags = " --kind " + string(g.kind)
	}
	fmt.Fprintf(w, "The policy %s allows the simulated image %s. Store a secret, and start a program with it and a certificate for %s:\n\n",
		g.Name, g.Image, devDomain)
	fmt.Fprintf(w, "  claviger secret put %s/password --file password.txt --key %s\n", g.Name, remedy.Path(g.Approver))
	fmt.Fprintf(w, "  claviger run --machine vm%s --image %s --policy %s \\\n", runFlags, g.Image, g.Policy)
	fmt.Fprint(w, "    --secret password=password.txt --certificate -- sh -c 'ls -R $CLAVIGER_KEYS'\n")
}
