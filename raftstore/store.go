package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/enclave/secret"
)

// Config configures a Store. Machine, Dialer, Archive, ArchiveKey, ID, Address and ClusterID are required.
type Config struct {
	ID        ServerID // the id of this boot's key; it must never have been used before
	Address   string   // the address at which peers reach this server; it is passed to their Dialer
	ClusterID [32]byte
	Epoch     uint64

	Machine Machine
	Dialer  Dialer

	// Archive receives the encrypted records, and is closed by Shutdown. ArchiveKey must have ArchiveKeySize bytes, and must be
	// used only for this server id.
	Archive    Archive
	ArchiveKey secret.Key
	// MarkKey is optional. It lets a reader without ArchiveKey find the archive's epoch: see MarkedFor.
	MarkKey secret.Key

	Timeouts   Timeouts
	Compaction Compaction
	Logger     *slog.Logger          // nil: nothing is logged
	Registerer prometheus.Registerer // nil: no metrics
}

func (c *Config) check() error {
	switch {
	case c.ID.IsZero():
		return fmt.Errorf("%w: ID is zero", ErrConfig)
	case c.Address == "" || len(c.Address) > MaxAddress:
		return fmt.Errorf("%w: Address must have 1 to %d bytes", ErrConfig, MaxAddress)
	case c.ClusterID == [32]byte{}:
		return fmt.Errorf("%w: ClusterID is zero", ErrConfig)
	case c.Machine == nil:
		return fmt.Errorf("%w: Machine is missing", ErrConfig)
	case c.Dialer == nil:
		return fmt.Errorf("%w: Dialer is missing", ErrConfig)
	case c.Archive == nil:
		return fmt.Errorf("%w: Archive is missing", ErrConfig)
	}
	return nil
}

// Store is one server of a replicated state machine. It lasts for one boot.
type Store struct {
	cfg               Config
	log               *slog.Logger
	raft              *raft.Raft
	trans             *transport
	journal           *journal
	lastWrite         atomic.Int64 // the duration of the last archive write
	logs              *logStore
	stable            *stableStore
	snaps             *snapshotStore
	fsm               *fsm
	reads             readBatcher // rounds of acknowledgements, on the leader
	followerReads     readBatcher // read index requests to the leader
	forwards          *forwarder
	hints             commitHints
	transferring      atomic.Bool // a leadership transfer is in progress, so proposals are rejected
	backlog           backlog
	heartbeatTriggers chan struct{} // one token for each outstanding call of triggerHeartbeats
	leaders           *leaderWatch
	fence             *fence
	metrics           *metrics

	stopping atomic.Bool // the caller that sets it stops the store; others wait for stopped
	stopErr  error
	stopped  chan struct{}
}

// Open starts a server without any history. The server has no leader and serves nothing until Genesis is called, or until a
// leader adds it. If Open fails, the caller must close the archive.
func Open(cfg Config) (*Store, error) {
	return openWithTransport(cfg, func(t *transport) raft.Transport { return t })
}

// openWithTransport implements Open. Tests use wrapTransport to intercept raft's messages.
func openWithTransport(cfg Config, wrapTransport func(*transport) raft.Transport) (*Store, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	cfg.Timeouts = cfg.Timeouts.withDefaults()
	cfg.Compaction = cfg.Compaction.withDefaults()
	seal, err := newSealer(cfg.ArchiveKey, Chain{ClusterID: cfg.ClusterID, Epoch: cfg.Epoch, Server: cfg.ID})
	if err != nil {
		return nil, err
	}
	seal.markKey = cfg.MarkKey

	s := newStore(cfg, seal)
	s.raft, err = raft.NewRaft(s.raftConfig(), s.fsm, s.logs, s.stable, s.snaps, wrapTransport(s.trans))
	if err != nil {
		s.trans.Close()
		return nil, fmt.Errorf("raftstore: starting raft: %w", err)
	}

	leader := func() raft.ServerID {
		_, id := s.raft.LeaderWithID()
		return id
	}
	s.trans.leader.Store(&leader)
	s.watchLeader()
	s.metrics.register()
	if a, ok := cfg.Archive.(waitingArchive); ok {
		a.WaitWhile(s.trans.ctx) // ends at the beginning of Shutdown
	}
	go s.watchFailures()
	go s.scheduleSnapshots()
	warmer := &connWarmer{t: s.trans}
	go warmer.run()
	return s, nil
}

// newStore creates and connects all parts of a store except raft itself. It starts no goroutine.
func newStore(cfg Config, seal *sealer) *Store {
	log := cfg.Logger
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	s := &Store{
		cfg:               cfg,
		log:               log,
		fence:             newFence(),
		stopped:           make(chan struct{}),
		heartbeatTriggers: make(chan struct{}, maxHeartbeatTriggers),
	}
	s.journal = &journal{seal: seal, archive: cfg.Archive, fence: s.fence}
	s.trans = newTransport(cfg.ID, cfg.Address, cfg.Dialer, cfg.Timeouts, s.fence, log)
	s.fsm = newFSM(cfg.Machine, s.trans.members, log)
	s.trans.snapshotLock = &s.fsm.snapshotLock
	s.logs = &logStore{
		journal:          s.journal,
		isCampaigning:    func() bool { return s.raft != nil && s.raft.State() == raft.Candidate },
		syncInBackground: s.canSyncInBackground,
	}
	s.stable = &stableStore{journal: s.journal, fence: s.fence}
	s.snaps = &snapshotStore{journal: s.journal, members: s.trans.members, logs: s.logs, stable: s.stable, warn: log.Warn}

	s.reads.prove = s.proveLeadership
	s.followerReads.prove = s.fetchReadIndex
	s.forwards = newForwarder(s)
	s.leaders = newLeaderWatch()
	s.hints.s = s
	s.trans.store = s

	s.metrics = newMetrics(s, cfg.Registerer)
	s.trans.observeBatch = func(n int) { s.metrics.batches.Observe(float64(n)) }
	s.journal.observeWrite = func(d time.Duration) {
		s.metrics.archived.Observe(d.Seconds())
		s.lastWrite.Store(int64(d))
	}
	return s
}

func (s *Store) raftConfig() *raft.Config {
	t := s.cfg.Timeouts
	rc := raft.DefaultConfig()
	rc.LocalID = s.cfg.ID.raftID()
	rc.HeartbeatTimeout = t.Heartbeat
	rc.ElectionTimeout = max(t.Election, t.Heartbeat)
	rc.LeaderLeaseTimeout = min(t.Lease, t.Heartbeat)
	rc.CommitTimeout = t.Commit
	rc.MaxAppendEntries = maxAppendEntries
	rc.SnapshotThreshold = s.cfg.Compaction.Threshold
	rc.TrailingLogs = s.cfg.Compaction.Trailing
	rc.SnapshotInterval = s.cfg.Compaction.Interval
	// Only Shutdown stops raft. A removed leader becomes a follower that all peers reject, and it never campaigns because
	// it is not in its own configuration.
	rc.ShutdownOnRemove = false
	rc.NoLegacyTelemetry = true
	rc.Logger = newHclog(s.log)
	return rc
}

// watchFailures stops the store after a fatal error, which trips the fence. It also makes a server whose state machine has
// halted give up leadership.
func (s *Store) watchFailures() {
	halted := s.fsm.haltedCh
	retryDelay := s.cfg.Timeouts.Election
	// The loop passes the select only after the state machine has halted, and from then on each time the retry timer fires.
	var retry <-chan time.Time
	for {
		select {
		case <-s.fence.done:
			s.log.Error("the Raft store is stopping after a fatal error", "reason", s.fence.err)
			s.Shutdown()
			return
		case <-s.stopped:
			return
		case <-halted:
			halted = nil // a closed channel would be selected again at once
		case <-retry:
		}
		if s.IsLeader() {
			// Back off, because if every voter has halted, endless transfers would fill the log.
			s.stepDownHalted()
			retryDelay = min(2*retryDelay, maxHaltedRetryDelay)
		}
		retry = time.After(retryDelay)
	}
}

// maxHaltedRetryDelay is the longest delay between a halted leader's attempts to transfer leadership.
const maxHaltedRetryDelay = 10 * time.Second

// stepDownHalted transfers leadership to another voter, whose state machine may still be running.
func (s *Store) stepDownHalted() {
	anyVoter := func(raft.Server) bool { return true }
	if err := s.transferLeadership(s.trans.ctx, anyVoter); err != nil {
		s.log.Warn("the state machine has halted, and the leadership transfer failed", "reason", err)
	}
}

// Genesis bootstraps a new cluster with this server as its only voter, which becomes leader immediately. The caller
// must ensure that this happens only once per cluster id.
func (s *Store) Genesis() error {
	f := s.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: s.cfg.ID.raftID(), Address: s.trans.addr,
	}}})
	err := f.Error()
	if errors.Is(err, raft.ErrCantBootstrap) {
		return ErrNotFresh
	}
	if err != nil {
		return s.translateError(err)
	}
	return s.campaignNow()
}

// campaignNow makes the only voter elect itself without waiting for its timeout.
func (s *Store) campaignNow() error {
	_, _ = s.trans.dispatchToRaft(&raft.TimeoutNowRequest{RPCHeader: s.trans.rpcHeader()}, nil)
	return s.fence.check()
}

// Serve answers raft requests on an inbound channel until the channel ends, and then closes conn. The caller must have
// authenticated the channel as peer.
func (s *Store) Serve(conn net.Conn, peer ServerID) { s.trans.serveConn(conn, peer) }

// Done returns a channel that is closed when the store has stopped, after Shutdown or a failure.
func (s *Store) Done() <-chan struct{} { return s.stopped }

// Err returns why the store failed: an *ArchiveError, or a violated invariant of the stable store. It is nil while the
// store runs, and after an ordinary Shutdown.
func (s *Store) Err() error { return s.fence.check() }

// Halted reports whether the state machine has panicked or has halted itself; see ErrHalted.
func (s *Store) Halted() bool { return s.fsm.isHalted() }

// Shutdown stops the server at once, without handing over leadership (see
// TransferLeadership), and closes the archive. It returns the archive's error.
func (s *Store) Shutdown() error {
	if s.stopping.CompareAndSwap(false, true) {
		s.trans.Close() // first: raft waits for its requests in flight
		s.raft.Shutdown().Error()
		s.reads.close()
		s.followerReads.close()
		s.forwards.close()
		s.hints.close()
		if s.Err() == nil { // a failed store keeps its metrics, which report the failure
			s.metrics.unregister()
		}
		s.stopErr = s.journal.close()
		close(s.stopped)
	}
	<-s.stopped
	return s.stopErr
}
