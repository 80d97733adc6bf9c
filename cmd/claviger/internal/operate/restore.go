package operate

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/recovery"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// restoreCommand returns 'claviger cluster restore'. Package recovery opens the new epoch, and apply makes the cluster whole.
func restoreCommand(s *cli.Streams) *cobra.Command {
	var options recovery.RestoreOptions
	cmd := recovery.RestoreCommand(&options)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		restore, err := recovery.NewRestore(s, cmd, options, args)
		if err != nil {
			return err
		}
		defer restore.Close()
		isOpen, err := restore.OpenEpoch(cmd.Context())
		if err != nil || !isOpen {
			return err
		}
		err = finishRestore(cmd.Context(), restore)
		if err == nil || errors.Is(err, cli.Ended(cli.ExitPending)) {
			return err
		}
		return fmt.Errorf("the cluster serves again, but the restore is not complete. Correct this, and repeat the command:\n%w", err)
	}
	return cmd
}

// finishRestore runs apply until it needs no more signatures. The commands of several operators take turns, so each of them ends with
// an updated folder and a snapshot.
func finishRestore(ctx context.Context, restore *recovery.Restore) error {
	if err := restore.RecordEpoch(); err != nil {
		return err
	}
	isComplete := false
	defer func() {
		if !isComplete { // the epoch serves, so the repair need not wait
			restore.AdviseRepair()
		}
	}()
	shared := &sharedSigning{Restore: restore}
	for {
		snapshot, err := applyInTurn(ctx, shared)
		if err == nil {
			err = restore.Complete(ctx, snapshot)
			isComplete = err == nil
			return err
		}
		if !errors.Is(err, errNeedsSignatures) {
			return err
		}
		if again, err := restore.AwaitSignatures(ctx, shared.operators, shared.signers); !again {
			return err
		}
	}
}

// applyInTurn runs apply once no other operator's command does. It returns the path of the snapshot that it has taken.
func applyInTurn(ctx context.Context, restore *sharedSigning) (snapshot string, err error) {
	if err := restore.beginTurn(ctx); err != nil {
		return "", err
	}
	defer func() { restore.endTurn() }() // planAfterTurn may replace the function
	options := restore.ApplyOptions()
	a := applier{operatorKeys: options.OperatorKeys, yes: options.Yes, reviewed: options.Reviewed, hookTimeout: defaultHookTimeout, restore: restore}
	a.Site = options.Site
	a.epoch = options.Epoch
	a.attested = new(sync.Map)
	if options.ManagementKey != "" {
		a.keyFiles = []string{options.ManagementKey}
	}
	if a.Streams.JSON { // the restore prints the result
		quiet := *a.Streams
		quiet.Out = io.Discard
		a.Streams = &quiet
	}
	if err := a.loadFolder(options.Dir); err != nil {
		return "", err
	}
	a.lease = &lease{site: &a.site, holder: options.LeaseHolder}
	defer a.lease.release(ctx)
	err = a.run(ctx)
	return a.result.Snapshot, err
}

// planAfterTurn makes the plan that follows an executed one. That is usually empty, and the rest of the run then changes no machine.
// So the next operator need not wait for it. If the plan is not empty, planAfterTurn begins a new turn, and returns nil.
func (a *applier) planAfterTurn(ctx context.Context) (*plan, error) {
	a.lease.release(ctx)
	a.restore.endTurn()
	if p, err := a.makePlan(ctx, false); err == nil {
		if p.planLeavingMembers(ctx); len(p.steps) == 0 {
			return p, nil
		}
	}
	return nil, a.restore.beginTurn(ctx)
}

// sharedSigning exchanges the signatures of apply's statements through the node that has recovered, so that they need not travel in
// the folder.
type sharedSigning struct {
	*recovery.Restore
	confirmed [sha256.Size]byte // digest of the statement that the operator has last agreed to sign
	endTurn   func()            // of the last turn; it may be called again

	// Of the last statement:
	operators *api.Operators
	signers   []api.Approval
}

func (s *sharedSigning) beginTurn(ctx context.Context) error {
	end, err := s.TakeTurn(ctx)
	if err == nil {
		s.endTurn = sync.OnceFunc(end)
	}
	return err
}

// collect adds those of the node's signatures that are valid for the statement.
func (s *sharedSigning) collect(ctx context.Context, st *clusteradmin.Statement) error {
	collected := s.CollectedSignatures(ctx)
	theirs, err := st.Export(s.Streams)
	if err != nil {
		return err
	}
	theirs.Approvals = st.Operators.Collect(theirs.Statement, collected)
	if theirs.Then != nil {
		theirs.Then.Approvals = st.Operators.Collect(theirs.Then.Statement, collected)
	}
	s.operators = st.Operators
	s.signers = theirs.Approvals
	return st.Add(theirs)
}

// share gives the node all signatures of the statement. That also wakes the commands that wait for them.
func (s *sharedSigning) share(ctx context.Context, st *clusteradmin.Statement) error {
	signed, err := st.Export(s.Streams)
	if err != nil {
		return err
	}
	s.confirmed = st.Digest()
	s.signers = signed.Approvals
	return s.ShareSignatures(ctx, signed)
}

// adviseOnOldClusterFiles names the function hosts that may not reach the restored cluster, because a host reads its cluster
// file only when it starts. The restore does not reboot them, because they may not become ready before the repair.
func (p *plan) adviseOnOldClusterFiles() {
	for _, m := range p.functionHosts() {
		if m.isServing() && m.Status.Started[manageapi.ClusterFile] != m.Status.Files[manageapi.ClusterFile] {
			p.Streams.Notice(fmt.Sprintf("WARNING: %s has started with an earlier cluster file. Reboot that machine if no node "+
				"has kept its address in this restore, or if its log says that it refuses the nodes' node policy", m))
		}
	}
}
