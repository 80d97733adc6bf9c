package operate

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusteradmin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
)

// pendingPrefix returns the start of the names of the files that collect signatures for one statement number.
func pendingPrefix(epoch, sequence uint64) string {
	return fmt.Sprintf("%s/statement-%d-%d-", pendingDir, epoch, sequence)
}

// signStatement shows a statement, and adds this operator's signatures to those in the folder. It submits the statement if
// they reach the threshold, and otherwise returns errNeedsSignatures.
func (p *plan) signStatement(ctx context.Context, change clusteradmin.Change) error {
	var st *clusteradmin.Statement
	err := p.connectFlags().WithAnyMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		st, err = clusteradmin.Plan(ctx, v, change)
		return err
	})
	if err != nil {
		return err
	}
	p.printProgress("      %s", strings.Join(st.Says, "\n      "))
	if p.restore != nil {
		if err := p.restore.collect(ctx, st); err != nil {
			return err
		}
	}
	if len(p.operatorKeys) == 0 {
		return errNeedsSignatures
	}
	p.printProgress("      signing for cluster %q, id %s", st.Name, st.ClusterID)
	if p.restore == nil || p.restore.confirmed != st.Digest() {
		if err := p.confirm(ctx, "sign"); err != nil {
			return err
		}
	}
	if err := p.addSignatures(ctx, st); err != nil {
		return err
	}
	err = p.connectFlags().WithAnyMember(ctx, func(ctx context.Context, v *connect.View) error { return st.Submit(ctx, p.Streams, v.Client) })
	if err != nil {
		return err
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

// addSignatures signs the statement, and keeps it in the folder together with the signatures that are there already. It returns
// errNeedsSignatures if they are not enough.
func (p *plan) addSignatures(ctx context.Context, st *clusteradmin.Statement) error {
	pendingFile, err := p.collectPending(st)
	if err != nil {
		return err
	}
	if err := st.Sign(p.Streams, p.operatorKeys...); err != nil {
		return err
	}
	signed, err := st.Export(p.Streams)
	if err != nil {
		return err
	}
	if err := clusterfolder.WriteMergeable(p.Dir, pendingFile, signed); err != nil {
		return err
	}
	if p.restore != nil {
		if err := p.restore.share(ctx, st); err != nil {
			return err
		}
	}
	if !st.Enough() {
		p.printProgress("      %d of %d signatures are in %s", len(st.Signed), st.Threshold, p.path(pendingFile))
		return errNeedsSignatures
	}
	return nil
}

// collectPending adds the folder's signatures to the statement, and returns the name of the file in which to keep them.
//
// A new file is named after its statement, so any other content in it is an error. Release 0.14.0 named the file after a command's
// arguments. So a file with another name counts too if it has this statement, and then stays in use.
func (s *site) collectPending(st *clusteradmin.Statement) (pendingFile string, err error) {
	prefix := pendingPrefix(st.Epoch, st.Sequence) + st.Command()[1] + "-"
	ownName := fmt.Sprintf("%s%.4x.json", prefix, st.Digest())
	pendingFile = ownName
	names, _ := fs.Glob(os.DirFS(s.Dir), prefix+"*.json")
	for _, name := range names {
		requests, err := s.readPending(name)
		if name != ownName && !slices.ContainsFunc(requests, st.Matches) {
			continue
		}
		if err != nil {
			return "", err
		}
		for _, theirs := range requests {
			if err := st.Add(theirs); err != nil {
				return "", fmt.Errorf("%s: %w", s.path(name), err)
			}
		}
		pendingFile = name
	}
	return pendingFile, nil
}

// readPending reads a file with signatures. If operators have signed in their git clones at the same time, the merged file has a
// request from each.
func (s *site) readPending(name string) (requests []api.AdminRequest, err error) {
	text, err := s.Streams.ReadText(s.path(name), api.MaxLongListBody)
	if err != nil {
		return nil, err
	}
	for _, version := range clusterfolder.MergedVersions(text) {
		r, err := clusteradmin.ParseRequest(version)
		if err != nil {
			return requests, fmt.Errorf("%s: %w", s.path(name), err)
		}
		requests = append(requests, r)
	}
	return requests, nil
}
