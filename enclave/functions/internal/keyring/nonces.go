package keyring

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// These constants limit Nonces, because unauthenticated clients use it.
const (
	maxNonces    = 1 << 14                // in one request to the cluster
	nonceGap     = 100 * time.Millisecond // between two requests
	nonceTimeout = 3 * time.Second
)

// FreshStatement is the response to a request for the invocation key that has a nonce.
type FreshStatement struct {
	api.KeyStatement
	// NoncePath leads from the caller's nonce to Key.Nonce. For each element in turn, hashPair gives the next value.
	NoncePath []api.ID `json:"nonce_path,omitempty"`
}

// Nonces relays callers' nonces to the cluster, which signs them together with the newest invocation key. All nonces that arrive
// during one request share the next one, as the leaves of a Merkle tree.
type Nonces struct {
	source      workloadkeys.Source
	requestLock chan struct{} // allows one request at a time, and guards nextRequest
	nextRequest time.Time

	mu   sync.Mutex
	open *nonceBatch // the batch that still takes nonces, or nil
}

type nonceBatch struct {
	nonces []api.ID      // guarded by Nonces.mu while the batch is open
	done   chan struct{} // closed when the following fields are set
	levels [][]api.ID    // of the tree, from the leaves up, without the root
	key    api.PublicKeyReply
	err    error
}

// NewNonces returns a Nonces that asks the cluster of source.
func NewNonces(source workloadkeys.Source) *Nonces {
	return &Nonces{source: source, requestLock: make(chan struct{}, 1)}
}

// Ask returns the newest invocation key, and the path from a hexadecimal nonce to the one that the cluster has signed.
func (n *Nonces) Ask(ctx context.Context, text string) (key api.PublicKeyReply, path []api.ID, err error) {
	var nonce api.ID
	if err := nonce.UnmarshalText([]byte(text)); err != nil || nonce.IsZero() {
		return key, nil, fmt.Errorf("%w: a nonce must be 64 random hexadecimal digits", wire.ErrFormat)
	}
	b, index, err := n.joinBatch(nonce)
	if err != nil {
		return key, nil, err
	}
	select {
	case <-b.done:
	case <-ctx.Done():
		return key, nil, ctx.Err()
	}
	if b.err != nil {
		return key, nil, unavailable(wire.CodeUnavailable, "the cluster has not confirmed the newest key: "+describeFailure(b.err))
	}
	for _, level := range b.levels {
		if sibling := index ^ 1; sibling < len(level) {
			path = append(path, level[sibling])
		}
		index /= 2
	}
	return b.key, path, nil
}

func (n *Nonces) joinBatch(nonce api.ID) (b *nonceBatch, index int, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.open == nil {
		n.open = &nonceBatch{done: make(chan struct{})}
		go n.runBatch(n.open)
	}
	if len(n.open.nonces) == maxNonces {
		return nil, 0, unavailable(wire.CodeBusy, "too many callers are waiting for the newest key; try again")
	}
	n.open.nonces = append(n.open.nonces, nonce)
	return n.open, len(n.open.nonces) - 1, nil
}

// runBatch waits until a request is allowed, closes the batch to new nonces, and asks the cluster.
func (n *Nonces) runBatch(b *nonceBatch) {
	defer close(b.done)
	n.requestLock <- struct{}{}
	defer func() { <-n.requestLock }()
	time.Sleep(time.Until(n.nextRequest))
	n.mu.Lock()
	n.open = nil
	n.mu.Unlock()

	level := b.nonces
	for len(level) > 1 {
		b.levels = append(b.levels, level)
		level = parentsOf(level)
	}
	b.key, b.err = n.askCluster(level[0])
	n.nextRequest = time.Now().Add(nonceGap)
}

var errNonceIgnored = errors.New("its nodes do not sign nonces; ask its operators to upgrade them")

func (n *Nonces) askCluster(root api.ID) (api.PublicKeyReply, error) {
	stater, ok := n.source.(workloadkeys.Stater)
	if !ok {
		return api.PublicKeyReply{}, errors.ErrUnsupported
	}
	ctx, cancel := context.WithTimeout(context.Background(), nonceTimeout)
	defer cancel()
	key, err := stater.NewestPublicKey(ctx, wire.KeyInvoke, root)
	if err == nil && key.Nonce != root {
		return api.PublicKeyReply{}, errNonceIgnored
	}
	return key, err
}

// parentsOf returns the next level of a tree. A last node without a sibling moves up unchanged.
func parentsOf(level []api.ID) (parents []api.ID) {
	for pair := range slices.Chunk(level, 2) {
		if len(pair) == 1 {
			return append(parents, pair[0])
		}
		parents = append(parents, hashPair(pair[0], pair[1]))
	}
	return parents
}

// hashPair hashes the smaller value first, so that a path needs no positions. Leaves need no prefix either: a path only has to prove
// that the root was computed after the leaf was known.
func hashPair(a, b api.ID) api.ID {
	if bytes.Compare(a[:], b[:]) > 0 {
		a, b = b, a
	}
	return sha256.Sum256(slices.Concat(a[:], b[:]))
}

// describeFailure gives callers the cause of a failed request. It omits the error's text, which may contain internal addresses.
func describeFailure(err error) string {
	if errors.Is(err, errNonceIgnored) {
		return err.Error()
	}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		return "it answers " + string(p.Code)
	}
	return "the function host cannot reach it"
}

func unavailable(code wire.Code, detail string) error {
	return &wire.Problem{Status: http.StatusServiceUnavailable, Code: code, Detail: detail}
}
