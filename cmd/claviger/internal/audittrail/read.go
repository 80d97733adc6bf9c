package audittrail

import (
	"context"
	"fmt"
	"os"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// ReadFlags holds the flags of 'claviger audit'.
type ReadFlags struct {
	Cluster     connect.Flags
	Key, Grant  string
	Since, Name string
	Cursor      string
	Follow      bool
}

func (f *ReadFlags) check() error {
	switch {
	case f.Key == "" && f.Grant == "":
		return cli.Usagef("--key is missing: specify the SSH key of an approver, or --grant with a file from 'claviger audit grant'")
	case f.Key != "" && f.Grant != "":
		return cli.Usagef("--key and --grant exclude each other: use one of them")
	case f.Cursor != "" && (f.Since != "" || f.Name != ""):
		return cli.Usagef("--cursor would move past the lines that --since and --name hide: collect all lines, and filter them afterwards")
	}
	return nil
}

// Run prints the policy's trail.
func (f *ReadFlags) Run(ctx context.Context, s *cli.Streams, policy string) error {
	if err := f.check(); err != nil {
		return err
	}
	since, err := parseSince(f.Since, f.Cluster.Now(), f.Follow)
	if err != nil {
		return err
	}
	position, err := loadCursor(s, f.Cursor)
	if err != nil {
		return err
	}
	if f.Cursor != "" && mayEndWithinLine(os.Stdout) {
		if _, err := fmt.Fprintln(s.Out); err != nil {
			return err
		}
	}
	session, err := openSession(&f.Cluster, policy)
	if err != nil {
		return err
	}
	defer session.close()
	session.keyFile = f.Key
	session.grantFile = f.Grant

	r := &reader{streams: s, session: session, cursor: position, filter: filter{since: since, name: f.Name}}
	if f.Follow || f.Cursor != "" {
		r.output = watchOutput(os.Stdout)
	}
	if f.Follow {
		return r.follow(ctx)
	}
	if err := r.printNewLines(ctx); err != nil {
		return err
	}
	if !s.JSON && !r.table.hasHeading && f.Name == "" { // with --name, the filter has warned
		s.Notice("no key releases, refusals or gaps were found")
	}
	return nil
}
