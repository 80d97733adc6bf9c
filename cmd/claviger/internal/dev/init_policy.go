package dev

import (
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/govern"
)

// setUpPolicy gives the app a policy, so that later builds can read the data of this one. It uses --policy if that is
// set. Otherwise it creates a policy on the cluster of 'claviger dev', and leaves that to the user on any other
// cluster.
func (a *newApp) setUpPolicy(ctx context.Context, s *cli.Streams, pinned *clusterfile.File) error {
	dir := filepath.Dir(a.clusterFile)
	if a.policy != "" {
		if err := a.flags.ResolvePolicyName(ctx, &a.policy); err != nil {
			return err
		}
		c, err := userinput.ParseConstraint("--policy", a.policy)
		a.policy = c.String()
		return err
	}
	if !exists(filepath.Join(dir, connect.DevOperator)) { // not the cluster of 'claviger dev'
		return nil
	}

	a.approver = filepath.Join(dir, connect.DevApprover)
	approver, err := devpolicy.LoadOrCreateApprover(s, a.approver)
	if err != nil {
		return err
	}
	code := sim.App(a.name).MREnclave()
	d := &govern.Document{
		Policy:    devpolicy.Name(a.name),
		Allow:     []govern.Alternative{{SGX: &govern.SGX{Enclave: hex.EncodeToString(code[:])}}},
		Approvers: govern.Approvers{Threshold: 1, Keys: []string{devpolicy.PublicLine(approver)}},
	}
	d, err = d.Normal()
	if err != nil {
		return err
	}
	statement := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: pinned.ClusterID, Document: d}
	text, err := statement.Marshal()
	if err != nil {
		return err
	}

	if !connect.Listens(pinned.Endpoints) {
		// The cluster is not running. The policy's ID is the hash of the statement, so the app can name it already.
		a.policy = "POLICY:" + govern.Hash(text).String()
		a.pendingPolicy, err = admin.DocumentText(d)
		return err
	}
	f := connect.Flags{Streams: s, Cluster: a.clusterFile, Sim: filepath.Join(dir, "world.json"), Timeout: initTimeout}
	return f.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		id, err := devpolicy.Create(ctx, v, s, filepath.Join(dir, connect.DevOperator), approver, text, d.Policy)
		if err != nil {
			return connect.Unreached(err)
		}
		a.policy = "POLICY:" + id.String()
		return a.warnOfMissingBuild(ctx, s, v, d.Allow[0])
	})
}

// warnOfMissingBuild checks the app's policy, which may be that of an earlier project with the same name. It does not add the build,
// because that would undo a revocation, or give this program the other project's keys.
func (a *newApp) warnOfMissingBuild(ctx context.Context, s *cli.Streams, v *connect.View, build govern.Alternative) error {
	p, events, err := admin.Inspect(ctx, v, a.policy)
	if err != nil {
		return connect.Unreached(err)
	}
	for _, entry := range govern.InForce(events).Allow {
		if buildmatch.Compare(entry, buildmatch.OfEntry(build)).Verdict == buildmatch.Matches {
			return nil
		}
	}
	a.allowCommand = fmt.Sprintf("claviger policy allow %s C:%s --cluster %s --key %s",
		p.Name, build.SGX.Enclave, remedy.Path(a.clusterFile), remedy.Path(a.approver))
	s.Notice(fmt.Sprintf("warning: the policy %s already exists, and does not list this program's build", p.Name))
	return nil
}

const (
	initTimeout = 30 * time.Second
	tidyTimeout = 5 * time.Minute
)
