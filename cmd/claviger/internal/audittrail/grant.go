package audittrail

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	grantFormat = "claviger/audit-grant/v1"
	// MaxGrantDays is the longest validity of a grant.
	MaxGrantDays = int(govern.MaxOpen / (24 * time.Hour))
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

// GrantFlags holds the flags of 'claviger audit grant'.
type GrantFlags struct {
	Cluster  connect.Flags
	Key, Out string
	Days     int
}

func (f *GrantFlags) check() error {
	switch {
	case f.Key == "":
		return cli.Usagef("--key is missing: specify the SSH key of an approver")
	case f.Out == "":
		return cli.Usagef("--out is missing: name a new file for the grant")
	case f.Days < 1 || f.Days > MaxGrantDays:
		return cli.Usagef("--days %d: a grant is valid for 1 to %d days", f.Days, MaxGrantDays)
	}
	if _, err := os.Lstat(f.Out); err == nil {
		return cli.Usagef("--out %s exists already: name a new file", f.Out)
	}
	return nil
}

// Run signs a grant for the policy, and saves it.
func (f *GrantFlags) Run(ctx context.Context, s *cli.Streams, policy string) error {
	if err := f.check(); err != nil {
		return err
	}
	session, err := openSession(&f.Cluster, policy)
	if err != nil {
		return err
	}
	defer session.close()
	session.keyFile = f.Key
	if err := session.lookUpPolicy(ctx); err != nil {
		return err
	}
	if err := f.Cluster.OpenAndAnnounceSigning(); err != nil {
		return err
	}
	if err := session.signGrant(ctx, f.Days); err != nil {
		return err
	}
	// Try the grant, so that the approver learns of a refusal instead of the collector.
	if _, err := session.fetchPage(ctx, api.AuditCursor{}, 0); err != nil {
		return err
	}
	return saveGrant(s, session.grant, f.Out)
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
