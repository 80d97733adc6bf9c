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
	errOtherRoot = fmt.Errorf("%w: the nodes' leaves do not match their checkpoint", ErrLeaves)
	errNoLeaf    = fmt.Errorf("%w: no node has leaf", ErrLeaves)
)

// appendFromAnyNode repeats appendLeaves until it succeeds. Each attempt starts with another node,
// because a node may have wrong leaves, from a history that a recovery has discarded.
func (p *Publisher) appendFromAnyNode(ctx context.Context, place *Place, dir string, from tlog.Tree, to api.SignedHead, nodes []Node) (err error) {
	for i := range nodes {
		order := append(slices.Clone(nodes[i:]), nodes[:i]...)
		if err = p.appendLeaves(ctx, place, dir, from, to, order); err == nil || ctx.Err() != nil {
			return err
		}
	}
	// No order helps if only a node with wrong leaves still has the old ones. Without that node, they come from an earlier log.
	if from.N == 0 && len(nodes) > 1 && errors.Is(err, errOtherRoot) {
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
	shelves := place.earlierLogs(to.Epoch)
	for log.size() < to.N {
		leaves, err := leavesAt(ctx, log.size(), nodes, shelves)
		if err != nil {
			return err
		}
		for _, leaf := range leaves[:min(int64(len(leaves)), to.N-log.size())] {
			if err := log.addLeaf(leaf); err != nil {
				return err
			}
		}
	}
	if err := log.flushTiles(); err != nil {
		return err
	}
	if log.written.Hash != to.Hash {
		return errOtherRoot
	}
	return nil
}

// leavesAt returns leaves from an index on. It takes them from the first node that has them, or else from an earlier published log.
// Nodes earlier in the list are preferred. If such a node has leaves from a higher index on, the result ends before that index. The
// reason is that the other sources may have leaves that a recovery has discarded.
func leavesAt(ctx context.Context, from int64, nodes []Node, shelves []earlierLog) ([][32]byte, error) {
	room := uint64(math.MaxInt64)
	var failed error
	for _, n := range nodes {
		first, leaves, err := n.LogLeaves(ctx, uint64(from))
		switch {
		case err != nil:
			failed = errors.Join(failed, err)
		case len(leaves) == 0 || first < uint64(from):
		case first == uint64(from):
			return leaves[:min(uint64(len(leaves)), room)], nil
		default:
			room = min(room, first-uint64(from))
		}
	}
	for _, s := range shelves {
		if leaves := s.readLeaves(ctx, from, int(min(room, flushEvery))); len(leaves) > 0 {
			return leaves[:min(uint64(len(leaves)), room)], nil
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

// earlierLogs returns the logs up to an epoch, the newest first. Their heads are not verified, so the caller must check the root
// of the leaves that it takes.
func (p *Place) earlierLogs(epoch uint64) (out []earlierLog) {
	entries, _ := os.ReadDir(p.name)
	epochs := map[string]uint64{}
	for _, e := range entries {
		var n uint64
		if _, err := fmt.Sscanf(e.Name(), "epoch-%d", &n); err == nil && e.Name() == epochDir(n) && n <= epoch {
			epochs[e.Name()] = n
		}
	}
	for name, n := range epochs {
		note, err := p.readHead(context.Background(), n)
		if err != nil {
			continue
		}
		var origin string
		var size int64
		if _, err := fmt.Sscanf(note.Note, "%s\n%d\n", &origin, &size); err == nil && size > 0 {
			out = append(out, earlierLog{p, name, size})
		}
	}
	slices.SortFunc(out, func(a, b earlierLog) int { return int(epochs[b.dir]) - int(epochs[a.dir]) })
	return out
}

// readLeaves reads tiles until it has the wanted number of leaves. It reads many, because leavesAt asks every node before each call.
func (s earlierLog) readLeaves(ctx context.Context, from int64, wanted int) (leaves [][32]byte) {
	for from < s.size && len(leaves) < wanted {
		index, skip := from/tileWidth, from%tileWidth
		tile, err := s.place.readLeafTile(ctx, s.dir, index, int(min(tileWidth, s.size-index*tileWidth)))
		if err != nil {
			break
		}
		leaves, from = append(leaves, tile[skip:]...), (index+1)*tileWidth
	}
	return leaves
}
