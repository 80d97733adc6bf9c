package node

import (
	"context"
	"crypto/ed25519"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/kds/state"
)

// newSurvivorSite returns a recoverySite whose survivors give up quickly when they probe for a quorum.
func newSurvivorSite(t *testing.T) *recoverySite {
	l := newRecoverySite(t)
	l.tune = func(n *Node) {
		l.net.attachNode(n)
		n.tune.majorityProbeTimeout = slow * time.Second
	}
	return l
}

// crashAllExcept crashes all nodes except the given ones, and returns the crashed nodes. It empties l.nodes, so later nodes do not try to join
// the survivors.
func (l *recoverySite) crashAllExcept(alive ...*runningNode) (dead []*runningNode) {
	l.t.Helper()
	for _, n := range l.nodes {
		if !slices.Contains(alive, n) {
			n.Close()
			dead = append(dead, n)
		}
	}
	l.nodes = nil
	return dead
}

// isolateFollower cuts a follower off, so that its log misses all later entries. It also removes the follower from l.nodes, so crashAllExcept
// leaves it running.
func (l *recoverySite) isolateFollower() *runningNode {
	l.awaitReplication()
	alive := l.pickFollower()
	l.net.isolateNodes(alive)
	l.nodes = slices.DeleteFunc(slices.Clone(l.nodes), func(n *runningNode) bool { return n == alive })
	return alive
}

// fromSurvivors returns a recovery without shares. Its statement declares live servers stopped and dead ones destroyed, unless
// change edits it.
func (l *recoverySite) fromSurvivors(dead, alive []*runningNode, change func(*RecoveryReport, *api.RecoveryStatement)) *Recovery {
	r := &Recovery{Manifest: l.pins.Manifest, IdentityKey: l.pins.IdentityKey}
	for _, n := range dead {
		r.Archives = append(r.Archives, archiveDir(n))
	}
	for _, n := range alive {
		r.Survivors = append(r.Survivors, n.PeerAddr())
	}
	r.Approve = l.approveNewest(func(report *RecoveryReport, s *api.RecoveryStatement) {
		stopAlive(report, s)
		if change != nil {
			change(report, s)
		}
	})
	return r
}

// stopAlive edits a statement to declare every live server stopped. It does not stop any server itself.
func stopAlive(report *RecoveryReport, s *api.RecoveryStatement) {
	for _, o := range report.Servers {
		if o.Alive {
			setFate(s, o.ServerID, api.FateStopped)
		}
	}
}

func setFate(s *api.RecoveryStatement, id api.ID, fate string) {
	for i := range s.Old {
		if s.Old[i].ServerID == id {
			s.Old[i].Fate = fate
		}
	}
}

// expectFenced checks that a stopped survivor is not ready, has stopped its store and serves nothing, while its process still runs.
func (l *recoverySite) expectFenced(n *runningNode) {
	l.t.Helper()
	if err := n.checkReadiness(l.t.Context()); !errors.Is(err, ErrFenced) {
		l.t.Errorf("readiness of a stopped survivor: %v, want ErrFenced", err)
	}
	s := n.replica.store.Load()
	select {
	case <-s.Done():
	default:
		l.t.Error("the store of a stopped survivor still runs")
	}
	if s.Read(l.t.Context()) == nil || s.SafeRead(l.t.Context()) == nil {
		l.t.Error("a stopped survivor still answers reads")
	}
	select {
	case err := <-n.done:
		l.t.Errorf("the process of a stopped survivor has ended: %v", err)
	default:
	}
	ctx, cancel := context.WithTimeout(l.t.Context(), slow*5*time.Second)
	defer cancel()
	_, _, err := l.newAppClient(n.APIAddr()).Key(ctx, api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true})
	if !errors.Is(err, &api.Problem{Code: api.CodeEnded}) || (!n.replica.machine.View().Ended && !strings.Contains(err.Error(), "stopped this node for a recovery")) {
		l.t.Errorf("a client of a stopped survivor: %v, want CodeEnded with the reason", err)
	}
}

// manualRecovery is a recovering boot whose requests to survivors the test makes by hand.
type manualRecovery struct {
	l   *recoverySite
	n   *Node
	old *recovery.Survivors
}

func (l *recoverySite) newManualRecovery(slot string) *manualRecovery {
	l.t.Helper()
	return l.manualRecoveryWith(l.recoverConfig(slot, &Recovery{Manifest: l.pins.Manifest, IdentityKey: l.pins.IdentityKey,
		Survivors: []string{"127.0.0.1:1"}, Approve: l.approveNewest(nil)}))
}

func (l *recoverySite) manualRecoveryWith(cfg Config) *manualRecovery {
	l.t.Helper()
	n, err := New(cfg)
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { n.Close() })
	c, err := n.recoveryConfig()
	if err != nil {
		l.t.Fatal(err)
	}
	return &manualRecovery{l, n, recovery.NewSurvivors(&c)}
}

// inspectSurvivor asks a survivor for its log.
func (e *manualRecovery) inspectSurvivor(alive *runningNode) (*recovery.Survivor, error) {
	return e.old.Visit(e.l.t.Context(), alive.PeerAddr())
}

// statementForSurvivor returns a recovery statement that continues the survivor's log, and declares it stopped.
func (e *manualRecovery) statementForSurvivor(alive *runningNode, change func(*api.RecoveryStatement)) *api.RecoveryStatement {
	e.l.t.Helper()
	head, err := alive.survivorServer.replayOwnLog()
	if err != nil {
		e.l.t.Fatal(err)
	}
	s := &api.RecoveryStatement{Label: api.RecoveryLabel, ClusterID: e.l.pins.ClusterID, Epoch: head.Epoch + 1, Generation: 2, Source: head, Enclave: api.ID(e.n.boot.id)}
	for _, m := range alive.replica.machine.View().Members {
		s.Old = append(s.Old, api.OldServer{Slot: m.Slot, ServerID: api.ID(m.ServerID), Fate: api.FateDestroyed})
	}
	slices.SortFunc(s.Old, func(a, b api.OldServer) int { return slices.Compare(a.ServerID[:], b.ServerID[:]) })
	setFate(s, api.ID(alive.ServerID()), api.FateStopped)
	s.Accept = api.AcceptSentence(false, !alive.replica.view().Ended)
	if change != nil {
		change(s)
	}
	return s
}

// requestStop presents a statement, with these signatures, to a survivor.
func (e *manualRecovery) requestStop(alive *runningNode, s *api.RecoveryStatement, keys ...ed25519.PrivateKey) error {
	e.l.t.Helper()
	raw, err := api.MarshalCanonical(s)
	if err != nil {
		e.l.t.Fatal(err)
	}
	shown := s.Source
	shown.ServerID = api.ID(alive.ServerID())
	v := &recovery.Survivor{Addr: alive.PeerAddr(), History: &recovery.History{Server: shown.ServerID, Outcome: &replay.Outcome{Machine: state.NewHeads(), Source: shown}}}
	secrets, err := e.old.Stop(e.l.t.Context(), v, &recovery.Approvals{Statement: raw, Approvals: api.Approve(raw, keys...)})
	if err != nil && secrets != nil {
		e.l.t.Errorf("the survivor refused with %v, but sent its secrets", err)
	}
	sourceAccepted := err == nil && s.Source.ServerID == shown.ServerID
	if sourceAccepted && secrets == nil {
		e.l.t.Error("the source accepted the statement, but sent no secrets")
	}
	if sourceAccepted && !v.Stopped {
		e.l.t.Error("the source accepted the statement, but did not stop")
	}
	return err
}

func (e *manualRecovery) wantRefusal(what string, err error, say string) {
	e.l.t.Helper()
	if _, ok := errors.AsType[*frame.Refusal](err); !ok || !strings.Contains(err.Error(), say) {
		e.l.t.Errorf("%s: %v, want a refusal with %q in it", what, err, say)
	}
}

// healPartition ends the partition.
func (f *raftNetwork) healPartition() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.cut)
}

// proxy forwards connections to a survivor. It closes one when cut, given its number and the bytes that the survivor has sent,
// returns true.
type proxy struct {
	addr  string
	cut   func(conn, sentBytes int) bool
	conns chan struct{}
}

func newProxy(t *testing.T, to string, cut func(conn, sentBytes int) bool) *proxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	d := &proxy{addr: l.Addr().String(), cut: cut, conns: make(chan struct{}, 64)}
	go func() {
		for i := 0; ; i++ {
			in, err := l.Accept()
			if err != nil {
				return
			}
			d.conns <- struct{}{}
			go d.forwardConn(i, in, to)
		}
	}()
	return d
}

func (d *proxy) connectionCount() int { return len(d.conns) }

func (d *proxy) forwardConn(i int, in net.Conn, to string) {
	defer in.Close()
	out, err := net.Dial("tcp", to)
	if err != nil || d.cut(i, 0) {
		return
	}
	defer out.Close()
	go func() {
		buf := make([]byte, 4096)
		for {
			n, err := in.Read(buf)
			if err != nil {
				return
			}
			if _, err := out.Write(buf[:n]); err != nil {
				return
			}
		}
	}()
	buf := make([]byte, 4096)
	for sentBytes := 0; ; {
		n, err := out.Read(buf)
		if sentBytes += n; err != nil || d.cut(i, sentBytes) {
			return
		}
		if _, err := in.Write(buf[:n]); err != nil {
			return
		}
	}
}
