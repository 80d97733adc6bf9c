// Package minimums makes cluster files and pins that refuse nodes of an earlier epoch or node policy.
package minimums

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// CurrentFile returns a cluster file that refuses nodes from before the cluster's current epoch and node policy. It
// names no policy.
func CurrentFile(ctx context.Context, s *cli.Streams, v *connect.View) (*clusterfile.File, error) {
	status := v.FromLeader(ctx) // a follower may not have applied the last change yet
	nodePolicy, err := status.Policy(v.Manifest)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(status.Members, func(m api.Member) bool { return m.Leader }) {
		return nil, errors.New("no node that answers knows a leader, so its epoch and node policy may be outdated. " +
			"Try again when the cluster has its quorum")
	}
	recorded := *v.Target.File
	if err := AddFolderMinimums(&recorded, v.Target.FileName); err != nil {
		return nil, err
	}
	if nodePolicyOf(&recorded).Newer(nodePolicy) {
		const behind = "the nodes show an earlier node policy than the cluster file or its folder records"
		if status.Epoch <= recorded.MinEpoch {
			return nil, fmt.Errorf("%s, so they may run a revoked build. If the cluster was restored from an older "+
				"snapshot, first sign the node policy again with 'claviger cluster policy --renew'", behind)
		}
		s.Notice("warning: " + behind + ". Unless a restore has lost that change, they may run a revoked build")
	}

	current := *v.Target.File
	current.Policy = ""
	current.Require(status.Epoch, nodePolicy)
	return &current, nil
}

// PrintFile prints a cluster file or a pin. That is JSON, with or without --json.
func PrintFile(s *cli.Streams, file *clusterfile.File) error {
	content, err := file.Marshal()
	if err != nil {
		return err
	}
	_, err = s.Out.Write(content)
	return err
}

// NoMinimumsWarning is for a build whose cluster file lacks a minimum.
const NoMinimumsWarning = "warning: the cluster file lacks min_epoch or min_node_policy, so this build does not " +
	"start on real hardware. 'claviger cluster status --pin' prints a file with both"

// FileForBuild returns what a build embeds in place of the given cluster file, which was read from the path name. The
// result names no policy, because the build's configuration does. current is the result of CurrentFile, or nil if the
// cluster was not asked.
//
// The minimums come from the given file, or else from its folder, or else from the cluster. Files go first because the
// result is measured: whoever has the same files must get the same build, also offline and after later changes.
// But minimums that are known to be behind the cluster's are refused.
func FileForBuild(s *cli.Streams, name string, given, current *clusterfile.File) (*clusterfile.File, error) {
	file := *given
	file.Policy = ""
	if !file.HasMinimums() {
		if err := AddFolderMinimums(&file, name); err != nil {
			return nil, err
		}
	}
	if !file.HasMinimums() && current != nil {
		addMinimums(&file, current.MinEpoch, nodePolicyOf(current))
	}

	if !file.HasMinimums() {
		s.Notice(NoMinimumsWarning)
	}
	if current != nil && (file.MinEpoch < current.MinEpoch || nodePolicyOf(current).Newer(nodePolicyOf(&file))) {
		return nil, fmt.Errorf("this build would trust nodes that were replaced or revoked: %s or its folder requires only %s, "+
			"but the cluster has %s.\nWrite a current file with 'claviger cluster status --pin', and give it with --cluster",
			name, describeMinimums(&file), describeMinimums(current))
	}
	return &file, nil
}

// AddFolderMinimums adds what the cluster's folder records, if the path name is that of a folder's cluster file.
func AddFolderMinimums(file *clusterfile.File, name string) error {
	if filepath.Base(name) != manageapi.ClusterFile {
		return nil // the folder around a renamed cluster file may belong to another cluster
	}
	policyFile := filepath.Join(filepath.Dir(name), clusterfolder.PolicyFile)
	nodePolicy, seenEpoch, err := clusterfolder.ReadPolicy(policyFile, file.Manifest)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	setEpoch, _ := connect.FolderEpoch(name)
	addMinimums(file, max(seenEpoch, setEpoch), nodePolicy)
	return nil
}

// addMinimums lowers no minimum that the file has already.
func addMinimums(file *clusterfile.File, epoch uint64, nodePolicy api.NodePolicy) {
	if file.MinNodePolicy > 0 {
		nodePolicy = nodePolicyOf(file)
	}
	file.Require(max(file.MinEpoch, epoch), nodePolicy)
}

func nodePolicyOf(file *clusterfile.File) api.NodePolicy {
	return api.NodePolicy{Epoch: file.MinNodePolicyEpoch, Version: file.MinNodePolicy}
}

func describeMinimums(file *clusterfile.File) string {
	text := fmt.Sprintf("epoch %d and node policy %d", file.MinEpoch, file.MinNodePolicy)
	if file.MinNodePolicyEpoch > 0 {
		text += fmt.Sprintf(" of epoch %d", file.MinNodePolicyEpoch)
	}
	return text
}

// PinOf returns the pin with which claviger.Open trusts this policy, from the cluster's current epoch and node policy on.
func PinOf(ctx context.Context, s *cli.Streams, v *connect.View, p *api.Policy) (*clusterfile.File, error) {
	pin, err := CurrentFile(ctx, s, v)
	if err != nil {
		return nil, err
	}
	pin.Policy = "POLICY:" + p.ID.String()
	return pin, nil
}
