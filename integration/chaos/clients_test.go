//go:build linux

package chaos

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http/httptrace"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/workloadtest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// This file has the clients of a chaos run. Callers request keys and read the size of the transparency log, and record each operation in
// the history. They also share a rollback register. Intruders request keys that they must not get. doc.go defines the other terms.

// clientPool is all clients of a run.
type clientPool struct {
	cluster *chaosCluster
	history *clientHistory
	trail   *trailChecker
	gaps    *gapMeter
	gate    sync.RWMutex // callers hold it for reading during a call, so locking it pauses them
	image   sim.Image
	wg      sync.WaitGroup
	cancel  context.CancelFunc
	ctx     context.Context

	register registerChecker
}

const (
	chaosCallers   = 8
	chaosNames     = 16                      // distinct keys that are asked for
	callTimeout    = 2500 * time.Millisecond // limit of one call
	attemptTimeout = 1500 * time.Millisecond
)

// clientOf returns a client of these endpoints that runs in the image on a simulated machine.
func (s *chaosCluster) clientOf(machine string, image sim.Image, endpoints ...string) (*client.Client, error) {
	evidence, err := workloadtest.NewAttester(s.world, machine, image, *chaosQuote)
	if err != nil {
		return nil, err
	}
	return client.New(client.Config{ClusterID: s.id, Endpoints: endpoints, Root: s.world.Root(), Attest: evidence,
		AttemptTimeout: attemptTimeout, Reattest: 20 * time.Second})
}

// caller is one goroutine's clients: one that knows every node, and one for each node.
type caller struct {
	pool    *clientPool
	id      int
	clients []*client.Client
	epoch   uint64 // the latest that it has seen
	size    uint64 // the largest log size that it has seen
}

// startClients starts the callers and three intruders: a debug build, another version, and another platform.
func startClients(s *chaosCluster, g *gapMeter) (*clientPool, error) {
	c := &clientPool{cluster: s, gaps: g, image: workloadtest.OrdersImage}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	first, err := c.newCaller(0, workloadtest.OrdersImage)
	if err != nil {
		return nil, err
	}
	if c.trail, err = newTrailChecker(c.ctx, s, first.clients[0]); err != nil {
		return nil, err
	}
	view, err := first.clients[0].Cluster(c.ctx)
	if err != nil {
		return nil, err
	}
	c.history = newClientHistory(view.LogSize)
	g.resetGap() // the time before the first request is no outage
	for id := range chaosCallers {
		caller, err := c.newCaller(id, workloadtest.OrdersImage)
		if err != nil {
			return nil, err
		}
		c.wg.Go(caller.runCaller)
	}
	for i, image := range []sim.Image{
		{Kind: enclave.SGX, Name: "orders", Version: "1", Signer: "shop", ProdID: 7, SVN: 1, Debug: true},
		{Kind: enclave.SGX, Name: "orders", Version: "2", Signer: "shop", ProdID: 7, SVN: 1},
		{Kind: enclave.TDX, Name: "orders", Version: "1"},
	} {
		caller, err := c.newCaller(chaosCallers+i, image)
		if err != nil {
			return nil, err
		}
		c.wg.Go(caller.runIntruder)
	}
	return c, nil
}

func (c *clientPool) newCaller(id int, image sim.Image) (*caller, error) {
	out := &caller{pool: c, id: id}
	var all []string
	for _, slot := range c.cluster.slots {
		all = append(all, slot.home.api)
	}
	lists := [][]string{all}
	for _, e := range all {
		lists = append(lists, []string{e})
	}
	for _, endpoints := range lists {
		cl, err := c.cluster.clientOf(fmt.Sprint("shop-", id), image, endpoints...)
		if err != nil {
			return nil, err
		}
		out.clients = append(out.clients, cl)
	}
	return out, nil
}

// stopClients stops the clients, and waits for them.
func (c *clientPool) stopClients() {
	c.cancel()
	c.wg.Wait()
}

// pickClient returns the client of all nodes half of the time, and otherwise the client of one random node.
func (c *caller) pickClient() *client.Client {
	if rand.IntN(2) == 0 {
		return c.clients[0]
	}
	return c.clients[1+rand.IntN(len(c.clients)-1)]
}

func (c *caller) runCaller() {
	for c.pool.ctx.Err() == nil {
		c.pool.gate.RLock()
		switch rand.IntN(4) {
		case 0:
			c.readLogSize(c.pickClient())
		case 1:
			c.useRegister(c.pickClient())
		default:
			c.requestKey(c.pickClient())
		}
		c.pool.gate.RUnlock()
		time.Sleep(time.Duration(5+rand.IntN(40)) * time.Millisecond)
	}
	for _, cl := range c.clients {
		cl.Close()
	}
}

// attemptTrace records when each attempt of a call obtained its connection. An attempt cannot take effect before that.
type attemptTrace struct {
	mu   sync.Mutex
	at   []int64 // one tick for each attempt
	last string  // the node's address in the last attempt
}

// traceAttempts returns a context that records the attempts of a call.
func (l *clientHistory) traceAttempts(ctx context.Context) (context.Context, *attemptTrace) {
	s := &attemptTrace{}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(info httptrace.GotConnInfo) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.at = append(s.at, l.nextTick())
		s.last = info.Conn.RemoteAddr().String()
	}}), s
}

// onlyNode returns the address of the node that has answered, or "" if the call had several attempts. Those can overlap, so the last
// one need not be the one that was answered.
func (s *attemptTrace) onlyNode() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.at) != 1 {
		return ""
	}
	return s.last
}

// pickConstraint returns the run's policy half of the time, and otherwise the constraint of the same image.
func (c *clientPool) pickConstraint() string {
	if rand.IntN(2) == 0 {
		return c.trail.constraint
	}
	return c.image.Constraint()
}

// requestKey requests a random key, and records the outcome in the history.
func (c *caller) requestKey(cl *client.Client) {
	l := c.pool.history
	name := fmt.Sprint("key-", rand.IntN(chaosNames))
	ctx, cancel := context.WithTimeout(c.pool.ctx, callTimeout)
	defer cancel()
	ctx, sent := l.traceAttempts(ctx)
	o := chaosOp{client: c.id, release: true, call: l.nextTick()}
	key, reply, err := cl.Key(ctx, api.KeyRequest{Constraint: c.pool.pickConstraint(), Name: name, Purpose: "aes-256", Newest: true})
	o.ret = l.nextTick()
	sent.mu.Lock()
	defer sent.mu.Unlock()
	if err != nil {
		if !c.isTolerable(err) {
			c.pool.cluster.violations.reportf("client %d: %v", c.id, err)
		}
		l.recordOpenAttempts(sent.at) // each of them may have appended a leaf
		c.pool.gaps.recordFailure()
		return
	}
	l.recordOpenAttempts(sent.at[:len(sent.at)-1])
	c.pool.gaps.recordRelease()
	raw := key.Reveal()
	hash := sha256.Sum256(raw)
	clear(raw)
	key.Destroy()
	l.recordKey(reply.Constraint+" "+name, hex.EncodeToString(hash[:]))
	if reply.Constraint == c.pool.trail.constraint {
		c.pool.trail.noteReceipt(reply.Receipt)
	}
	record := sha256.Sum256(reply.Receipt.Record)
	o.value = reply.Receipt.Index
	o.size = reply.Receipt.TreeSize
	o.root = reply.Receipt.RootHash.String()
	o.record = hex.EncodeToString(record[:])
	l.recordOperation(o)
	c.checkMonotonic(reply.Epoch, 0)
}

// isTolerable reports whether faults can explain an error. They cannot explain a response that fails verification.
func (c *caller) isTolerable(err error) bool { return !errors.Is(err, client.ErrReply) }

// readLogSize reads the current size of the log, and records it in the history. A node reports the size from its local state, which may be stale.
// So the caller first requests a public key, which makes the node catch up with all acknowledged writes. The read counts only if both
// responses come from the same node.
func (c *caller) readLogSize(cl *client.Client) {
	l := c.pool.history
	ctx, cancel := context.WithTimeout(c.pool.ctx, callTimeout)
	defer cancel()
	o := chaosOp{client: c.id, call: l.nextTick()}
	barrier, first := l.traceAttempts(ctx)
	if !*chaosBlind {
		public, err := cl.PublicKey(barrier, api.PublicKeyRequest{Constraint: c.pool.image.Constraint(), Name: "mail", Purpose: "x25519", Newest: true})
		if err != nil {
			c.recordFailedRead(err)
			return
		}
		l.recordKey("public", hex.EncodeToString(public.PublicKey))
	}
	look, second := l.traceAttempts(ctx)
	view, err := cl.Cluster(look)
	o.ret = l.nextTick()
	if err != nil {
		c.recordFailedRead(err)
		return
	}
	if node := first.onlyNode(); !*chaosBlind && (node == "" || node != second.onlyNode()) {
		return
	}
	o.value = view.LogSize
	o.size = view.LogSize
	o.root = view.LogRoot.String()
	l.recordOperation(o)
	c.checkMonotonic(view.Epoch, view.LogSize)
}

func (c *caller) recordFailedRead(err error) {
	if !c.isTolerable(err) {
		c.pool.cluster.violations.reportf("client %d: %v", c.id, err)
	}
	l := c.pool.history
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed++
}

// checkMonotonic reports a violation if this caller sees the epoch or the log size decrease. A size of 0 means unknown.
func (c *caller) checkMonotonic(epoch, size uint64) {
	if epoch < c.epoch || (size != 0 && size < c.size) {
		c.pool.cluster.violations.reportf("client %d saw epoch %d and %d leaves after epoch %d and %d", c.id, epoch, size, c.epoch, c.size)
	}
	c.epoch, c.size = epoch, max(size, c.size)
}

// runIntruder keeps requesting another image's key, and reports a violation if it ever gets it.
func (c *caller) runIntruder() {
	l := c.pool.history
	for c.pool.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(c.pool.ctx, callTimeout)
		_, _, err := c.pickClient().Key(ctx, api.KeyRequest{Constraint: c.pool.pickConstraint(), Name: "key-0", Purpose: "aes-256", Newest: true})
		cancel()
		p, refused := errors.AsType[*api.Problem](err)
		switch {
		case err == nil:
			c.pool.cluster.violations.reportf("intruder %d got the key", c.id)
		case refused && (p.Code == api.CodePolicyDenied || p.Code == api.CodeEvidenceRefused):
			l.mu.Lock()
			l.refused++
			l.mu.Unlock()
		}
		time.Sleep(200 * time.Millisecond)
	}
	for _, cl := range c.clients {
		cl.Close()
	}
}

// pauseAndCheck pauses the callers, and checks the history and the receipts since the previous call. It also runs inspect during the pause.
func (c *clientPool) pauseAndCheck(inspect func() error) error {
	c.gaps.resetGap()
	c.gate.Lock()
	defer c.gate.Unlock()
	defer c.gaps.resetGap()
	size, err := c.sizeNow(30 * time.Second)
	if err != nil {
		return err
	}
	repeats, err := c.cluster.countInLogs("repeating a release whose outcome is unknown")
	if err != nil {
		return err
	}
	c.history.noteRepeats(repeats)
	if err := c.history.checkWindow(size); err != nil {
		return err
	}
	if err := c.register.checkProgress(); err != nil {
		return err
	}
	if err := inspect(); err != nil {
		return err
	}
	return c.trail.checkReceipts()
}

// sizeNow reads the size of the log, with a caller of its own.
func (c *clientPool) sizeNow(limit time.Duration) (uint64, error) {
	caller, err := c.newCaller(99, workloadtest.OrdersImage)
	if err != nil {
		return 0, err
	}
	defer func() {
		for _, cl := range caller.clients {
			cl.Close()
		}
	}()
	for end := time.Now().Add(limit); time.Now().Before(end); {
		caller.readLogSize(caller.clients[0])
		if caller.size != 0 {
			return caller.size, nil
		}
	}
	return 0, fmt.Errorf("the log cannot be read within %v", limit)
}
