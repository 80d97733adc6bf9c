package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// constraintReleases returns n key releases for plain constraints, which any enclave can request. They count against the slot's quota at
// the given time.
func constraintReleases(t testing.TB, slot string, at int64, n int) *Rationed {
	t.Helper()
	return &Rationed{Slot: slot, Time: at, Releases: *batchReleases(t, slices.Repeat([]Entry{releaseEntry(1)}, n)...)}
}

// countAccepted applies an entry, and returns how many of its key releases were accepted. Only the quota may reject one.
func countAccepted(t testing.TB, m *Machine, e Entry) (n int) {
	t.Helper()
	for _, r := range mustApply(t, m, e).(ReleasedTogether).Results {
		if r.Err == nil {
			n++
		} else if !errors.Is(r.Err, ErrQuota) {
			t.Errorf("refused by %v, want only ErrQuota", r.Err)
		}
	}
	return n
}

// machineWithQuotas returns a cluster of two nodes. Each may release 24 keys a day for constraints, so its quota refills by one an hour.
func machineWithQuotas(t testing.TB) (m *Machine, now int64) {
	t.Helper()
	m = machineWithPolicy(t)
	b := admitEntry()
	b.Slot, b.ServerID, b.PlatformID = "b", [32]byte{0xbb}, [32]byte{0xbb}
	mustApply(t, m, b)
	mustOperate(t, m, &api.ReleaseQuotas{Machine: 2, Binding: 24, Constraints: 24})
	now = 100 * secondsPerDay
	advanceTimeFloor(t, m, 1, now)
	return m, now
}

// advanceTimeFloor advances the time floor with TDX collateral, which the tests' releases do not use.
func advanceTimeFloor(t testing.TB, m *Machine, step uint64, at int64) {
	t.Helper()
	e := collateralEntry(step)
	e.Key.TEE, e.Meta.LatestIssue = "tdx", at
	mustApply(t, m, e)
}

// Enclaves without a policy cannot exceed a node's quota, whatever its host does with clocks, restarts and snapshots. Policies
// and the other node are not affected.
func TestEnclavesWithoutAPolicyCannotExceedTheQuota(t *testing.T) {
	t.Parallel()
	const hour = 3600
	m, now := machineWithQuotas(t)
	if n := countAccepted(t, m, constraintReleases(t, "a", now, 30)); n != 24 {
		t.Fatalf("%d of 30 keys released, want 24", n)
	}
	ours := auditedBatch(t, releaseOf(ordersPolicy(t, m), 1, 0), releaseEntry(1), releaseOf(ordersPolicy(t, m), 1, 0))
	ours.Slot = "a"
	ours.Time = now
	if n := countAccepted(t, m, ours); n != 2 {
		t.Errorf("a policy got %d keys while the quota for constraints is exhausted, want 2", n)
	}
	if n := countAccepted(t, m, constraintReleases(t, "b", now, 1)); n != 1 {
		t.Error("releases at one node have used up the quota of another")
	}
	for _, step := range []struct {
		what string
		at   int64 // the time that node a claims
		want int   // how many of 30 key releases are accepted
	}{
		{"an earlier time", now - 5*hour, 0},
		{"less than an hour", now + hour - 1, 0},
		{"an hour", now + hour, 1},
		{"the same again", now + hour, 0},
		{"two hours more", now + 3*hour, 2},
		{"a clock that is a year ahead", now + 365*secondsPerDay, 24},
		{"a clock that is ten years ahead", now + 3650*secondsPerDay, 0},
		{"the right time again", now + 3*hour, 0},
	} {
		raw := snapshotBytes(t, m) // a node that restarts has the state of the others
		m = New()
		if err := m.Restore(bytes.NewReader(raw)); err != nil {
			t.Fatal(err)
		}
		if n := countAccepted(t, m, constraintReleases(t, "a", step.at, 30)); n != step.want {
			t.Errorf("%s: %d keys, want %d", step.what, n, step.want)
		}
	}
	advanceTimeFloor(t, m, 2, now+2*secondsPerDay)                                              // new collateral proves that time has passed
	if n := countAccepted(t, m, constraintReleases(t, "a", now+2*secondsPerDay, 30)); n != 12 { // half a day after the last refill
		t.Errorf("%d keys on the next day, want 12", n)
	}
}

// AMD's revocation lists last a year, so a cluster without Intel machines has an old time floor. Quotas then refill by the
// nodes' clocks, and one host still gains at most a day and a half by changing its own clock.
func TestQuotasRefillWithoutNewCollateral(t *testing.T) {
	t.Parallel()
	const hour = 3600
	m, now := machineWithQuotas(t)
	now += 200 * secondsPerDay
	countAccepted(t, m, constraintReleases(t, "b", now, 1))
	if n := countAccepted(t, m, constraintReleases(t, "a", now, 30)); n != 24 {
		t.Errorf("%d keys at first, want 24", n)
	}
	if n := countAccepted(t, m, constraintReleases(t, "a", now, 30)); n != 0 { // the time before the first release earns no credit
		t.Errorf("%d keys more, want 0", n)
	}
	if n := countAccepted(t, m, constraintReleases(t, "a", now+2*hour, 30)); n != 2 {
		t.Errorf("%d keys after two hours, want 2", n)
	}
	for i, want := range []int{24, 0} {
		if n := countAccepted(t, m, constraintReleases(t, "a", now+365*secondsPerDay, 30)); n != want {
			t.Errorf("a clock that is a year ahead, time %d: %d keys, want %d", i+1, n, want)
		}
	}
	m = restoreCopy(t, m)
	if _, free := m.ReleaseQuotas("a", time.Unix(now+2*secondsPerDay, 0)); free != 0 { // the other node has not reported a newer time
		t.Errorf("%d keys are left, want 0", free)
	}
	mustOperate(t, m, &api.RemoveSlot{Slot: "b"})
	if n := countAccepted(t, m, constraintReleases(t, "a", now+3*secondsPerDay, 30)); n != 24 {
		t.Errorf("a node without others got %d keys, want 24", n)
	}
}

// A new quota applies at once, and earlier usage still counts. Removing a slot removes its usage.
func TestOperatorsSetQuotas(t *testing.T) {
	t.Parallel()
	m, now := machineWithQuotas(t)
	at := time.Unix(now, 0)
	countAccepted(t, m, constraintReleases(t, "b", now, 20))
	if q, free := m.ReleaseQuotas("b", at); q.Machine != 2 || free != 4 {
		t.Errorf("quotas = %+v with %d left, want 2 for each machine and 4 left", q, free)
	}
	if use := m.ReleaseUse(at); !slices.Equal(use, []api.ReleaseUse{{Slot: "b", Used: 20}}) {
		t.Errorf("usage = %+v, want 20 for slot b", use)
	}
	mustOperate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 10})
	if n := countAccepted(t, m, constraintReleases(t, "b", now, 1)); n != 0 {
		t.Error("a key was released although usage exceeds the lowered quota")
	}
	mustOperate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 21})
	if n := countAccepted(t, m, constraintReleases(t, "b", now, 2)); n != 1 {
		t.Errorf("%d keys released with one left in the quota, want 1", n)
	}
	mustOperate(t, m, &api.RemoveSlot{Slot: "b"})
	if use := m.ReleaseUse(at); use != nil {
		t.Errorf("usage of a removed slot = %+v, want none", use)
	}
	expectRejected(t, "no member", m, constraintReleases(t, "b", now, 1), ErrSlot)
}

// A node proposes nothing while its quota is exhausted. A quota that is lowered far below the usage must therefore refill
// without any log entry.
func TestLoweredQuotaRefills(t *testing.T) {
	t.Parallel()
	m, now := machineWithQuotas(t)
	countAccepted(t, m, constraintReleases(t, "a", now, 24))
	mustOperate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 2})
	for after, want := range map[int64]uint64{0: 0, secondsPerDay/2 - 1: 0, secondsPerDay / 2: 1, secondsPerDay: 2, 100 * secondsPerDay: 2} {
		if _, free := m.ReleaseQuotas("a", time.Unix(now+after, 0)); free != want {
			t.Errorf("%d keys after %d seconds, want %d", free, after, want)
		}
	}
}

// Below LevelQuotas there are no quotas, and older builds can read the snapshot.
func TestQuotasNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = LevelQuotas - 1
	m := machineWith(t, low, collateralEntry(1), admitEntry())
	now := m.View().TimeFloor
	expectRejected(t, "a quota", m, constraintReleases(t, "a", now.Unix(), 1), ErrLevel)
	set := adminStatement(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 1})
	expectRejected(t, "a statement", m, operatorSigned(set), ErrStatement)
	if q, _ := m.ReleaseQuotas("a", now); q != (api.ReleaseQuotas{}) {
		t.Errorf("quotas below their level = %+v, want none", q)
	}
	older := buildAt(LevelQuotas - 1)
	if err := older.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Errorf("an older build cannot read the state: %v", err)
	}
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelQuotas})
	if q, free := m.ReleaseQuotas("a", now); q != api.DefaultReleaseQuotas() || free != q.Constraints {
		t.Errorf("quotas = %+v with %d left, want the unused defaults", q, free)
	}
	countAccepted(t, m, constraintReleases(t, "a", now.Unix(), 1))
	if err := older.Restore(bytes.NewReader(snapshotBytes(t, m))); !errors.Is(err, ErrKind) {
		t.Errorf("restore a state with quotas in an older build: %v, want ErrKind", err)
	}
}

// Restore rejects quotas that no sequence of entries could produce.
func TestQuotasOfASnapshot(t *testing.T) {
	t.Parallel()
	m, now := machineWithQuotas(t)
	countAccepted(t, m, constraintReleases(t, "a", now, 1))
	countAccepted(t, m, constraintReleases(t, "b", now, 1))
	for name, spoil := range map[string]func(*quotas){
		"of no member":   func(q *quotas) { q.Uses[1].Slot = "c" },
		"not in order":   func(q *quotas) { slices.Reverse(q.Uses) },
		"twice":          func(q *quotas) { q.Uses[1] = q.Uses[0] },
		"of the future":  func(q *quotas) { q.Uses[0].Since = maxUnix + 1 },
		"of no time":     func(q *quotas) { q.Uses[0].Since = 0 },
		"of no operator": func(q *quotas) { q.Set.Machine = 0 },
	} {
		d := m.data
		d.quotas.Uses = slices.Clone(d.quotas.Uses)
		spoil(&d.quotas)
		var raw bytes.Buffer
		if _, err := (&frozenState{d}).WriteTo(&raw); err != nil {
			t.Fatal(err)
		}
		if err := New().Restore(&raw); !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: %v, want ErrSnapshot", name, err)
		}
	}
}

// The largest batch of key releases still fits an entry when the slot and the time are added.
func TestRationedFitsAnEntry(t *testing.T) {
	t.Parallel()
	e := &Rationed{Slot: strings.Repeat("a", api.MaxSlot), Time: maxUnix, Releases: *largestBatch(MaxReleases)}
	if _, err := Decode(mustEncode(t, e)); err != nil {
		t.Error(err)
	}
	for name, bad := range map[string]func(*Rationed){
		"no slot": func(e *Rationed) { e.Slot = "" }, "no time": func(e *Rationed) { e.Time = 0 }, "a time without end": func(e *Rationed) { e.Time = maxUnix + 1 },
		"no release": func(e *Rationed) { e.Releases.Leaves = nil },
	} {
		e := constraintReleases(t, "a", 1, 1)
		bad(e)
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v, want ErrEntry", name, err)
		}
	}
}

// Logs and archives store this encoding, so it must not change.
func TestRationedEncoding(t *testing.T) {
	t.Parallel()
	releases := mustEncode(t, batchReleases(t, releaseEntry(1)))
	want := fmt.Sprintf("8211836161187b%x", releases[2:]) // the kind, slot a, second 123, and the releases without their kind
	if got := fmt.Sprintf("%x", mustEncode(t, constraintReleases(t, "a", 123, 1))); got != want {
		t.Errorf("%s, want\n%s", got, want)
	}
}

// BenchmarkRationed is BenchmarkReleases with a quota, beside a release that has an entry of its own.
func BenchmarkRationed(b *testing.B) {
	m := machineWith(b, genesisEntry(b), collateralEntry(1), admitEntry())
	for name, e := range map[string]Entry{"alone": releaseEntry(1), "rationed": constraintReleases(b, "a", m.View().TimeFloor.Unix(), 1)} {
		b.Run(name, func(b *testing.B) {
			raw, index := mustEncode(b, e), m.Applied()
			b.ReportAllocs()
			for b.Loop() {
				index++
				if err, bad := m.Apply(index, raw).(error); bad {
					b.Fatalf("apply the key releases: %v, want them accepted", err)
				}
			}
		})
	}
}
