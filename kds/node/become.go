package node

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/raftstore"
)

// become makes this boot a member: store open, secrets and statement in place,
// peer listener serving. When a grant is repeated after an interrupted
// admission it finds them in place. Nothing is in place after an error, and a
// later grant may try again.
func (n *Node) become(s *kds.Secrets, m *membership) error {
	if n.replica.store.Load() != nil {
		if had := n.replica.member.Load(); had.Membership != m.Membership || had.clusterID != m.clusterID {
			return fmt.Errorf("%w: this boot has another place already", ErrJoin)
		}
		return nil
	}
	if err := n.gate.checkRoot(m.manifest); err != nil {
		return err
	}
	key, err := s.ArchiveKey(n.replica.id)
	if err != nil {
		return err
	}
	markKey, err := recovery.MarkKey(s, n.replica.id)
	if err != nil {
		return err
	}
	store, err := n.newStore(m, key, markKey)
	if err != nil {
		return err
	}
	n.replica.secrets = s
	n.replica.member.Store(m) // before anybody can talk to the store: nothing is served yet
	n.gate.policies.show()
	n.replica.store.Store(store)
	if ctx := n.life.ctx; ctx.Err() != nil { // Close ran before it could see the store
		store.Shutdown()
		return ctx.Err()
	}
	n.startMember(m)
	return nil
}

// startMember starts what a member does beside its store.
func (n *Node) startMember(m *membership) {
	ctx, work := n.life.ctx, &n.life.work
	l := ratls.NewListener(n.listeners.peer.open(), &ratls.Config{
		Protocols: []string{protocolJoin, protocolRaft, protocolRecover}, ClusterID: m.clusterID, Epoch: m.Epoch, Key: n.boot.key,
		Attest: n.prover.prove, Boot: n.prover.boot, Fresh: []string{protocolJoin, protocolRecover}, Clock: n.cfg.Clock,
		Verify: n.gate.inbound, OnRefused: n.refused,
	})
	work.Go(func() { // waited for: the first who closes a listener is the one who knows when its address is free
		<-ctx.Done()
		l.Close()
	})
	work.Go(func() { n.life.ended("peer listener", n.servePeers(l)) })
	work.Go(func() { // before the first peer waits for it
		if _, err := n.prover.boot.Evidence(ctx); err != nil && ctx.Err() == nil {
			n.log.Warn("no evidence of this boot yet", "reason", err)
		}
	})
	work.Go(func() { n.sweeper.run(ctx) })
	work.Go(func() { n.foretell(ctx) })
	work.Go(func() { n.reconciler.run(ctx) })
	work.Go(func() { n.rollout.run(ctx) })
	work.Go(func() { n.ledger.run(ctx) })
	work.Go(func() { (&sharing{n.replica, n.cfg.DataDir, n.reconciler.tune, n.log}).run(ctx) })
}

// newStore opens the store over a directory that no attempt has used before.
func (n *Node) newStore(m *membership, key, markKey secret.Key) (*raftstore.Store, error) {
	archive, err := n.archives.take()
	if err != nil {
		return nil, err
	}
	store, err := n.openStore(raftstore.Config{
		ID: n.replica.id, Address: n.listeners.peerAddr, ClusterID: m.clusterID, Epoch: m.Epoch,
		Machine: n.machine, Dialer: n.peers, Archive: archive, ArchiveKey: key, MarkKey: markKey, NoFsyncUnsafe: n.cfg.NoFsyncUnsafe,
		Timeouts: n.cfg.Timeouts, Logger: n.log, Registerer: n.registry,
	})
	if err != nil {
		return nil, errors.Join(err, archive.Close())
	}
	return store, nil
}

// servePeers accepts join/1, recover/1 and raft/1 until the listener closes.
func (n *Node) servePeers(l net.Listener) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		c, ok := conn.(*ratls.Conn)
		if !ok {
			conn.Close()
			continue
		}
		n.life.work.Go(func() { n.servePeer(c) })
	}
}

func (n *Node) servePeer(c *ratls.Conn) {
	defer c.Close()
	defer context.AfterFunc(n.life.ctx, func() { c.Close() })()
	switch c.Peer().Protocol {
	case protocolRaft:
		n.peers.serve(c)
	case protocolJoin:
		n.admissions.serve(c)
	case protocolRecover:
		n.survivors.serve(c)
	}
}

func (n *Node) refused(remote net.Addr, err error) {
	n.metrics.refused.Inc()
	n.log.Warn("refused a connection", "remote", remote, "reason", err)
}
