package operate

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// statementResult is the JSON output of a command that creates a statement for the operators to sign.
type statementResult struct {
	Name                       string
	ClusterID                  string `json:"cluster_id"`
	Epoch, Sequence, Threshold uint64
	Says, Signed, Warnings     []string
	Accepted                   *api.AdminReply
}

// pendingPrefix returns the start of the names of the files that collect signatures for one statement number.
func pendingPrefix(epoch, sequence uint64) string {
	return fmt.Sprintf("%s/statement-%d-%d-", pendingDir, epoch, sequence)
}

// pendingStatementName returns the name of the file that collects the signatures for the statement that args describe.
func pendingStatementName(epoch, sequence uint64, args []string) string {
	argsHash := sha256.Sum256(fmt.Append(nil, args))
	return fmt.Sprintf("%s%s-%.4x.json", pendingPrefix(epoch, sequence), args[0], argsHash)
}

// runStatement runs a 'claviger cluster' subcommand in this process. That way, apply gets the same checks and warnings as
// the subcommand, and leaves the same entry in the signer's journal.
func (s *site) runStatement(ctx context.Context, args []string) (result statementResult, err error) {
	var out bytes.Buffer
	root := &cobra.Command{Use: "claviger", SilenceErrors: true, SilenceUsage: true}
	streams := *s.Streams
	streams.Out = &out
	streams.JSON = true
	root.AddCommand(cluster.Command(&streams))
	args = append([]string{"cluster"}, args...)
	args = append(args, "--cluster", s.connectFlags().Cluster, "--min-epoch", fmt.Sprint(s.epoch))
	if s.Sim != "" {
		args = append(args, "--sim", s.Sim)
	}
	root.SetArgs(args)
	if err := root.ExecuteContext(ctx); err != nil {
		return result, err
	}
	err = json.Unmarshal(out.Bytes(), &result)
	return result, err
}

// signStatement shows a statement, and adds this operator's signatures to those in the folder. It returns
// errNeedsSignatures if they do not reach the threshold. The statement is always built from args, so an operator never
// signs a statement that somebody else has put into the folder.
func (p *plan) signStatement(ctx context.Context, args ...string) error {
	st, err := p.runStatement(ctx, args)
	if err != nil {
		return err
	}
	p.printProgress("      %s", strings.Join(st.Says, "\n      "))
	for _, text := range cluster.WarningTexts(st.Warnings) {
		p.Streams.Notice("warning: " + text)
	}
	if len(p.operatorKeys) == 0 {
		return errNeedsSignatures
	}
	p.printProgress("      signing for cluster %q, id %s", st.Name, st.ClusterID)
	if err := p.confirm(ctx, "sign"); err != nil {
		return err
	}
	pendingFile := pendingStatementName(st.Epoch, st.Sequence, args)
	st, err = p.addSignatures(ctx, pendingFile, args)
	if err != nil {
		return err
	}
	if st.Accepted == nil {
		p.printProgress("      %d of %d signatures are in %s", len(st.Signed), st.Threshold, p.path(pendingFile))
		return errNeedsSignatures
	}
	return p.pollUntilTimeout(ctx, func() error {
		if err := p.refreshView(ctx); err != nil {
			return err
		}
		if p.view.AdminSequence >= st.Sequence {
			return nil
		}
		return fmt.Errorf("the cluster has accepted statement %d, but does not show it yet", st.Sequence)
	})
}

// addSignatures adds this operator's signatures to pendingFile, and submits the statement if they are enough. If operators
// have signed in their git clones at the same time, the merged file has a version from each, and all of them count.
func (p *plan) addSignatures(ctx context.Context, pendingFile string, args []string) (result statementResult, err error) {
	if err := durable.MkdirAll(p.path(pendingDir), 0o700); err != nil {
		return result, err
	}
	scratch, err := os.MkdirTemp("", "claviger-")
	if err != nil {
		return result, err
	}
	defer os.RemoveAll(scratch)
	earlier, err := p.splitSignatures(pendingFile, scratch)
	if err != nil {
		return result, err
	}

	args = append(args, "--out", p.path(pendingFile))
	for _, file := range earlier {
		args = append(args, "--with", file)
	}
	for _, key := range p.operatorKeys {
		args = append(args, "--key", key)
	}
	result, err = p.runStatement(ctx, args)
	if err != nil && len(earlier) > 1 {
		return result, fmt.Errorf("with the merged signatures in %s: %w", p.path(pendingFile), err)
	}
	if err != nil {
		return result, err
	}
	return result, clusterfolder.MakeMergeable(p.Dir, pendingFile)
}

// splitSignatures returns one file for each version in pendingFile. If a merge has left several versions, it writes them to
// the scratch directory.
func (p *plan) splitSignatures(pendingFile, scratch string) (files []string, err error) {
	if !p.hasFile(pendingFile) {
		return nil, nil
	}
	text, err := p.Streams.ReadText(p.path(pendingFile), api.MaxLongListBody)
	if err != nil {
		return nil, err
	}
	versions := clusterfolder.MergedVersions(text)
	if bytes.Equal(bytes.TrimSpace(text), bytes.TrimSpace(versions[0])) { // no merge has left other versions
		return []string{p.path(pendingFile)}, nil
	}
	for i, version := range versions {
		file := filepath.Join(scratch, fmt.Sprintf("version-%d.json", i+1))
		if err := os.WriteFile(file, version, 0o600); err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	return files, nil
}
