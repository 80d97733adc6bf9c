package state

import (
	"errors"
	"math"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// holding checks that a rollback register is confirmed, and has the given version and digest.
func holding(t *testing.T, m *Machine, binding [32]byte, name string, governed bool, version uint64, digest byte) {
	t.Helper()
	want := Register{Version: version, Digest: [32]byte{digest}, Epoch: m.View().Epoch, Confirmed: true}
	if got := m.Register(binding, api.RegisterName(name), governed); got != want {
		t.Errorf("register %s: %+v, want %+v", name, got, want)
	}
}

// The operators can set a rollback register to the state of a backup. Their statement applies once, to one register at one
// version.
func TestOperatorsAcceptAState(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t), put(1), admit())
	one, two := binding(t, "C:aa"), binding(t, "C:bb")
	for v := range uint64(5) {
		makes(t, m, basis(m), step(StepSwap, one, "db", v+1, byte(v+1)), step(StepSwap, one, "log", v+1, byte(v+1)), step(StepSwap, two, "db", v+1, byte(v+1)))
	}
	word := func(change func(*api.RegistersConfirmation)) *api.RegistersConfirmation {
		w := &api.RegistersConfirmation{Constraint: "C:aa", Name: "db", Accept: api.ID{2}, Version: 5}
		change(w)
		return w
	}
	same := func(*api.RegistersConfirmation) {}
	for name, change := range map[string]func(*api.RegistersConfirmation){
		"a version that was given up before": func(w *api.RegistersConfirmation) { w.Version = 4 },
		"a version that is still to come":    func(w *api.RegistersConfirmation) { w.Version = 6 },
		"a register that was never used":     func(w *api.RegistersConfirmation) { w.Name = "new" },
	} {
		rejected(t, name, m, signed(statement(t, m, word(change))), ErrRegister)
	}
	v := m.View()
	elsewhere := func(cluster api.ID, epoch uint64) *Operate {
		raw, err := api.NewAdmin(cluster, epoch, v.Sequence+1, word(same))
		if err != nil {
			t.Fatal(err)
		}
		return signed(raw)
	}
	rejected(t, "another cluster", m, elsewhere(api.ID{9}, v.Epoch), ErrStatement)
	rejected(t, "another epoch", m, elsewhere(v.ClusterID, v.Epoch+1), ErrEpoch)
	other := signed(statement(t, m, word(same)))
	other.Approvals = signed(statement(t, m, word(func(w *api.RegistersConfirmation) { w.Accept = api.ID{3} }))).Approvals
	rejected(t, "the signature of another state", m, other, ErrStatement)

	accepted := signed(statement(t, m, word(same)))
	accept(t, m, accepted)
	holding(t, m, one, "db", false, 6, 2)
	holding(t, m, one, "log", false, 5, 5)
	holding(t, m, two, "db", false, 5, 5)
	m = restored(t, m)
	if r := makes(t, m, basis(m), step(StepSwap, one, "db", 6, 6), step(StepSwap, one, "db", 7, 7)); !errors.Is(r[0].Err, ErrRegister) || r[1].Err != nil {
		t.Errorf("swap from version 5: %v, want ErrRegister; swap from the backup: %v, want no error", r[0].Err, r[1].Err)
	}
	rejected(t, "the same statement again", m, accepted, ErrSequence)
	rejected(t, "the same words again", m, signed(statement(t, m, word(same))), ErrRegister)
	holding(t, m, one, "db", false, 7, 7)

	operate(t, m, word(func(w *api.RegistersConfirmation) { w.Name, w.Version = "lost", 0 })) // a cluster that does not know the register
	holding(t, m, one, "lost", false, 1, 2)
	makes(t, m, basis(m), step(StepRemove, one, "lost", 1, 2))
	rejected(t, "a store that was deleted", m, signed(statement(t, m, word(func(w *api.RegistersConfirmation) { w.Name, w.Version = "lost", 0 }))), ErrGone)
	for name, change := range map[string]func(*api.RegistersConfirmation){
		"all registers of a constraint": func(w *api.RegistersConfirmation) { w.Name = "" },
		"no state":                      func(w *api.RegistersConfirmation) { w.Accept = api.ID{} },
		"the end of all versions":       func(w *api.RegistersConfirmation) { w.Version = math.MaxUint64 },
	} {
		if err := word(change).Check(); !errors.Is(err, api.ErrAdmin) {
			t.Errorf("%s: %v, want api.ErrAdmin", name, err)
		}
	}
}

// After a recovery with data loss, a receipt from before an accepted backup cannot confirm the rollback register.
func TestAcceptedStateAfterALoss(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t), put(1), admit())
	id := binding(t, "C:aa")
	for v := range uint64(5) {
		makes(t, m, basis(m), step(StepSwap, id, "db", v+1, byte(v+1)))
	}
	word := &api.RegistersConfirmation{Constraint: "C:aa", Name: "db", Accept: api.ID{2}, Version: 5}
	old := signed(statement(t, m, word))
	accept(t, m, old)
	m = after(t, m, api.AcceptEntriesSentence)
	if r := makes(t, m, basis(m), step(StepProve, id, "db", 5, 5)); !errors.Is(r[0].Err, ErrUnconfirmed) {
		t.Errorf("proof with a receipt of the abandoned state: %v, want ErrUnconfirmed", r[0].Err)
	}
	rejected(t, "a statement of before the loss", m, old, ErrEpoch)
	word.Accept, word.Version = api.ID{3}, 6
	operate(t, m, word)
	holding(t, m, id, "db", false, 7, 3)
}

// Approvers can set a rollback register of their policy to the state of a backup. The statement does not advance the policy, but
// still takes effect only once.
func TestApproversAcceptAState(t *testing.T) {
	t.Parallel()
	m := governed(t)
	p := theirs(t, m)
	id, err := derive.Registers(derive.Simulated, derive.Policy(p.ID))
	if err != nil {
		t.Fatal(err)
	}
	ours := basis(m)
	ours.Policy, ours.Last = p.ID, p.Last
	for v := range uint64(5) {
		makes(t, m, ours, step(StepSwap, id, "db", v+1, byte(v+1)), step(StepSwap, id, "log", v+1, byte(v+1)))
	}
	word := following(t, m, govern.ConfirmRegisters, func(s *govern.Statement) { s.Register, s.Accept, s.Version = "db", api.ID{2}, 5 })
	for name, change := range map[string]func(*govern.Statement){
		"another version": func(s *govern.Statement) { s.Register, s.Accept, s.Version = "db", api.ID{2}, 4 },
		"another epoch":   func(s *govern.Statement) { s.Register, s.Accept, s.Version, s.Epoch = "db", api.ID{2}, 5, 9 },
		"another cluster": func(s *govern.Statement) { s.Register, s.Accept, s.Version, s.Cluster = "db", api.ID{2}, 5, api.ID{9} },
		"another policy":  func(s *govern.Statement) { s.Register, s.Accept, s.Version, s.Policy = "db", api.ID{2}, 5, api.ID{9} },
	} {
		want := map[string]error{"another version": ErrRegister, "another epoch": ErrEpoch, "another cluster": ErrStatement, "another policy": ErrPolicy}[name]
		rejected(t, name, m, by(t, following(t, m, govern.ConfirmRegisters, change), alice, bob), want)
	}
	rejected(t, "a stranger", m, by(t, word, mallory), ErrApprover)
	if got := accept(t, m, by(t, word, alice)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("one of two approvers: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	holding(t, m, id, "db", true, 5, 5)
	for range 2 { // the second round is a retry after a lost response
		if got := accept(t, m, by(t, word, bob)); got != (Governed{Policy: p.ID, Done: true}) {
			t.Errorf("both approvers: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
		}
		holding(t, m, id, "db", true, 6, 2)
	}
	makes(t, m, ours, step(StepSwap, id, "db", 7, 7))
	rejected(t, "the same statement again", m, by(t, word, alice, bob), ErrRegister)
	holding(t, m, id, "db", true, 7, 7)
	holding(t, m, id, "log", true, 5, 5)
	if now := theirs(t, m); now.Last != p.Last || now.Accepted != p.Accepted || len(now.Open) != 0 {
		t.Errorf("policy after the confirmation = %+v, want it unchanged", now)
	}
}
