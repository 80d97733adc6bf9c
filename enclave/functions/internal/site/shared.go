package site

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/stores"
	"github.com/claviger/claviger/internal/pause"
)

// Pulse is the time between two signs of life of a host.
const Pulse = 5 * time.Second

// prefixMember begins the keys of the list of hosts in the hosts' store. Then comes a process, and the value is its memberRecord.
const prefixMember = "h/"

type memberRecord struct {
	Address string `cbor:"1,keyasint"`
	Beat    uint64 `cbor:"2,keyasint"`           // counts its pulses
	Ended   uint32 `cbor:"3,keyasint,omitempty"` // its sessions up to this number are over; see Shared.Take
	// Owns says that the process takes relayed requests. Hosts up to release 0.7.0 get none, because they do not tell that they are about to end.
	Owns bool `cbor:"4,keyasint,omitempty"`
	// Replaced says that a later process has its address, so it gets no schedules. Its next pulse ends that, if it lives after all.
	Replaced bool `cbor:"5,keyasint,omitempty"`
}

func memberKey(id processID) []byte { return append([]byte(prefixMember), id[:]...) }

// ErrLeaving says that the host is about to end.
var ErrLeaving = errors.New("functions: this host is shutting down")

// Config is what a host needs to join a site.
type Config struct {
	Local     *Single
	Table     persist.Table
	Address   string            // at which other hosts reach this one
	Transport http.RoundTripper // to other hosts; nil for the default
}

// Shared is the site of a host whose stores are in a Table.
type Shared struct {
	*catalog.Table
	local    *catalog.Files
	sessions *Sessions
	address  string
	log      *slog.Logger
	members  *members
	peers    *peers
	work     workShare
	anyHost  anyHostProjects
	counts   oldHostCounts

	mu       sync.Mutex // guards the rest
	counters []byte     // see catalog.News
	totals   catalog.Totals
	trouble  error // of the last pulse
	leaving  bool
	joined   bool // the list of hosts has had this process
}

// Join opens the hosts' store and adds this process to the list of hosts. Start must follow.
func Join(ctx context.Context, cfg Config) (*Shared, error) {
	local := cfg.Local
	table, err := catalog.OpenTable(ctx, &local.Config, cfg.Table, true)
	if err != nil {
		return nil, err
	}
	s := &Shared{Table: table, local: local.Files, sessions: local.Sessions, address: cfg.Address, log: local.Logger}
	s.peers = newPeers(local.Sessions.keys, cfg.Transport)
	s.members = newMembers(local.Sessions.self, s.peers, s.log)
	if table.Away = s.Away; table.Heads != nil {
		table.Heads.HandOver(s.members.committer)
	}
	if err := s.beat(ctx); err != nil {
		s.members.stop()
		return nil, errors.Join(fmt.Errorf("functions: joining the other hosts: %w", err), table.Store.Close())
	}
	return s, nil
}

// Start gives signs of life until Close. It calls wake for each project with work that becomes this host's.
func (s *Shared) Start(wake func(wire.ProjectID)) {
	s.work.start(wake)
	s.members.greet()
	s.members.background(func(ctx context.Context) {
		ticks := time.NewTicker(Pulse)
		defer ticks.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticks.C:
				s.noteTrouble(s.beat(ctx))
			}
		}
	})
}

func (s *Shared) noteTrouble(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil || s.trouble != nil || errors.Is(err, context.Canceled):
	case errors.Is(err, persist.ErrNoRoom):
		s.log.Warn("the database is full: calls that write data are refused", "error", err)
	case stores.IsNewer(err):
		s.log.Warn("the database is newer than its register: projects are unavailable until its state is accepted", "error", err)
	case errors.Is(err, persist.ErrRolledBack):
		s.log.Warn("the database was rolled back: projects are unavailable until the older state is explicitly accepted", "error", err)
	default:
		s.log.Warn("this host cannot reach the database or the cluster: calls are refused as busy", "error", err)
	}
	s.trouble = err
}

// Stop ends the signs of life, and tells nobody.
func (s *Shared) Stop() { s.members.stop() }

// Close implements Site.
func (s *Shared) Close() error {
	s.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), catalog.StoreTime)
	defer cancel()
	if err := s.Store.Update(ctx, func(tx *persist.Tx) error { return tx.Delete(memberKey(s.sessions.self)) }); err != nil {
		s.log.Warn("this host could not deregister; the other hosts will detect its absence shortly", "error", err)
	}
	return s.Store.Close()
}

// roster is what the hosts' store says of hosts and work.
type roster struct {
	hosts map[processID]memberRecord
	news  catalog.News
}

func (s *Shared) readRoster(tx *persist.Tx) (r roster, err error) {
	r.hosts = map[processID]memberRecord{}
	for key, raw := range tx.Prefix([]byte(prefixMember)) {
		record, err := wire.DecodeOpen[memberRecord](raw)
		if err != nil || len(key) != len(memberKey(processID{})) {
			return r, errors.Join(fmt.Errorf("%w: a record of a host", wire.ErrFormat), err)
		}
		r.hosts[processID(key[len(prefixMember):])] = record
	}
	s.mu.Lock()
	known := s.counters
	s.mu.Unlock()
	r.news, err = catalog.ReadNews(tx, known)
	return r, err
}

// beat gives a sign of life, and learns of the others.
func (s *Shared) beat(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, catalog.StoreTime)
	defer cancel()
	s.mu.Lock()
	self, joined := s.sessions.self, s.joined
	s.mu.Unlock()
	var r roster
	err := s.Store.Update(ctx, func(tx *persist.Tx) (err error) {
		if r, err = s.readRoster(tx); err != nil {
			return err
		}
		for id, record := range r.hosts {
			if s.members.expired(id, record.Beat) {
				delete(r.hosts, id)
				err = errors.Join(err, tx.Delete(memberKey(id)))
			} else if !joined && id != self && record.Address == s.address { // a host that restarts often would else own most schedules
				record.Replaced = true
				r.hosts[id], err = record, errors.Join(err, records.Put(tx, memberKey(id), record))
			}
		}
		mine, listed := r.hosts[self]
		if !listed && joined { // the others have taken this process for gone, and have told clients that its sessions are over
			mine.Ended = s.sessions.newest()
		}
		r.hosts[self] = memberRecord{Address: s.address, Beat: mine.Beat + 1, Ended: mine.Ended, Owns: true}
		return errors.Join(err, catalog.MakeCounters(tx), records.Put(tx, memberKey(self), r.hosts[self]))
	})
	if err == nil {
		s.sessions.renew(r.hosts[self].Ended)
		s.learn(r, true)
	}
	return err
}

// Refresh learns of the others between two pulses.
func (s *Shared) Refresh(ctx context.Context) error {
	r, err := records.Read(ctx, s.Store, s.readRoster)
	if err == nil {
		s.learn(r, false)
	}
	return err
}

func (s *Shared) learn(r roster, pulsed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counters, s.totals, s.joined = r.news.Counters, r.news.Totals, s.joined || pulsed
	changed, left := s.members.update(r.hosts, pulsed)
	s.work.update(r.news.Parts, changed, left, s.Owns)
}

// find returns the member with an id, or nil. It also looks for one that has just joined.
func (s *Shared) find(ctx context.Context, id processID) (*member, error) {
	if m := s.members.get(id); m != nil {
		return m, nil
	}
	ctx, cancel := context.WithTimeout(ctx, catalog.StoreTime)
	defer cancel()
	err := s.Refresh(ctx)
	return s.members.get(id), err
}

// Locate implements catalog.Catalog. A project in this host's files moves into the Table first.
func (s *Shared) Locate(ctx context.Context, id wire.ProjectID, mode catalog.Mode) (wire.ProjectID, error) {
	if err := s.Receive(ctx, s.local, id); err != nil {
		return id, err
	}
	return s.Table.Locate(ctx, id, mode)
}

// Shared implements Site.
func (*Shared) Shared() bool { return true }

// Self implements Site.
func (s *Shared) Self() []byte { return s.sessions.self[:] }

// Owns implements Site. It goes by signs of life alone, so hosts agree on it also if they do not reach each other.
func (s *Shared) Owns(id wire.ProjectID) bool {
	return s.members.first(id[:], true, notReplaced) == nil
}

// Alive implements Site.
func (s *Shared) Alive(process []byte) bool { return s.members.alive(process) }

// Peers implements Site.
func (s *Shared) Peers() []status.PeerStatus { return s.members.status() }

// Totals returns the totals as of the last pulse.
func (s *Shared) Totals() catalog.Totals {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.totals
}

// Away implements Site. A Table without room can still be read. If the hosts' store was put back, each project finds out whether its own was.
func (s *Shared) Away() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trouble == nil || errors.Is(s.trouble, persist.ErrNoRoom) || errors.Is(s.trouble, persist.ErrRolledBack) {
		return nil
	}
	return wire.ErrUnreached
}

// Ready implements Site.
func (s *Shared) Ready() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.leaving {
		return ErrLeaving
	}
	return s.trouble
}

// willing reports whether this process takes the requests of its projects.
func (s *Shared) willing() bool { return s.Away() == nil && !errors.Is(s.Ready(), ErrLeaving) }

// Leave implements Site. Close then ends no session that a client relies on.
func (s *Shared) Leave(ctx context.Context) {
	looking, cancel := context.WithTimeout(ctx, PeerTime)
	defer cancel()
	_ = s.Refresh(looking) // the successor of this process may have started since the last pulse
	if s.members.first(nil, false, anyMember) == nil {
		return
	}
	s.mu.Lock()
	s.leaving = true
	s.mu.Unlock()
	_ = pause.For(ctx, wire.AskAgain+PeerTime)
}

// workShare finds the projects with work that this host looks after.
type workShare struct {
	mu        sync.Mutex
	wake      func(wire.ProjectID) // nil before start
	all, mine [catalog.WorkParts]catalog.WorkPart
}

func (w *workShare) start(wake func(wire.ProjectID)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.wake = wake
	for _, part := range w.mine {
		for id := range part {
			wake(id)
		}
	}
}

// update looks through the parts that have changed, and through all if the hosts have changed. It wakes the projects that are new here. After
// a host has left it wakes all, because any of them may have jobs of that host.
func (w *workShare) update(parts map[int]catalog.WorkPart, hostsChanged, hostLeft bool, owns func(wire.ProjectID) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for n := range catalog.WorkParts {
		if part, changed := parts[n]; changed {
			w.all[n] = part
		} else if !hostsChanged {
			continue
		}
		before := w.mine[n]
		w.mine[n] = catalog.WorkPart{}
		for id, deployment := range w.all[n] {
			if !owns(id) {
				continue
			}
			w.mine[n][id] = deployment
			if was, ok := before[id]; w.wake != nil && (hostLeft || !ok || was != deployment) {
				w.wake(id)
			}
		}
	}
}
