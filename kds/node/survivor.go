package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/kds/node/internal/survivor"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// survivors answers recover/1: this server may be what a lost cluster goes on from.
type survivors struct {
	life      *life
	replica   *replica
	judge     recoveringJudge
	departure *departure
	fence     *fence
	turn      turn // one recovering boot at a time
	tune      *tuning
	log       *slog.Logger
}

// recoveringJudge refuses a boot that may not recover the cluster. Gate does.
type recoveringJudge interface {
	recovering(ctx context.Context, c *ratls.Conn) error
}

// serve answers one channel: a recovering boot of code that the node policy
// accepts, judged by recent collateral, asks what this server holds, or brings the
// operators' statement that it is to stop.
func (s *survivors) serve(c *ratls.Conn) {
	ctx, cancel := context.WithTimeout(s.life.ctx, survivor.Patience)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })() // nobody keeps the next one waiting
	req, err := survivor.ReadRequest(c)
	if err != nil {
		s.log.Warn("recover: bad request", "reason", err)
		return
	}
	if err = s.next(ctx, c, req); err == nil {
		return
	}
	s.log.Warn("recover: refused", "enclave", api.ID(c.Peer().Key), "reason", err)
	r, ok := errors.AsType[*frame.Refusal](err)
	if !ok {
		r = &frame.Refusal{Retry: true, Text: "this server could not answer; see its log, and try again"}
	}
	frame.Refuse(c, r)
}

func (s *survivors) next(ctx context.Context, c *ratls.Conn, req *survivor.Request) error {
	if req.Version != survivor.VersionLog && req.Version != survivor.VersionArchives {
		return &frame.Refusal{Text: fmt.Sprintf("version %d of recover/1 is not known here", req.Version)}
	}
	patient, cancel := context.WithTimeout(ctx, askLimit) // one that has just been answered is about to go
	defer cancel()
	if err := s.turn.take(patient); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return &frame.Refusal{Retry: true, Text: "another recovery asks this server; try again in a moment"}
	}
	defer s.turn.end()
	if len(req.Statement) > 0 {
		return s.surrender(ctx, c, req)
	}
	if err := s.survives(ctx); err != nil {
		return err
	}
	if req.Version == survivor.VersionArchives {
		return survivor.OpenArchives(c, s.openerOf)
	}
	// Asked before the records are: what has stopped has no more of them. The fence
	// alone is the intention, and the store may be taking entries still.
	store := s.replica.store.Load()
	stopped := s.fence.up() && isClosed(store.Done())
	return survivor.Show(c, stopped, store.Export())
}

// openerOf opens the archive of a server of this epoch only. Such a log tells a recovering boot the same kind of things as a look does.
func (s *survivors) openerOf(server raftstore.ServerID) (*raftstore.Opener, error) {
	key, err := s.replica.secrets.ArchiveKey(server)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	m := s.replica.member.Load()
	return raftstore.NewOpener(key, raftstore.Chain{ClusterID: m.clusterID, Epoch: m.Epoch, Server: server})
}

// survives refuses where there is nothing to recover, or not from this server.
func (s *survivors) survives(ctx context.Context) error {
	if !isClosed(s.life.ready) {
		return &frame.Refusal{Retry: true, Text: "this boot is no member yet"}
	}
	if s.replica.store.Load().Halted() || s.replica.machine.Halted() != nil {
		return &frame.Refusal{Text: "this server has halted at an entry that its build does not understand: it cannot say what its log comes to. Recover from another, or from archives"}
	}
	if why := s.departure.reason(); why != nil && !errors.Is(why, ErrSuperseded) {
		return &frame.Refusal{Text: "this server has no place any more: " + why.Error()}
	}
	if s.fence.up() || s.replica.view().Ended {
		return nil
	}
	if s.reachesQuorum(ctx) {
		return &frame.Refusal{Text: "the cluster is alive: this server reaches a majority of its voters, so there is nothing to recover. Start a node that joins it; to move it into a new epoch, end this one first (claviger cluster stop)"}
	}
	return nil
}

// reachesQuorum proves that a majority answers, for as long as an election may take.
func (s *survivors) reachesQuorum(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, s.tune.aliveLook)
	defer cancel()
	store := s.replica.store.Load()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		if store.Read(ctx) == nil {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-store.Done(): // it has failed
			return false
		case <-tick.C:
		}
	}
}

// head is what this server's whole log comes to, committed or not: an entry may
// have been acknowledged by who is dead, with this server's help, and not be
// known as committed here. Its last configuration must name this server.
func (s *survivors) head() (api.RecoverySource, error) {
	m := s.replica.member.Load()
	records := s.replica.store.Load().Export()
	h, err := history.Collect(func(yield func(raftstore.Record, error) bool) {
		for _, r := range records {
			if !yield(r, nil) {
				return
			}
		}
	}, raftstore.Chain{ClusterID: m.clusterID, Epoch: m.Epoch, Server: s.replica.id})
	if err != nil {
		return api.RecoverySource{}, err
	}
	o, err := replay.Of(h, m.clusterID)
	if err != nil {
		return api.RecoverySource{}, err
	}
	if !o.Has(s.replica.id) {
		return api.RecoverySource{}, &frame.Refusal{Text: "this server is not in the configuration that its log ends with: the cluster went on without it"}
	}
	return o.Source, nil
}

// surrender stops this server by the operators' word, and gives what it holds to
// the enclave that they have named, if this server is the source or the enclave asks for the roots.
// The statement decides; the channel only says who brings it:
//
//  1. threshold and more than half of the operators, this cluster, an epoch above,
//     this server among those that are stopped, the peer's very key as the enclave;
//  2. no other statement has stopped it, unless for a lower epoch;
//  3. it reaches no majority, and it may be a source;
//  4. the source that was signed is its present head: if not, nothing is stopped;
//  5. the evidence is judged once more, by the state's policy and by the newest known;
//  6. the fence goes up and the store stops, for good;
//  7. its head is looked at again: what it has acknowledged in between is not in
//     the statement, and then nothing is handed over, and it stays stopped;
//  8. the secrets go.
func (s *survivors) surrender(ctx context.Context, c *ratls.Conn, req *survivor.Request) error {
	st, err := s.check(c.Peer().Key, req)
	if err != nil {
		return err
	}
	if err := s.fence.allow(req.Statement, st.Epoch); err != nil {
		return err
	}
	if err := s.survives(ctx); err != nil {
		return err
	}
	source := st.Source.ServerID == api.ID(s.replica.id)
	if source {
		if err := s.isSource(st); err != nil {
			return err
		}
	}
	if err := s.judge.recovering(ctx, c); err != nil { // before it costs us our place
		return err
	}
	if err := s.stop(ctx, req.Statement, st); err != nil {
		return err
	}
	head, err := s.head()
	if err != nil {
		return err
	}
	answer := survivor.Stopped{Head: head}
	if source && head != st.Source {
		return &frame.Refusal{Text: "this server has acknowledged something since the operators looked at it. It is stopped now and stays so: " +
			"look at the recovering enclave's new report, and sign a statement for a higher epoch"}
	}
	if source || req.Version == survivor.VersionArchives {
		if answer.Secrets, err = s.replica.secrets.Reveal(); err != nil {
			return err
		}
		defer clear(answer.Secrets)
		s.log.Warn("the roots and the history of this server go to a recovering enclave that the operators have named", "enclave", st.Enclave, "epoch", st.Epoch)
	}
	return answer.Answer(c)
}

// check judges the statement by itself and by whom it names.
func (s *survivors) check(peer [32]byte, req *survivor.Request) (*api.RecoveryStatement, error) {
	m := s.replica.member.Load()
	refuse := func(format string, args ...any) error { return &frame.Refusal{Text: fmt.Sprintf(format, args...)} }
	st, err := api.ParseRecovery(req.Statement)
	if err != nil {
		return nil, refuse("%v", err)
	}
	operators := s.replica.view().Operators
	if err := st.Check(m.clusterID, &operators, req.Approvals); err != nil {
		return nil, refuse("%v", err)
	}
	at := slices.IndexFunc(st.Old, func(o api.OldServer) bool { return o.ServerID == api.ID(s.replica.id) })
	switch {
	case st.Enclave != peer:
		return nil, refuse("the operators have signed for enclave %.16s, and this is %.16s", st.Enclave, api.ID(peer))
	case st.Epoch <= m.Epoch:
		return nil, refuse("the statement opens epoch %d, and this server is of epoch %d already", st.Epoch, m.Epoch)
	case at < 0 || st.Old[at].Fate != api.FateStopped:
		return nil, refuse("the operators do not say that this server, %s, is to be stopped; name it with --stopped", api.ID(s.replica.id))
	}
	return st, nil
}

// isSource wants the source that was signed to be what this server holds now.
func (s *survivors) isSource(st *api.RecoveryStatement) error {
	head, err := s.head()
	if err != nil {
		return err
	}
	if head != st.Source {
		return &frame.Refusal{Text: fmt.Sprintf("the statement is about another state of this server: entry %d of term %d with %d releases, and it has entry %d of term %d with %d releases. "+
			"Nothing was stopped; look at a new report, and sign again", st.Source.Applied, st.Source.Term, st.Source.LogSize, head.Applied, head.Term, head.LogSize)}
	}
	if held := s.replica.secrets.Generation(); st.Generation <= held {
		return &frame.Refusal{Text: fmt.Sprintf("the statement opens root generation %d, and this server has generation %d already", st.Generation, held)}
	}
	return nil
}

// stop puts the fence up and stops the store: no vote, no acknowledgement and no
// answer leaves this boot from here on, and its log does not change. If the disk
// hangs, so does this; the fence stands, and the caller may ask again.
func (s *survivors) stop(ctx context.Context, statement []byte, st *api.RecoveryStatement) error {
	if s.fence.raise(statement, st.Epoch) {
		s.log.Error("STOPPED FOR A RECOVERY: the operators open a new epoch without this server; it serves nothing any more and keeps its roots in memory",
			"epoch", st.Epoch, "enclave", st.Enclave)
	}
	done := make(chan error, 1)
	s.life.work.Go(func() { done <- s.replica.store.Load().Shutdown() })
	select {
	case err := <-done:
		if err != nil { // what counts is in memory
			s.log.Warn("the archive of the stopped store could not be closed", "reason", err)
		}
		return nil
	case <-ctx.Done():
		return &frame.Refusal{Retry: true, Text: "this server is fenced, and its store does not stop: its disk hangs. Mend that, and try again"}
	}
}
