package recovery

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/survivor"
)

// alive is an old server that lives, in slot b. It says what a test has it say.
type alive struct {
	w       *world
	id      api.ID
	addr    string
	log     *History // what it holds
	stopped bool
	secrets *kds.Secrets // that it hands over
	asked   int
}

func (w *world) alive(epoch, term uint64, releases int) *alive {
	w.t.Helper()
	key, err := ratls.NewKey()
	if err != nil {
		w.t.Fatal(err)
	}
	spki, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		w.t.Fatal(err)
	}
	s := &alive{w: w, id: sha256.Sum256(spki), secrets: w.secrets}
	w.servers[1] = s.id
	s.log = w.left(s.id, epoch, term, releases)
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	s.addr = inner.Addr().String()
	l := ratls.NewListener(inner, &ratls.Config{Protocols: []string{"recover/1"}, ClusterID: w.id, Epoch: epoch, Key: key,
		Attest: func(_ context.Context, reportData [64]byte) (ratls.Evidence, error) {
			ev, _, err := w.evidence("alive", image, reportData)
			return ev, err
		}})
	w.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			s.answer(c)
			c.Close()
		}
	}()
	return s
}

func (s *alive) answer(c net.Conn) {
	req, err := survivor.ReadRequest(c)
	if err != nil {
		return
	}
	s.asked++
	if len(req.Statement) == 0 {
		_ = survivor.Show(c, s.stopped, s.w.records(s.log.LastEntry.Term, s.w.entries(s.log.Epoch, int(s.log.Outcome.Source.LogSize)-1)))
		return
	}
	s.stopped = true
	answer := survivor.Stopped{Head: s.log.Outcome.Source}
	if s.secrets != nil {
		if answer.Secrets, err = s.secrets.Reveal(); err != nil {
			return
		}
	}
	_ = answer.Answer(c)
}

// reach has the recovering boot dial over the network.
func (n *boot) reach(addr string, key *[32]byte) (*ratls.Conn, error) {
	raw, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	return ratls.Client(context.Background(), raw, &ratls.Config{Protocols: []string{"recover/1"}, ClusterID: n.w.id, Epoch: 1, PeerKey: key,
		Verify: func(_ context.Context, _ ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
			return n.w.verify(ev.Quote)
		}})
}

func (w *world) survivors(addrs ...string) *recovery {
	r := w.recover()
	r.Survivors = addrs
	r.Node.(*boot).dial = r.Node.(*boot).reach
	r.survivors, r.roots = NewSurvivors(&r.Config), nil
	return r
}

func TestVisit(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.alive(1, 3, 2)
	r := w.survivors(s.addr, s.addr)
	r.survivors.VisitAll(t.Context())
	first, second := r.survivors.List[0], r.survivors.List[1]
	if !first.hasUsableHistory() {
		t.Fatalf("the survivor's history = %+v, want it usable", first.History)
	}
	if first.Stopped {
		t.Error("the survivor counts as stopped after a visit")
	}
	if first.History.Kind != KindAlive {
		t.Errorf("kind of the history = %v, want KindAlive", first.History.Kind)
	}
	if first.History.Server != s.id {
		t.Errorf("server of the history = %s, want %s", first.History.Server, s.id)
	}
	if first.History.Outcome.Source != s.log.Outcome.Source {
		t.Errorf("head of the history = %+v, want %+v", first.History.Outcome.Source, s.log.Outcome.Source)
	}
	if first.verified == nil {
		t.Error("the survivor's verified evidence was not kept")
	}
	if second.hasUsableHistory() || !strings.Contains(second.History.Problem, "the same server") || r.survivors.byServerID(s.id) != first || r.survivors.byServerID(a) != nil {
		t.Errorf("the same server again: %+v", second.History)
	}
	s.stopped = true
	r.survivors.VisitAll(t.Context())
	if !first.Stopped || first.History.Kind != KindStopped {
		t.Errorf("after its stop: %+v", first.History)
	}
	before := s.asked
	second.History = nil
	r.survivors.List = r.survivors.List[:1]
	r.survivors.VisitAll(t.Context())
	if s.asked != before {
		t.Error("one that has stopped is asked again")
	}

	w.servers[1] = b // the cluster went on without it
	out := w.survivors(s.addr)
	out.survivors.VisitAll(t.Context())
	if v := out.survivors.List[0]; v.hasUsableHistory() || !strings.Contains(v.History.Problem, "continued without it") || v.History.Server != s.id {
		t.Errorf("a server that was taken out: %+v", v.History)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	fresh := w.survivors(s.addr)
	fresh.survivors.VisitAll(ctx)
	if fresh.survivors.List[0].History != nil {
		t.Error("visited although nobody waits")
	}
}

func TestStop(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.alive(1, 1, 2)
	r := w.survivors(s.addr)
	brought := &Approvals{Statement: []byte("statement")}
	stop := func() (*Survivor, *kds.Secrets, error) {
		s.stopped = false
		r.survivors.List[0].History = nil
		r.survivors.VisitAll(t.Context())
		secrets, err := r.survivors.Stop(t.Context(), r.survivors.List[0], brought)
		return r.survivors.List[0], secrets, err
	}
	if v, secrets, err := stop(); err != nil || secrets == nil || !v.Stopped || v.History.Kind != KindStopped {
		t.Errorf("the source: %+v, secrets %t, %v", v, secrets != nil, err)
	}
	s.secrets = newWorld(t).secrets
	r.Node = final{r.Node}
	if _, secrets, err := stop(); secrets != nil || err == nil {
		t.Errorf("secrets of another cluster: taken %t, %v", secrets != nil, err)
	}
	s.secrets = nil
	if v, secrets, err := stop(); err != nil || secrets != nil || !v.Stopped {
		t.Errorf("one that is not the source: %v", err)
	}
	r.survivors.List[0].History = nil
	r.survivors.List[0].Stopped, s.stopped = false, false
	r.survivors.VisitAll(t.Context())
	r.survivors.List[0].History.Outcome.Source.Applied-- // what people have seen
	if _, err := r.survivors.Stop(t.Context(), r.survivors.List[0], brought); !errors.Is(err, ErrMoved) || r.survivors.List[0].hasUsableHistory() || !r.survivors.List[0].Stopped {
		t.Errorf("one that went on: %v", err)
	}
}

// final gives up at once.
type final struct{ Node }

func (final) IsPermanent(error) bool { return true }

// A connection that is lost is made again, a few times; what another attempt cannot cure is told.
func TestStopIsAskedForAgain(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		err   error
		tries int
	}{"a lost connection": {errors.New("lost"), maxStopAttempts}, "a refusal for good": {errFinal, 1}} {
		synctest.Test(t, func(t *testing.T) {
			tries := 0
			cfg := Config{Log: discard, Node: &boot{dial: func(string, *[32]byte) (*ratls.Conn, error) { tries++; return nil, x.err }}}
			_, err := NewSurvivors(&cfg).Stop(t.Context(), &Survivor{History: &History{Server: b}}, &Approvals{})
			if !errors.Is(err, x.err) || tries != x.tries {
				t.Errorf("%s: %v after %d tries", name, err, tries)
			}
		})
	}
}

// The whole way with one old server that lives: no share is needed, and it hands over the roots.
func TestAcceptWithASurvivor(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.alive(1, 1, 2)
	r := w.survivors(s.addr)
	r.openedWithRoots = false
	find := func() (*Findings, *api.RecoveryStatement) {
		t.Helper()
		f, err := r.collectFindings(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return f, w.statement(f)
	}
	f, st := find()
	if f.Roots || f.Newest != s.id || len(f.Servers) != 3 {
		t.Errorf("%+v", f)
	}
	if _, err := r.acceptApprovals(t.Context(), w.sign(st, w.operators[:2]...)); err == nil || s.stopped {
		t.Errorf("a living source is said to be destroyed: %v", err)
	}
	for i := range st.Old {
		if st.Old[i].ServerID == s.id {
			st.Old[i].Fate = api.FateStopped
		}
	}
	d, err := r.acceptApprovals(t.Context(), w.sign(st, w.operators[:2]...))
	if err != nil || d.secrets == nil || !s.stopped {
		t.Fatalf("%v", err)
	}
	if e, err := r.buildEpoch(d); err != nil || e.Secrets.Generation() != 2 {
		t.Errorf("%+v, %v", e, err)
	}
}

// Who is called destroyed and answers is neither stopped nor passed over.
func TestDestroyedAndAnswers(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.alive(1, 1, 2)
	r := w.survivors(s.addr)
	r.survivors.VisitAll(t.Context())
	st := &api.RecoveryStatement{Old: []api.OldServer{{ServerID: s.id, Fate: api.FateDestroyed}}}
	if err := r.survivors.checkDestroyed(t.Context(), st); !errors.Is(err, ErrRefused) {
		t.Errorf("it answers: %v", err)
	}
	st.Old[0].Fate = api.FateLost
	if err := r.survivors.checkDestroyed(t.Context(), st); err != nil {
		t.Errorf("it is lost: %v", err)
	}
	st.Old[0].Fate = api.FateDestroyed
	r.survivors.List[0].Addr = "127.0.0.1:1"
	if err := r.survivors.checkDestroyed(t.Context(), st); err != nil {
		t.Errorf("it does not answer: %v", err)
	}
}

// Who is not the source stops first, and the source is asked for as long as its roots are missing.
func TestStopAll(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.alive(1, 1, 2)
	r := w.survivors(s.addr)
	r.Node = final{r.Node}
	r.survivors.VisitAll(t.Context())
	source := r.survivors.List[0]
	other := &Survivor{Addr: "127.0.0.1:1", History: w.left(c, 1, 1, 2)}
	r.survivors.List = append(r.survivors.List, other, &Survivor{Addr: "127.0.0.1:1"})
	st := &api.RecoveryStatement{Source: source.History.Outcome.Source, Old: []api.OldServer{{ServerID: s.id, Fate: api.FateStopped}, {ServerID: c, Fate: api.FateStopped}}}
	stop := func(what string, asked int, fails bool) {
		t.Helper()
		before := s.asked
		if err := r.stopSurvivors(t.Context(), &Approvals{Statement: []byte{1}}, st); errors.Is(err, errSurvivor) != fails || s.asked != before+asked {
			t.Errorf("%s: %v, and the source was asked %d times", what, err, s.asked-before)
		}
	}
	stop("the other one does not answer", 0, true)
	other.Stopped = true
	stop("the other one has stopped", 1, false)
	if len(r.roots) != 1 {
		t.Fatalf("%d sets of roots", len(r.roots))
	}
	stop("nobody is left", 0, false)
	r.roots = nil
	stop("the roots are missing", 1, false)
	r.roots, source.Stopped, st.Old[0].Fate = nil, false, api.FateLost
	stop("the source is not to be stopped", 0, false)
}
