package functions

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/stores"
)

// A project has one register in the cluster, and so its store can be at one function host of a runtime. The project's owner can begin
// it anew at another one, in a branch: there its store has a key and a register of its own, and its functions have another project key,
// since code that never came into force at the first host must not read what was encrypted there. The file of the branch is not secret:
// with another one the store does not open.

// errElsewhere: there are no files of the project here, and the cluster knows of some.
var errElsewhere = errors.New("functions: another function host has the project, or this one has lost its files")

const branchSize = 16

func branchName(id ProjectID) string { return storeName(id) + ".branch" }

// branchOf is what the keys and the register of a branch are named by, in place of the project's id.
func branchOf(id ProjectID, branch []byte) ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/branch/v1", id[:], branch))
}

// home returns what the keys and the register of the project's store are named by. Fresh is a store that is about to be made: in a
// branch only if the owner says so in the same deployment, or the host could deliver an old one to an empty store.
func (p *project) home(ctx context.Context, fresh bool) (ProjectID, error) {
	if p.host.common != nil {
		return p.host.common.home(ctx, p.id, fresh, p.anew)
	}
	files := p.host.cfg.Files
	if fresh && p.anew {
		branch := make([]byte, branchSize)
		_, _ = rand.Read(branch) // never fails
		f, err := files.Create(branchName(p.id))
		if err != nil {
			return ProjectID{}, err
		}
		_, err = f.WriteAt(branch, 0)
		return branchOf(p.id, branch), errors.Join(err, f.Sync(), f.Close(), files.Sync())
	}
	if !fresh {
		return homeOf(files, p.id)
	}
	f, err := files.Open(branchName(p.id))
	if errors.Is(err, fs.ErrNotExist) {
		return p.id, nil
	}
	if err == nil { // of a store that is gone, or never came to be
		err = errElsewhere
		_ = f.Close()
	}
	return ProjectID{}, err
}

// homeOf is home for a store that is there.
func homeOf(files persist.Files, id ProjectID) (ProjectID, error) {
	branch, err := readFile(files, branchName(id), branchSize)
	switch {
	case err != nil:
		return ProjectID{}, err
	case branch == nil:
		return id, nil
	case len(branch) != branchSize:
		return ProjectID{}, fmt.Errorf("%w: %s has %d bytes", ErrFormat, branchName(id), len(branch))
	}
	return branchOf(id, branch), nil
}

// atPrimary reports whether the primary has the store of a project that has a card. A primary that a failover has replaced lacks the newest
// projects. The question is a write, so invented projects do not get that far.
func (c *common) atPrimary(ctx context.Context, table persist.Replicated, id ProjectID) (there bool, err error) {
	if err := c.host.away(); err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	err = c.store.View(ctx, func(tx *persist.Tx) (err error) {
		there, err = tx.Has([]byte(prefixCard + string(id[:])))
		return err
	})
	if err != nil || !there {
		return false, err
	}
	head, err := table.Lasting(ctx, storeName(id), 0)
	return head.Version > 0, err
}

// lost reports whether a store did not open because there is none, although its register knows one.
func (p *project) lost(ctx context.Context, err error) bool {
	if !stores.WentOn(err) && !errors.Is(err, persist.ErrExists) {
		return false
	}
	there, err := p.host.exists(ctx, p.id)
	return err == nil && !there
}

// beginsAnew checks the owner's order to begin a project here that another host has. It goes with one deployment, once.
func (h *Host) beginsAnew(ctx context.Context, m *wire.DeployMessage) (bool, *CallError) {
	if len(m.Anew) == 0 {
		return false, nil
	}
	order, err := wire.Decode[wire.OrderMessage](m.Anew)
	d := &m.Deployment
	if err != nil || order.Do != wire.OrderAnew || order.Project != d.Project || order.After != d.Sequence || !d.Owner.Equal(order.Owner) {
		return false, wire.Refuse(CodeBadOrder, "the order to begin the project anew is not for this deployment")
	}
	if refused := h.takeOrder(ctx, &order); refused != nil {
		return false, refused
	}
	return true, nil
}
