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

// statement is the result of a command that makes a statement of the operators.
type statement struct {
	Epoch, Sequence, Threshold uint64
	Says, Signed               []string
	Accepted                   *api.AdminReply
}

func pendingPrefix(epoch, sequence uint64) string {
	return fmt.Sprintf("%s/statement-%d-%d-", pendingDir, epoch, sequence)
}

// runStatement runs a 'claviger cluster' command in this process. So apply has the same checks and warnings as that command, and
// leaves the same entry in the signer's journal.
func (s *site) runStatement(ctx context.Context, args []string) (result statement, err error) {
	var out bytes.Buffer
	root := &cobra.Command{Use: "claviger", SilenceErrors: true, SilenceUsage: true}
	root.AddCommand(cluster.Command(&cli.Streams{Env: s.Streams.Env, In: s.Streams.In, Out: &out, Err: s.Streams.Err, JSON: true}))
	args = append(append([]string{"cluster"}, args...), "--cluster", s.connection().Cluster, "--min-epoch", fmt.Sprint(s.epoch))
	if s.Sim != "" {
		args = append(args, "--sim", s.Sim)
	}
	root.SetArgs(args)
	if err := root.ExecuteContext(ctx); err != nil {
		return result, err
	}
	return result, json.Unmarshal(out.Bytes(), &result)
}

// sign shows a statement, and adds this operator's signatures to those in the folder. It returns errSignatures below the threshold.
// The statement always comes from args, so nobody signs what another person has put into the folder.
func (p *plan) sign(ctx context.Context, args ...string) error {
	st, err := p.runStatement(ctx, args)
	if err != nil {
		return err
	}
	p.say("      %s", strings.Join(st.Says, "\n      "))
	if len(p.operatorKeys) == 0 {
		return errSignatures
	}
	if err := p.confirm(ctx, "sign"); err != nil {
		return err
	}
	if err := durable.MkdirAll(p.path(pendingDir), 0o700); err != nil {
		return err
	}
	pending := fmt.Sprintf("%s%s-%.4x.json", pendingPrefix(st.Epoch, st.Sequence), args[0], sha256.Sum256(fmt.Append(nil, args)))
	if args = append(args, "--out", p.path(pending)); p.has(pending) {
		args = append(args, "--with", p.path(pending))
	}
	for _, key := range p.operatorKeys {
		args = append(args, "--key", key)
	}
	if st, err = p.runStatement(ctx, args); err != nil {
		return err
	}
	if st.Accepted == nil {
		p.say("      %d of %d signatures are in %s", len(st.Signed), st.Threshold, p.path(pending))
		return errSignatures
	}
	return p.poll(ctx, func() error {
		if err := p.refresh(ctx); err != nil || p.view.AdminSequence >= st.Sequence {
			return err
		}
		return fmt.Errorf("the cluster has accepted statement %d, but does not show it yet", st.Sequence)
	})
}
