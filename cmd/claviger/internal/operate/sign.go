package operate

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// statementResult is the JSON output of a command that creates a statement for the operators to sign.
type statementResult struct {
	Epoch, Sequence, Threshold uint64
	Says, Signed               []string
	Accepted                   *api.AdminReply
}

// pendingPrefix returns the start of the names of the files that collect signatures for one statement number.
func pendingPrefix(epoch, sequence uint64) string {
	return fmt.Sprintf("%s/statement-%d-%d-", pendingDir, epoch, sequence)
}

// runStatement runs a 'claviger cluster' subcommand in this process. That way, apply gets the same checks and warnings as
// the subcommand, and leaves the same entry in the signer's journal.
func (s *site) runStatement(ctx context.Context, args []string) (result statementResult, err error) {
	var out bytes.Buffer
	root := &cobra.Command{Use: "claviger", SilenceErrors: true, SilenceUsage: true}
	root.AddCommand(cluster.Command(&cli.Streams{Env: s.Streams.Env, In: s.Streams.In, Out: &out, Err: s.Streams.Err, JSON: true}))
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
	if len(p.operatorKeys) == 0 {
		return errNeedsSignatures
	}
	if err := p.confirm(ctx, "sign"); err != nil {
		return err
	}
	if err := durable.MkdirAll(p.path(pendingDir), 0o700); err != nil {
		return err
	}
	argsHash := sha256.Sum256(fmt.Append(nil, args))
	pending := fmt.Sprintf("%s%s-%.4x.json", pendingPrefix(st.Epoch, st.Sequence), args[0], argsHash)
	args = append(args, "--out", p.path(pending))
	if p.hasFile(pending) {
		args = append(args, "--with", p.path(pending))
	}
	for _, key := range p.operatorKeys {
		args = append(args, "--key", key)
	}
	st, err = p.runStatement(ctx, args)
	if err != nil {
		return err
	}
	if st.Accepted == nil {
		p.printProgress("      %d of %d signatures are in %s", len(st.Signed), st.Threshold, p.path(pending))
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
