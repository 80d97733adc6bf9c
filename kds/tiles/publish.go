package tiles

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/transparency-dev/formats/witness"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

var (
	// ErrLeaves says that no node gives the leaves that a head commits to.
	ErrLeaves = errors.New("tiles: the leaves are not to be had")
	// ErrSilent says that no node has shown a head.
	ErrSilent = errors.New("tiles: no node shows the head of the log")
	// ErrWitnesses says that too few witnesses have signed a head.
	ErrWitnesses = errors.New("tiles: too few witnesses")
)

// ForkError says that the cluster has signed two heads that do not belong to one log: somebody has run a copy of it, or has taken a
// part of its history back. The two notes prove it to everybody.
type ForkError struct {
	One, Other api.LogHead
}

// Error says what the two are.
func (e *ForkError) Error() string {
	return "tiles: THE LOG HAS FORKED: the cluster has signed two heads that do not belong to one log. Keep both, and find out who runs a copy of the cluster, or has taken it back"
}

// Node is a node of the cluster, as client.Client talks to one.
type Node interface {
	LogHead(ctx context.Context) (api.LogHead, error)
	// LogLeaves returns leaves and the index of the first: from, or a later one where the node does not have that.
	LogLeaves(ctx context.Context, from uint64) (first uint64, leaves [][32]byte, err error)
}

// Publisher publishes the log of a cluster below a directory. It is for one goroutine, and one process.
type Publisher struct {
	ClusterID   api.ID
	IdentityKey ed25519.PublicKey
	Dir         string
	Witnesses   *witness.Group // nil: none are asked
	Web         *http.Client   // for witnesses; nil: http.DefaultClient

	swept map[string]int64 // size for which partial tiles were removed last, by directory
}

// Published is a log as a Publisher has left it.
type Published struct {
	Epoch     uint64
	Size      int64
	Root      api.ID
	New       int64    // leaves since the last time
	Witnessed int      // signatures of witnesses under its head
	Silent    []string // why some did not sign
}

// head is a verified head with the note that it was in.
type head struct {
	api.SignedHead
	note api.LogHead
}

// Publish brings what is published up to the newest head that the nodes show. Each of their heads must belong to the same log; where one
// does not, the error is a *ForkError.
func (p *Publisher) Publish(ctx context.Context, nodes []Node) (*Published, error) {
	heads, err := p.ask(ctx, nodes)
	if err != nil {
		return nil, err
	}
	place, dir := &Place{name: p.Dir}, epochDir(heads[0].Epoch)
	named, err := place.latest(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if named > heads[0].Epoch { // servers of an old majority may live on
		return nil, fmt.Errorf("%w of epoch %d, which is published: those that answer are of epoch %d, which has ended", ErrSilent, named, heads[0].Epoch)
	}
	have, err := p.have(ctx, place, heads[0].Epoch)
	if err != nil {
		return nil, err
	}
	newest := heads[0]
	if have.N >= newest.N { // the nodes that answer may be behind
		newest = have
	} else if err := p.build(ctx, place, have, newest, nodes); err != nil {
		return nil, p.keep(err)
	}
	log := place.tree(ctx, dir, newest.Tree)
	for _, h := range heads {
		if err := belongs(log, newest, h); err != nil {
			return nil, p.keep(err)
		}
	}
	out := &Published{Epoch: newest.Epoch, Size: newest.N, Root: api.ID(newest.Hash), New: newest.N - have.N}
	// A publisher may have ended between the head and the file latest. Watchers follow only that file.
	if out.New == 0 && named == newest.Epoch && (p.Witnesses == nil || p.Witnesses.Satisfied([]byte(newest.note.Note))) {
		return out, nil
	}
	if p.Witnesses != nil {
		newest.note = alone(newest.note)
		var signed []string
		signed, out.Silent = p.cosign(ctx, newest, have.N, log)
		for _, line := range signed {
			if len(newest.note.Note)+len(line) <= api.MaxCosignedNote { // else nobody could read the head again, this publisher neither
				newest.note.Note += line
				out.Witnessed++
			}
		}
		if !p.Witnesses.Satisfied([]byte(newest.note.Note)) {
			return nil, fmt.Errorf("%w: %d have signed the new head, which is not what the policy asks for; what is published stays as it was: %q", ErrWitnesses, out.Witnessed, out.Silent)
		}
	}
	if err := place.write(dir+"/"+checkpointFile, []byte(newest.note.Note)); err != nil {
		return nil, err
	}
	if err := place.write(latestFile, []byte(dir+"\n")); err != nil {
		return nil, err
	}
	// What was full when the last head was published goes: until then, readers of an older one may have needed the partial tiles.
	earlier := p.swept[dir]
	p.swept = map[string]int64{dir: have.N}
	return out, place.sweep(dir, earlier, have.N, newest.N)
}

// alone returns a head with the cluster's signature only, which comes first.
func alone(h api.LogHead) api.LogHead {
	text, signatures, _ := strings.Cut(h.Note, "\n\n")
	first, _, _ := strings.Cut(signatures, "\n")
	return api.LogHead{Note: text + "\n\n" + first + "\n"}
}

// ask returns the heads that the nodes show, of the newest epoch and the longest first.
func (p *Publisher) ask(ctx context.Context, nodes []Node) ([]head, error) {
	var heads []head
	var failed error
	for _, n := range nodes {
		note, err := n.LogHead(ctx)
		if err == nil {
			var signed api.SignedHead
			if signed, err = note.Open(p.IdentityKey, p.ClusterID); err == nil {
				heads = append(heads, head{signed, note})
				continue
			}
		}
		failed = errors.Join(failed, err)
	}
	if len(heads) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrSilent, failed)
	}
	slices.SortStableFunc(heads, func(a, b head) int {
		if a.Epoch != b.Epoch {
			return int(b.Epoch) - int(a.Epoch)
		}
		return int(b.N - a.N)
	})
	return slices.DeleteFunc(heads, func(h head) bool { return h.Epoch != heads[0].Epoch }), nil
}

// have returns the head of an epoch that is published; a zero one where there is none.
func (p *Publisher) have(ctx context.Context, place *Place, epoch uint64) (head, error) {
	note, err := place.head(ctx, epoch)
	if errors.Is(err, fs.ErrNotExist) {
		return head{}, nil
	}
	if err != nil {
		return head{}, err
	}
	signed, err := note.Open(p.IdentityKey, p.ClusterID)
	if err == nil && signed.Epoch != epoch {
		err = fmt.Errorf("it is of epoch %d", signed.Epoch)
	}
	if err != nil {
		return head{}, fmt.Errorf("%s/%s/%s is not what was published: %w. Take it from a backup, or remove that directory to build it anew", p.Dir, epochDir(epoch), checkpointFile, err)
	}
	return head{signed, note}, nil
}

// belongs reports whether h is a head of the log that newest is the head of.
func belongs(log tlog.HashReader, newest, h head) error {
	if h.N > newest.N {
		return nil
	}
	root, err := tlog.TreeHash(h.N, log)
	if err != nil {
		return err
	}
	if root != h.Hash {
		return &ForkError{newest.note, h.note}
	}
	return nil
}

// keep writes the proof of a fork beside what is published.
func (p *Publisher) keep(err error) error {
	fork, ok := errors.AsType[*ForkError](err)
	if !ok {
		return err
	}
	one, _ := fork.One.Open(p.IdentityKey, p.ClusterID)
	other, _ := fork.Other.Open(p.IdentityKey, p.ClusterID)
	name := fmt.Sprintf("fork-%d-%.8s-%.8s.txt", one.Epoch, api.ID(one.Hash), api.ID(other.Hash))
	kept := (&Place{name: p.Dir}).write(name, []byte(fork.One.Note+"\n"+fork.Other.Note))
	return errors.Join(fmt.Errorf("%w; they are in %s", err, filepath.Join(p.Dir, name)), kept)
}

// build adds what is missing up to a head.
func (p *Publisher) build(ctx context.Context, place *Place, have, to head, nodes []Node) error {
	dir := epochDir(to.Epoch)
	failed := p.fill(ctx, place, dir, have.Tree, to.SignedHead, nodes)
	if failed == nil || ctx.Err() != nil || have.N == 0 {
		return failed
	}
	// Either the files are damaged, or the new head does not follow them. A log that is built beside them tells.
	fresh := fmt.Sprintf("%s.%d", dir, to.N)
	defer os.RemoveAll(filepath.Join(p.Dir, fresh))
	if err := p.fill(ctx, place, fresh, tlog.Tree{}, to.SignedHead, nodes); err != nil {
		return fmt.Errorf("%w. What is published is as it was: where it is damaged, take it from a backup", failed)
	}
	if err := belongs(place.tree(ctx, fresh, to.Tree), to, have); err != nil {
		return err
	}
	old := filepath.Join(p.Dir, dir)
	return errors.Join(durable.Rename(old, fmt.Sprintf("%s.damaged-%d", old, time.Now().Unix())), durable.Rename(filepath.Join(p.Dir, fresh), old))
}
