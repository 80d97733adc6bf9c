package guestimage

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/hiddeco/sshsig"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// A development guest's disk belongs to the policy that the first 'guest up' has created, which lacked RTMR0 up to 0.14.0.
func TestPolicyOfEarlierReleaseIsKept(t *testing.T) {
	enterDevFolder(t)
	defer startNewCluster(t).Close()
	u := upFlags{folder: folder{s: &cli.Streams{Err: t.Output()}}}
	cluster, err := u.findDevCluster()
	must(t, err)
	approverFile, err := devpolicy.InitGuest(t.Context(), cluster, "other") // creates the team
	must(t, err)
	approver, err := devpolicy.LoadOrCreateApprover(u.s, approverFile)
	must(t, err)
	first := strings.TrimSuffix(sim.Image{Kind: enclave.TDX, Name: "notes", Version: "1"}.Constraint(), " SEC:STALE")
	constraint, err := policy.ReadConstraint(first)
	must(t, err)
	build, err := govern.AlternativeOf(constraint)
	must(t, err)
	document, err := (&govern.Document{
		Policy:       "dev/notes",
		Allow:        []govern.Alternative{build},
		Certificates: &govern.Certificates{DNS: []string{"localhost"}},
		Approvers:    govern.Approvers{Threshold: 1, Keys: []string{devpolicy.PublicLine(approver)}},
	}).Normal()
	must(t, err)
	must(t, cluster.WithCompliantMember(t.Context(), func(ctx context.Context, v *connect.View) error {
		text, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: v.Now.ClusterID, Document: document}).Marshal()
		must(t, err)
		signature, err := sshsig.Sign(bytes.NewReader(text), approver, sshsig.HashSHA512, govern.Namespace)
		must(t, err)
		_, err = v.Client.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: [][]byte{signature.Marshal()}})
		return err
	}))

	prepareGuest(t, "1", `the simulated build TD:`)
	runAsApprover(t, "policy revoke dev/notes "+first+devApprover)
	runAsApprover(t, prepareGuest(t, "2", `(?s)error: .* claviger (policy allow .*)`))
	prepareGuest(t, "2", `the simulated build TD:`)
	prepareGuest(t, "1", `error: .* has revoked image version`)
}
