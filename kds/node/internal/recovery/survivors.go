package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/node/internal/survivor"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

const (
	stopTries = 5 // of one request to stop; the same one again is answered again
	stopPause = time.Second
)

var (
	// errSurvivor wraps what keeps a survivor from stopping.
	errSurvivor = fmt.Errorf("%w: a survivor", ErrRefused)
	// ErrMoved says that a survivor has stopped at another state than the one that people saw.
	ErrMoved = errors.New("it has gone on since the report, and is stopped now; look at a new report, and sign a statement for a higher epoch")
)

// Survivors are the addresses at which old servers may live.
type Survivors struct {
	c    *Config
	List []*Survivor
}

// Survivor is one of them.
type Survivor struct {
	Addr     string
	History  *History         // what it holds; nil or with a Problem while that is not known
	Stopped  bool             // it has said, over a channel to its key, that it is stopped for good
	verified *attest.Verified // its evidence, when it was last visited
}

// NewSurvivors takes the addresses of a Config.
func NewSurvivors(c *Config) *Survivors {
	s := &Survivors{c: c}
	for _, addr := range c.Survivors {
		s.List = append(s.List, &Survivor{Addr: addr})
	}
	return s
}

func (s *Survivor) known() bool { return s.History != nil && s.History.Problem == "" }

// of is the live server with an id, or nil.
func (s *Survivors) of(id api.ID) *Survivor {
	for _, v := range s.List {
		if v.known() && v.History.Server == id {
			return v
		}
	}
	return nil
}

// VisitAll asks every survivor what it holds, as it is now. One that has stopped
// holds what it held.
func (s *Survivors) VisitAll(ctx context.Context) {
	for _, v := range s.List {
		if ctx.Err() != nil || v.known() && v.Stopped {
			continue
		}
		now, err := s.Visit(ctx, v.Addr)
		if err != nil {
			now.History.unusable(err)
		} else if old := s.of(now.History.Server); old != nil && old != v {
			now.History.unusable(errors.New("another address has led to the same server"))
		}
		*v = *now // what the last look saw may have been another server: an address is the host's
	}
}

// Visit reads one survivor's whole log, and replays it here: nothing of what is
// shown to the operators is its word.
func (s *Survivors) Visit(ctx context.Context, addr string) (*Survivor, error) {
	h := &History{Path: frame.Printable("survivor " + addr), Kind: KindAlive}
	v := &Survivor{Addr: addr, History: h}
	ctx, cancel := context.WithTimeout(ctx, survivor.Patience)
	defer cancel()
	c, err := s.c.Node.Dial(ctx, addr, nil)
	if err != nil {
		return v, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	stopped, records, err := survivor.Look(c)
	if err != nil {
		return v, err
	}
	peer := c.Peer()
	h.Epoch, h.Server = peer.Epoch, api.ID(peer.Key)
	if h.log, err = history.Collect(records, raftstore.Chain{ClusterID: s.c.ClusterID, Epoch: peer.Epoch, Server: raftstore.ServerID(peer.Key)}); err != nil {
		return v, err
	}
	if err := h.replay(s.c.ClusterID); err != nil {
		return v, err
	}
	if !h.Outcome.Has(raftstore.ServerID(peer.Key)) {
		return v, errors.New("it is not in the configuration that its log ends with: the cluster went on without it")
	}
	if stopped {
		h.Kind = KindStopped
	}
	v.verified, v.Stopped = peer.Verified, stopped
	return v, nil
}

// checkDestroyed asks servers once more that the operators call destroyed and that
// have answered before: a statement must not say what this enclave knows better.
func (s *Survivors) checkDestroyed(ctx context.Context, st *api.RecoveryStatement) error {
	for _, v := range s.List {
		if !v.known() || v.Stopped || !says(st, v.History.Server, api.FateDestroyed) {
			continue
		}
		if again, err := s.Visit(ctx, v.Addr); err == nil && again.History.Server == v.History.Server {
			return fmt.Errorf("%w: server %.16s is said to be destroyed, and answers at %s; name it as stopped, or end it", ErrRefused, v.History.Server, v.Addr)
		}
	}
	return nil
}

func says(s *api.RecoveryStatement, id api.ID, fate string) bool {
	return slices.ContainsFunc(s.Old, func(o api.OldServer) bool { return o.ServerID == id && o.Fate == fate })
}

// Stop brings a statement to one survivor, until there is an answer: a connection
// may be lost after the survivor has stopped, and the same statement is answered
// again. The secrets come from the source only, else they are nil.
func (s *Survivors) Stop(ctx context.Context, v *Survivor, brought *Approvals) (*kds.Secrets, error) {
	return s.stop(ctx, v, survivor.VersionLog, brought)
}

// stopForRoots is Stop for a survivor that has opened the source's archive. It hands over the secrets, too.
func (s *Survivors) stopForRoots(ctx context.Context, v *Survivor, brought *Approvals) (*kds.Secrets, error) {
	return s.stop(ctx, v, survivor.VersionArchives, brought)
}

func (s *Survivors) stop(ctx context.Context, v *Survivor, version uint64, brought *Approvals) (*kds.Secrets, error) {
	for try := 1; ; try++ {
		secrets, err := s.askToStop(ctx, v, version, brought)
		if err == nil || try == stopTries || errors.Is(err, ErrMoved) || s.c.Node.Final(err) {
			return secrets, err
		}
		s.c.Log.Info("a survivor has not answered the operators' statement; asking again", "address", v.Addr, "reason", err)
		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(stopPause):
		}
	}
}

func (s *Survivors) askToStop(ctx context.Context, v *Survivor, version uint64, brought *Approvals) (*kds.Secrets, error) {
	ctx, cancel := context.WithTimeout(ctx, survivor.Patience)
	defer cancel()
	key := [32]byte(v.History.Server)
	c, err := s.c.Node.Dial(ctx, v.Addr, &key)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	answer, err := survivor.Stop(c, version, brought.Statement, brought.Approvals)
	if err != nil {
		return nil, err
	}
	defer clear(answer.Secrets)
	if v.Stopped, v.History.Kind = true, KindStopped; answer.Head != v.History.Outcome.Source {
		v.History.unusable(ErrMoved) // until it is visited again
		return nil, ErrMoved
	}
	if len(answer.Secrets) == 0 {
		return nil, nil
	}
	secrets, err := kds.ParseSecrets(answer.Secrets, s.c.IdentityKey)
	if err != nil {
		return nil, err
	}
	if err := fitting(secrets, v.History.Outcome.Machine.View()); err != nil {
		return nil, err
	}
	return secrets, nil
}

// stopAll brings the statement to every survivor that it names as stopped, the
// giver last: when that has handed over, nobody else is left to ask.
func (r *recovery) stopAll(ctx context.Context, brought *Approvals, s *api.RecoveryStatement) error {
	giver := r.giver(s)
	for _, gives := range []bool{false, true} {
		for _, v := range r.alive.List {
			if !v.known() || (v == giver) != gives || !says(s, v.History.Server, api.FateStopped) {
				continue
			}
			if held := r.roots.of(v.History); v.Stopped && (!gives || held != nil && r.checkHandover(held, v.History) == nil) {
				continue
			}
			id := v.History.Server
			stop := r.alive.Stop
			if gives && id != s.Source.ServerID {
				stop = r.alive.stopForRoots
			}
			secrets, err := stop(ctx, v, brought)
			if err != nil {
				return fmt.Errorf("%w at %s, server %.16s: %w", errSurvivor, v.Addr, id, err)
			}
			if secrets != nil {
				r.roots.hold(secrets)
				if r.handed == nil {
					r.handed = map[api.ID]api.ID{}
				}
				r.handed[id] = newestRoot(secrets)
			}
		}
	}
	return nil
}
