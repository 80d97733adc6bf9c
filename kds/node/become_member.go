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
	"github.com/claviger/claviger/raftstore/archive/file"
)

// becomeMember opens the store, keeps the secrets and the membership statement, and starts the peer listener. The leader
// sends the secrets and the statement in a message called the grant. A repeated grant after an interrupted admission
// changes nothing. After an error, the node keeps nothing, and a later grant may try again.
func (n *Node) becomeMember(s *kds.Secrets, m *membership) error {
	if n.replica.store.Load() != nil {
		if existing := n.replica.member.Load(); existing.Membership != m.Membership || existing.clusterID != m.clusterID {
			return fmt.Errorf("%w: this boot already has another membership", ErrJoin)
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
	markKey, err := recovery.MarkKey(s, n.replica.id) // marks the archive with its epoch, for a recovery that has only older root secrets
	if err != nil {
		return err
	}
	store, err := n.newStore(m, key, markKey)
	if err != nil {
		return err
	}
	n.replica.secrets = s
	n.replica.member.Store(m) // nothing is served yet, so no peer can reach the store before this
	n.gate.policies.attachToEvidence()
	n.replica.store.Store(store)
	if ctx := n.life.ctx; ctx.Err() != nil { // Close has run before the store was set, so shut the store down here
		store.Shutdown()
		return ctx.Err()
	}
	n.startMember(m)
	return nil
}

// startMember starts the peer listener and the background work of a member.
func (n *Node) startMember(m *membership) {
	ctx := n.life.ctx
	work := &n.life.work
	l := ratls.NewListener(n.listeners.peer.startServing(), &ratls.Config{
		Protocols: []string{protocolJoin, protocolRaft, protocolVote, protocolRecover},
		ClusterID: m.clusterID,
		Epoch:     m.Epoch,
		Key:       n.boot.key,
		Attest:    n.prover.proveForRoots,
		Boot:      n.prover.boot,
		Fresh:     []string{protocolJoin, protocolRecover},
		Clock:     n.cfg.Clock,
		Verify:    n.gate.verifyInbound,
		OnRefused: n.noteRefusedConnection,
	})
	// The node waits for this goroutine when it stops. That matters because only the first call of l.Close blocks until the
	// address is free, and the call below may be the first.
	work.Go(func() {
		<-ctx.Done()
		l.Close()
	})
	work.Go(func() { n.life.failIfRunning("peer listener", n.servePeers(l)) })
	work.Go(func() { // make the quote now, so that the first peer need not wait for it
		if _, err := n.prover.boot.Evidence(ctx); err != nil && ctx.Err() == nil {
			n.log.Warn("this node has no attestation evidence yet", "reason", err)
		}
	})
	work.Go(func() { n.sweeper.run(ctx) })
	work.Go(func() { n.runForecasts(ctx) })
	work.Go(func() { n.reconciler.run(ctx) })
	work.Go(func() { n.demotions.run(ctx) })
	work.Go(func() { n.ownVote.giveUpWhenStoreFails(ctx) })
	work.Go(func() { n.rollout.run(ctx) })
	work.Go(func() { n.disk.run(ctx) })
	work.Go(func() { n.recoveryKeys.run(ctx) })
}

// newStore opens the store in a directory that no attempt has used before.
func (n *Node) newStore(m *membership, key, markKey secret.Key) (*raftstore.Store, error) {
	archive, err := n.archiveMaker.takeArchive()
	if err != nil {
		return nil, err
	}
	if files, ok := archive.(*file.Archive); ok && n.cfg.Archive == nil {
		files.OnFull = n.disk.awaitSpace
	}
	store, err := n.openStore(raftstore.Config{
		ID:         n.replica.id,
		Address:    n.listeners.peerAddr,
		ClusterID:  m.clusterID,
		Epoch:      m.Epoch,
		Machine:    n.observedMachine,
		Dialer:     n.peers,
		Archive:    archive,
		ArchiveKey: key,
		MarkKey:    markKey,
		Timeouts:   n.cfg.Timeouts,
		Logger:     n.log,
		Registerer: n.registry,
	})
	if err != nil {
		return nil, errors.Join(err, archive.Close())
	}
	return store, nil
}

// servePeers accepts the channels of peers until the listener closes.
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
		n.peers.serveRaft(c)
	case protocolVote:
		n.demotions.serveVote(c)
	case protocolJoin:
		n.admissions.serveJoin(c)
	case protocolRecover:
		n.survivorServer.serveRecover(c)
	}
}

func (n *Node) noteRefusedConnection(remote net.Addr, err error) {
	n.metrics.refused.Inc()
	n.log.Warn("refused a connection", "remote", remote, "reason", err)
}
