package state

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// secretEntry is the first version of a secret, signed by the approvers.
func secretEntry(t testing.TB, m *Machine, name string, size int) *PutSecret {
	t.Helper()
	p, ciphertext := ordersPolicy(t, m), make([]byte, size+api.SecretOverhead)
	s := govern.SecretStatement{Claviger: govern.SecretLabel, Cluster: m.View().ClusterID, Epoch: m.View().Epoch, Policy: p.ID, PolicyName: p.Name, Secret: name, Version: 1,
		Expires: time.Unix(approvedBy(t, nil).Time, 0).UTC().Format(time.DateOnly), Format: api.SecretBytes, Salt: api.ID{1}, Ciphertext: sha256.Sum256(ciphertext)}
	text, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return &PutSecret{Signed: *approvedBy(t, text, governtest.New(1), governtest.New(2)), Ciphertext: ciphertext}
}

// Secrets, team rights and the CA's settings survive a snapshot. A recovery keeps secrets too, but leaves them unconfirmed if it has lost
// entries. Restore rejects inconsistent values.
func TestSecretsInSnapshotsAndRecoveries(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	id := ordersPolicy(t, m).ID
	mustApply(t, m, secretEntry(t, m, string(bytes.Repeat([]byte("n"), api.MaxSecretName)), api.MaxSecret))
	want := mustApply(t, m, secretEntry(t, m, "db", 8)).(StoredSecret).Secret
	mustApply(t, m, &TellClock{Slot: "a", Time: 1e9, Asks: true})
	mustOperate(t, m, &api.TeamRights{Name: "acme", SecretQuota: 5, Domains: []string{"acme.example"}})
	mustOperate(t, m, &api.ClockLead{Hours: 100})
	again := restoreCopy(t, m)
	use, _ := again.TeamUse("acme")
	if !bytes.Equal(snapshotBytes(t, again), snapshotBytes(t, m)) || use.Used != m.data.secrets.usedBytes || use.Rights.SecretQuota != 5 || again.Authority("a") != m.Authority("a") {
		t.Errorf("the restored state differs from the original; its team usage is %+v", use)
	}
	for accepted, confirmed := range map[string]bool{"": true, api.AcceptSentence(false, true): false} {
		next := restoreCopy(t, recoverMachine(t, again, accepted))
		got, ok := next.Secret(id, "db")
		a := next.Authority("a")
		if ok != confirmed {
			t.Errorf("secret confirmed = %t after a recovery with %q, want %t", ok, accepted, confirmed)
		}
		if got.Generation != 1 {
			t.Errorf("generation of the recovered secret = %d, want 1", got.Generation)
		}
		if !bytes.Equal(got.Ciphertext, want.Ciphertext) {
			t.Errorf("recovered ciphertext = %x, want %x", got.Ciphertext, want.Ciphertext)
		}
		if !a.Agreed.IsZero() {
			t.Errorf("agreed time after a recovery = %v, want none", a.Agreed)
		}
		if a.Oldest != 1 {
			t.Errorf("oldest CA after a recovery = %d, want 1", a.Oldest)
		}
		if a.Lead != 100*time.Hour {
			t.Errorf("clock lead after a recovery = %v, want 100 hours", a.Lead)
		}
	}
	for name, spoil := range map[string]func(*data, *Secret){
		"no policy": func(_ *data, s *Secret) { s.Policy[0]++ }, "a path": func(_ *data, s *Secret) { s.Name = "../db" },
		"version 0": func(_ *data, s *Secret) { s.Version = 0 }, "an epoch to come": func(_ *data, s *Secret) { s.Epoch = 2 },
		"a root to come": func(_ *data, s *Secret) { s.Generation = 2 }, "no writer": func(_ *data, s *Secret) { s.Writers = nil },
		"deleted, with a value": func(_ *data, s *Secret) { s.Format = "" }, "a loss to come": func(d *data, _ *Secret) { d.secrets.lossEpoch = 2 },
		"a CA to come": func(d *data, _ *Secret) { d.authority.Oldest = 2 }, "a non-member's clock": func(d *data, _ *Secret) { d.authority.Clocks = []clockReport{{Slot: "x", Time: 1}} },
		"rights of no team": func(d *data, _ *Secret) { d.teamRights.put([]byte("x"), &api.TeamRights{Name: "x"}) },
	} {
		spoilt, s := &Machine{knownLevel: m.knownLevel, data: m.data}, *want
		spoil(&spoilt.data, &s)
		spoilt.data.secrets.rows.put(&s)
		if err := New().Restore(bytes.NewReader(snapshotBytes(t, spoilt))); !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: %v, want ErrSnapshot", name, err)
		}
	}
}

func TestAllTeamsShareTheCapacityForSecrets(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	m.data.secrets.usedBytes = secretsCapacity - 100
	expectRejected(t, "a secret in a full cluster", m, secretEntry(t, m, "db", 8), ErrSecretQuota)
}

// A build of level 13 must halt at each of these, and a cluster of that level must not accept them.
func TestEntriesOfSecretsNeedTheirLevel(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	noKey := releaseOf(ordersPolicy(t, m), 1, 1)
	noKey.Use.Counter = 0
	joined, err := Join(noKey)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range []Entry{secretEntry(t, m, "db", 1), &TellClock{Slot: "a", Time: 1}, debugHold(m, 1, "db"), noKey, Together([]Joining{joined})} {
		if _, err := decodeAtLevel(mustEncode(t, e), LevelSecrets-1); !errors.Is(err, ErrKind) {
			t.Errorf("%T: %v, want ErrKind", e, err)
		}
	}
	m.data.level = LevelSecrets - 1
	for _, body := range []api.AdminBody{&api.TeamRights{Name: "acme"}, &api.ClockLead{Hours: 40}, &api.BindingsDrop{IDs: []api.ID{{1}}}} {
		expectRejected(t, body.AdminKind(), m, operatorSigned(adminStatement(t, m, body)), ErrStatement)
	}
}

// The agreed time is the latest time that a majority of the members' clocks have reached: here the third highest of four reports, or 0 while
// there are fewer than three.
func TestAgreedTimeIsThatOfAMajority(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry(), joinEntry("b", 2, 2), joinEntry("c", 3, 3), joinEntry("d", 4, 4))
	for _, step := range []struct {
		slot       string
		time, want int64
	}{{"a", 900, 0}, {"b", 800, 0}, {"c", 100, 100}, {"d", 700, 700}, {"d", 50, 100}} {
		mustApply(t, m, &TellClock{Slot: step.slot, Time: step.time})
		if m.data.agreedTime() != step.want {
			t.Errorf("after %+v: %d, want %v", step, m.data.agreedTime(), step.want)
		}
	}
	mustOperate(t, m, &api.RemoveSlot{Slot: "d"})
	if got := restoreCopy(t, m).data.agreedTime(); got != 800 {
		t.Errorf("without a member: %d, want 800", got)
	}
	expectRejected(t, "the clock of a removed node", m, &TellClock{Slot: "d", Time: 1}, ErrSlot)
}

func debugHold(m *Machine, binding int, name string) *PutDebugHold {
	return &PutDebugHold{PutHold: PutHold{Basis: currentBasis(m), Binding: sha256.Sum256(fmt.Append(nil, binding)), Kind: api.HolderProgram, Name: name,
		Set: &Hold{Generation: 1, Counter: 1, Wrapped: make([]byte, api.MaxWrapped)}, TEE: "sgx", Measurement: make([]byte, 32)}}
}

// Debug enclaves that invent constraints fill only their own capacity for holds. Production enclaves still get holds.
func TestDebugEnclavesHaveASeparateHoldLimit(t *testing.T) {
	t.Parallel()
	m, binding := machineWithPolicy(t), 0
	for mustApply(t, m, debugHold(m, binding, "db")).(Holding).Err == nil {
		binding++
	}
	m = restoreCopy(t, m)
	if got := mustApply(t, m, debugHold(m, binding, "db")).(Holding); binding == 0 || !errors.Is(got.Err, ErrHoldRoom) || m.data.holds.constraintBytes > debugHoldsCapacity {
		t.Errorf("%d debug bindings take %d bytes, then %v, want ErrHoldRoom within the debug capacity", binding, m.data.holds.constraintBytes, got.Err)
	}
	if got := mustApply(t, m, &debugHold(m, binding, "db").PutHold).(Holding); got.Err != nil {
		t.Errorf("a production enclave: %v, want no error", got.Err)
	}
}

func TestOperatorsDropBindingsByTheirIDs(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	for i := range api.MaxBindings + 2 {
		mustApplySteps(t, m, currentBasis(m), newStep(StepSwap, sha256.Sum256(fmt.Append(nil, i)), "db", 1, 1))
	}
	page := m.Bindings(api.ID{})
	rest := m.Bindings(page.Next)
	if len(page.Bindings) != api.MaxBindings || len(rest.Bindings) != 2 || !rest.Next.IsZero() {
		t.Fatalf("%d bindings, then %+v, want a full page and a last page of 2", len(page.Bindings), rest)
	}
	var drop api.BindingsDrop
	for _, b := range page.Bindings {
		drop.IDs = append(drop.IDs, b.ID)
	}
	unknown := &api.BindingsDrop{IDs: []api.ID{drop.IDs[0], api.ID(bytes.Repeat([]byte{0xff}, 32))}}
	expectRejected(t, "a list with an unknown id", m, operatorSigned(adminStatement(t, m, unknown)), ErrStatement)
	mustOperate(t, m, &drop)
	m = restoreCopy(t, m)
	if used, _ := m.RegisterUse(); used.Registers != 2 || len(m.Bindings(api.ID{}).Bindings) != 0 || !m.Register(drop.IDs[7], api.RegisterName("db"), false).Dropped {
		t.Errorf("%d registers stay, want 2, and the listed bindings dropped", used.Registers)
	}
}

// The rows behave like a sorted map, also for names that are prefixes of each other and for several policies.
func TestSecretRowsStaySorted(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var rows, frozen secretRows
	want := map[string]*Secret{}
	for i := range 4000 {
		s := &Secret{Policy: [32]byte{31: byte(random.IntN(3))}, Name: strconv.FormatInt(random.Int64N(1<<random.IntN(12)), 2)}
		key := string(secretKey(s.Policy, s.Name))
		if got := rows.get(s.Policy, s.Name); got != want[key] {
			t.Fatalf("step %d: %s is %v, want %v", i, s.Name, got, want[key])
		}
		rows.put(s)
		want[key] = s
		if i == 100 {
			frozen = rows
		}
	}
	keys := slices.Sorted(maps.Keys(want))
	for at := 0; at < len(keys); at += 37 {
		got := slices.Collect(rows.iterateFrom(want[keys[at]].Policy, want[keys[at]].Name+"\x00"))
		if !slices.EqualFunc(got, keys[at+1:], func(s *Secret, key string) bool { return s == want[key] }) {
			t.Fatalf("after row %d: %d rows of %d, want all later rows in order", at, len(got), len(keys))
		}
	}
	if n := len(slices.Collect(frozen.iterateFrom([32]byte{}, ""))); n != frozen.count || rows.count != len(keys) {
		t.Errorf("an earlier value has %d of its %d rows", n, frozen.count)
	}
}
