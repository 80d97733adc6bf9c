package audit

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	grantFormat  = "claviger/audit-grant/v1"
	maxGrantDays = int(govern.MaxOpen / (24 * time.Hour))
)

// grant is a signed statement that lets its bearer read one policy's audit trail.
type grant struct {
	Format    string `json:"format"`
	Statement string `json:"statement"`
	Signature []byte `json:"signature"`

	terms *govern.Statement // Statement, parsed
}

func readGrant(s *cli.Streams, name string) (*grant, error) {
	raw, err := s.ReadText(name, maxStateFile)
	if err != nil {
		return nil, err
	}
	g := new(grant)
	if err := decodeFile(raw, grantFormat, g); err != nil {
		return nil, cli.Usagef("%s is not a file from 'claviger audit grant': %w", name, err)
	}
	g.terms, err = govern.Parse([]byte(g.Statement))
	if err != nil {
		return nil, cli.Usagef("the grant %s is damaged: %w", name, err)
	}
	return g, nil
}

// checkScope explains why the nodes would refuse a grant. It also keeps a grant from being sent to another cluster.
func (g *grant) checkScope(p *api.Policy, now time.Time) error {
	switch {
	case g.terms.Cluster != p.ClusterID:
		return fmt.Errorf("it is for another cluster, %.16s…", g.terms.Cluster)
	case g.terms.Policy != p.ID:
		return fmt.Errorf("it is for another policy, %s with the id %.16s…", g.terms.Name, g.terms.Policy)
	case g.terms.Epoch < p.Epoch:
		return fmt.Errorf("it ended with epoch %d, when the cluster was recovered", g.terms.Epoch)
	case g.terms.Expired(now):
		return fmt.Errorf("it expired after %s", g.terms.Expires)
	}
	return nil
}

type grantFlags struct {
	cluster  connect.Flags
	key, out string
	days     int
}

func grantCommand(s *cli.Streams) *cobra.Command {
	var f grantFlags
	cmd := &cobra.Command{
		Use: "grant POLICY", Short: "Let a log collector read a policy's audit trail",
		Long: `Writes a file with which anybody can read the audit trail of one policy, and do nothing else. Keep it as you would a password.
One approver's signature is enough. A grant ends when it expires, when its signer's key is removed from the policy's approvers,
or when the cluster is recovered. It cannot be revoked in another way.`,
		Example: "  claviger audit grant acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519 --out orders.grant",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return f.run(cmd.Context(), s, args[0]) },
	}
	f.cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&f.key, "key", "", keyHelp)
	cmd.Flags().StringVar(&f.out, "out", "", "`file` to create for the grant")
	cmd.Flags().IntVar(&f.days, "days", 30, fmt.Sprintf("`number` of days for which the grant is valid, at most %d", maxGrantDays))
	return cmd
}

func (f *grantFlags) check() error {
	switch {
	case f.key == "":
		return cli.Usagef("--key is missing: specify the SSH key of an approver")
	case f.out == "":
		return cli.Usagef("--out is missing: name a new file for the grant")
	case f.days < 1 || f.days > maxGrantDays:
		return cli.Usagef("--days %d: a grant is valid for 1 to %d days", f.days, maxGrantDays)
	}
	if _, err := os.Lstat(f.out); err == nil {
		return cli.Usagef("--out %s exists already: name a new file", f.out)
	}
	return nil
}

func (f *grantFlags) run(ctx context.Context, s *cli.Streams, policy string) error {
	if err := f.check(); err != nil {
		return err
	}
	session, err := openSession(&f.cluster, policy)
	if err != nil {
		return err
	}
	defer session.close()
	session.keyFile = f.key
	if err := session.lookUpPolicy(ctx); err != nil {
		return err
	}
	if err := f.cluster.OpenAndAnnounceSigning(); err != nil {
		return err
	}
	if err := session.signGrant(ctx, f.days); err != nil {
		return err
	}
	// Try the grant, so that the approver learns of a refusal instead of the collector.
	if _, err := session.fetchPage(ctx, api.AuditCursor{}); err != nil {
		return err
	}
	return saveGrant(s, session.grant, f.out)
}

func saveGrant(s *cli.Streams, g *grant, name string) error {
	raw, err := json.MarshalIndent(g, "", "  ")
	if err != nil {
		return err
	}
	if err := files.WriteNew(name, append(raw, '\n')); err != nil {
		return err
	}
	result := map[string]any{"file": name, "policy": g.terms.Name, "policy_id": g.terms.Policy, "expires": g.terms.Expires}
	return s.Print(result, func(w io.Writer) {
		fmt.Fprintf(w, "Anybody who has %s can read the audit trail of %s through %s (UTC).\n", name, g.terms.Name, g.terms.Expires)
	})
}
