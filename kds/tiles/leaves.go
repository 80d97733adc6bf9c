package tiles

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/kds/api"
)

var (
	errRootMismatch = fmt.Errorf("%w: the nodes' leaves do not match their checkpoint", ErrLeaves)
	errNoLeaf       = fmt.Errorf("%w: no node has leaf", ErrLeaves)
)

// appendFromAnyNode repeats appendLeaves until it succeeds. Each attempt starts with another node,
// because a node may have wrong leaves, from a history that a recovery has discarded.
func (p *Publisher) appendFromAnyNode(ctx context.Context, place *Place, dir string, from tlog.Tree, to api.SignedHead, nodes []Node) (err error) {
	for i := range nodes {
		order := append(slices.Clone(nodes[i:]), nodes[:i]...) // rotated, so that node i comes first
		err = p.appendLeaves(ctx, place, dir, from, to, order)
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
	// If a node with wrong leaves is the only one that still has the oldest leaves, every order uses it. So leave out one node at a
	// time. The oldest leaves then come from an earlier published log.
	if from.N == 0 && len(nodes) > 1 && errors.Is(err, errRootMismatch) {
		for i := range nodes {
			if p.appendLeaves(ctx, place, dir, from, to, slices.Concat(nodes[i+1:], nodes[:i])) == nil {
				return nil
			}
		}
	}
	return err
}

// appendLeaves extends the log in dir up to the head, and checks the root.
func (p *Publisher) appendLeaves(ctx context.Context, place *Place, dir string, from tlog.Tree, to api.SignedHead, nodes []Node) error {
	log := place.newAppender(ctx, dir, from)
	earlierLogs := place.earlierLogs(to.Epoch)
	for log.size() < to.N {
		leaves, err := leavesAt(ctx, log.size(), nodes, earlierLogs)
		if err != nil {
			return err
		}
		remaining := to.N - log.size()
		for _, leaf := range leaves[:min(int64(len(leaves)), remaining)] {
			if err := log.addLeaf(leaf); err != nil {
				return err
			}
		}
	}
	if err := log.flushTiles(); err != nil {
		return err
	}
	if log.written.Hash != to.Hash {
		return errRootMismatch
	}
	return nil
}

// leavesAt returns leaves that start at the given index. It reads them from the first node that has them, or else from an
// earlier published log. Nodes at the front of the list are preferred. If a preferred node's leaves begin only at a higher
// index, the result ends before that index, and the next call gets the rest from that node. The reason is that the other
// sources may have leaves that a recovery has discarded.
func leavesAt(ctx context.Context, from int64, nodes []Node, earlierLogs []earlierLog) ([][32]byte, error) {
	limit := uint64(math.MaxInt64) // the most leaves to return
	var failed error
	for _, n := range nodes {
		first, leaves, err := n.LogLeaves(ctx, uint64(from))
		switch {
		case err != nil:
			failed = errors.Join(failed, err)
		case len(leaves) == 0 || first < uint64(from): // nothing usable
		case first == uint64(from):
			return leaves[:min(uint64(len(leaves)), limit)], nil
		default: // this node's leaves begin at a higher index
			limit = min(limit, first-uint64(from))
		}
	}
	for _, s := range earlierLogs {
		if leaves := s.readLeaves(ctx, from, int(min(limit, flushEvery))); len(leaves) > 0 {
			return leaves[:min(uint64(len(leaves)), limit)], nil
		}
	}
	if failed != nil {
		return nil, fmt.Errorf("%w: leaf %d: %w", ErrLeaves, from, failed)
	}
	return nil, fmt.Errorf("%w %d. Nodes drop their oldest leaves beyond limits.leaves_mib, and have none from before they joined. "+
		"Publish into a copy of a folder that has this leaf", errNoLeaf, from)
}

// earlierLog is a log that was published before, in this epoch or an earlier one.
type earlierLog struct {
	place *Place
	dir   string
	size  int64
}

// earlierLogs returns the published logs up to an epoch, the newest first. Their heads are not verified, so the caller must check
// the root of the leaves that it reads from them.
func (p *Place) earlierLogs(epoch uint64) (out []earlierLog) {
	entries, _ := os.ReadDir(p.name)
	epochs := map[string]uint64{}
	for _, e := range entries {
		var n uint64
		_, err := fmt.Sscanf(e.Name(), "epoch-%d", &n)
		if err == nil && e.Name() == epochDir(n) && n <= epoch {
			epochs[e.Name()] = n
		}
	}
	for name, n := range epochs {
		note, err := p.readHead(context.Background(), n)
		if err != nil {
			continue
		}
		// A checkpoint begins with two lines: the origin, and the size of the log.
		var origin string
		var size int64
		if _, err := fmt.Sscanf(note.Note, "%s\n%d\n", &origin, &size); err == nil && size > 0 {
			out = append(out, earlierLog{place: p, dir: name, size: size})
		}
	}
	slices.SortFunc(out, func(a, b earlierLog) int { return int(epochs[b.dir]) - int(epochs[a.dir]) })
	return out
}

// readLeaves reads tiles until it has the wanted number of leaves. It reads many, because leavesAt asks every node before each call.
func (s earlierLog) readLeaves(ctx context.Context, from int64, wanted int) (leaves [][32]byte) {
	for from < s.size && len(leaves) < wanted {
		index, skip := from/tileWidth, from%tileWidth // the tile that has leaf from, and its position in that tile
		width := min(tileWidth, s.size-index*tileWidth)
		tile, err := s.place.readLeafTile(ctx, s.dir, index, int(width))
		if err != nil {
			break
		}
		leaves = append(leaves, tile[skip:]...)
		from = (index + 1) * tileWidth
	}
	return leaves
}
