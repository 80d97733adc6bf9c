package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/term"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// This file decides on which machines a recovery may run. The lists come from the operators, and never from the recovered
// state, because the host chooses that state.

// readListedMachines reads the operators' lists from the file of --machines, or else from their cluster folder.
func (f *recoverFlags) readListedMachines(s *cli.Streams) (machines.Section, error) {
	if f.machinesFile != "" {
		raw, err := s.ReadFile(f.machinesFile, config.MaxFile)
		if err != nil {
			return machines.Section{}, err
		}
		spec, err := clusterspec.Parse(raw)
		if err != nil {
			return machines.Section{}, cli.Usagef("%s: %w", f.machinesFile, err)
		}
		return spec.Listed, nil
	}

	dir := f.ownFolder
	if dir == "" && f.policyFile == "" {
		return machines.Section{}, nil
	}
	if dir == "" {
		dir = filepath.Dir(f.policyFile)
	}
	spec, err := clusterspec.Read(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return machines.Section{}, err
	}
	return clusterspec.ListedMachines(dir, spec)
}

// confirmMachines refuses lists that bring back what one of these operators has removed.
func (f *ownerFlags) confirmMachines(s *cli.Streams, clusterID api.ID, listed machines.Section) error {
	signers, err := f.readJournals(s)
	if err != nil {
		return err
	}
	lists := &api.MachineLists{Nodes: listed.Nodes.Machines(), Workloads: listed.Workloads.Machines()}
	for _, signed := range signers {
		returns := strings.Join(machines.History(signed.MachineLists(clusterID)).Returns(lists), ",\nand ")
		switch {
		case returns == "":
		case f.ignoreJournal:
			s.Notice("WARNING: " + returns)
		default:
			return fmt.Errorf("%s.\nUse the current machines section of your own cluster.yaml; 'cluster recover' takes that file with --machines. "+
				"If you mean this, or your journal is outdated, add --%s", returns, ignoreJournalFlag)
		}
	}
	return nil
}

// checkHistoryListed refuses to continue a history that lists machines, if the operators' file does not mention them.
func checkHistoryListed(listed machines.Section, source *node.ArchiveReport) error {
	if source.Machines == nil {
		return nil
	}
	if err := listed.CheckMentions(*source.Machines); err != nil {
		return cli.Usagef("%w. 'cluster recover' takes the file with --machines", err)
	}
	return nil
}

// approvedRequest is a verified request whose machine the operator has been shown. Shares are encrypted only for such a request.
type approvedRequest struct{ request *node.RecoveryRequest }

// approveMachine shows the machine that is about to get shares. A person at a terminal can refuse, unless isConfirmed is set.
func approveMachine(ctx context.Context, s *cli.Streams, r *node.RecoveryRequest, view *requestView, isConfirmed bool) (approvedRequest, error) {
	standing := "You have no list of machines, so compare that id with 'claviger here' on your machine"
	if view.Listed {
		standing = "It is on your list"
	}
	s.Notice(fmt.Sprintf("The shares go to the machine %s, which can then open the root secrets. %s", view.Machine, standing))

	in, isFile := s.In.(*os.File)
	hasPerson := isFile && term.IsTerminal(int(in.Fd())) && !s.JSON
	if hasPerson && !isConfirmed && !cluster.AskForYes(ctx, s, "Type yes if this machine is yours") {
		return approvedRequest{}, errors.New(`no share was returned, because the answer was not "yes"`)
	}
	return approvedRequest{r}, nil
}

// checkTargetMayRecover refuses an unlisted or removed machine before it gets the join key, and a node that is too old for the lists.
func (r *restorer) checkTargetMayRecover(ctx context.Context) error {
	if err := r.VerifyNode(ctx, r.target); err != nil {
		return err
	}
	if err := r.confirmMachines(r.Streams, r.file.ClusterID, r.Spec.Listed); err != nil {
		return err
	}
	status, err := r.target.AwaitStatus(ctx, r.Timeout, cluster.FailIfServing, cluster.AnyStatus)
	if err != nil {
		return err
	}
	if r.Spec.Listed.Lists() != nil && !r.rehearse && status.Revision < api.RevisionMachines {
		return errors.New("it runs release 0.13.0 or earlier, which cannot enforce the machines section of cluster.yaml. " +
			"Boot it with a current image. If the cluster never had lists, you can also delete that section")
	}
	return nil
}
