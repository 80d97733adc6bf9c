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

// strangers are releases for constraints that a node decides at a time.
func strangers(t testing.TB, slot string, at int64, n int) *Rationed {
	t.Helper()
	return &Rationed{Slot: slot, Time: at, Releases: *together(t, slices.Repeat([]Entry{release(1)}, n)...)}
}

// counted is how many releases of an entry counted.
func counted(t testing.TB, m *Machine, e Entry) (n int) {
	t.Helper()
	for _, r := range accept(t, m, e).(ReleasedTogether).Results {
		if r.Err == nil {
			n++
		} else if !errors.Is(r.Err, ErrQuota) {
			t.Errorf("refused by %v", r.Err)
		}
	}
	return n
}

// rationing is a cluster of two nodes, each with a quota of 24 keys for constraints in a day: one comes back in an hour.
func rationing(t testing.TB) (m *Machine, now int64) {
	t.Helper()
	m = governed(t)
	b := admit()
	b.Slot, b.ServerID, b.PlatformID = "b", [32]byte{0xbb}, [32]byte{0xbb}
	accept(t, m, b)
	operate(t, m, &api.ReleaseQuotas{Machine: 2, Binding: 24, Constraints: 24})
	now = 100 * secondsPerDay
	issued(t, m, 1, now)
	return m, now
}

// issued moves the time floor, by collateral that no release is decided by.
func issued(t testing.TB, m *Machine, step uint64, at int64) {
	t.Helper()
	e := put(step)
	e.Key.TEE, e.Meta.LatestIssue = "tdx", at
	accept(t, m, e)
}

// Strangers ask a node for keys without end. They fill its quota and nothing more, whatever its host does with its clock, restarts and
// snapshots. Policies and the other node go on.
func TestStrangersFillTheirQuota(t *testing.T) {
	t.Parallel()
	const hour = 3600
	m, now := rationing(t)
	if n := counted(t, m, strangers(t, "a", now, 30)); n != 24 {
		t.Fatalf("%d keys of a quota of 24", n)
	}
	ours := audited(t, releaseOf(theirs(t, m), 1, 0), release(1), releaseOf(theirs(t, m), 1, 0))
	ours.Slot = "a"
	ours.Time = now
	if n := counted(t, m, ours); n != 2 {
		t.Errorf("a policy got %d of 2 keys beside strangers", n)
	}
	if n := counted(t, m, strangers(t, "b", now, 1)); n != 1 {
		t.Error("strangers of one node have used up the quota of another")
	}
	for _, step := range []struct {
		what string
		at   int64
		want int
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
		raw := snap(t, m) // a node that restarts has the state of the others
		m = New()
		if err := m.Restore(bytes.NewReader(raw)); err != nil {
			t.Fatal(err)
		}
		if n := counted(t, m, strangers(t, "a", step.at, 30)); n != step.want {
			t.Errorf("%s: %d keys, want %d", step.what, n, step.want)
		}
	}
	issued(t, m, 2, now+2*secondsPerDay)                                         // Intel's word on the time
	if n := counted(t, m, strangers(t, "a", now+2*secondsPerDay, 30)); n != 12 { // half a day after the last that came back
		t.Errorf("%d keys on the next day", n)
	}
}

// AMD's revocation lists are for a year, so a cluster without machines of Intel's has an old time floor. Keys come back all the same, by the clocks
// of the nodes, and still no host gains more than a day and a half by its own.
func TestQuotasComeBackWithoutNewCollateral(t *testing.T) {
	t.Parallel()
	const hour = 3600
	m, now := rationing(t)
	now += 200 * secondsPerDay
	counted(t, m, strangers(t, "b", now, 1))
	if n := counted(t, m, strangers(t, "a", now, 30)); n != 24 {
		t.Errorf("%d keys at first", n)
	}
	if n := counted(t, m, strangers(t, "a", now, 30)); n != 0 { // nobody gains the time before the first key
		t.Errorf("%d keys more", n)
	}
	if n := counted(t, m, strangers(t, "a", now+2*hour, 30)); n != 2 {
		t.Errorf("%d keys after two hours", n)
	}
	for i, want := range []int{24, 0} {
		if n := counted(t, m, strangers(t, "a", now+365*secondsPerDay, 30)); n != want {
			t.Errorf("a clock that is a year ahead, time %d: %d keys, want %d", i+1, n, want)
		}
	}
	m = restored(t, m)
	if _, free := m.ReleaseQuotas("a", time.Unix(now+2*secondsPerDay, 0)); free != 0 { // the other node has said nothing since
		t.Errorf("%d keys are left", free)
	}
	operate(t, m, &api.RemoveSlot{Slot: "b"})
	if n := counted(t, m, strangers(t, "a", now+3*secondsPerDay, 30)); n != 24 {
		t.Errorf("a node without others got %d keys", n)
	}
}

// What the operators say counts from then on, and what was used stays used. A slot that is given up leaves nothing.
func TestOperatorsSetQuotas(t *testing.T) {
	t.Parallel()
	m, now := rationing(t)
	at := time.Unix(now, 0)
	counted(t, m, strangers(t, "b", now, 20))
	if q, free := m.ReleaseQuotas("b", at); q.Machine != 2 || free != 4 {
		t.Errorf("%+v with %d left", q, free)
	}
	if use := m.ReleaseUse(at); !slices.Equal(use, []api.ReleaseUse{{Slot: "b", Used: 20}}) {
		t.Errorf("%+v", use)
	}
	operate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 10})
	if n := counted(t, m, strangers(t, "b", now, 1)); n != 0 {
		t.Error("a lower quota gives more")
	}
	operate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 21})
	if n := counted(t, m, strangers(t, "b", now, 2)); n != 1 {
		t.Errorf("%d keys of the last one", n)
	}
	operate(t, m, &api.RemoveSlot{Slot: "b"})
	if use := m.ReleaseUse(at); use != nil {
		t.Errorf("%+v of a slot that was removed", use)
	}
	rejected(t, "no member", m, strangers(t, "b", now, 1), ErrSlot)
}

// A node proposes nothing while its quota is used up. So a quota that falls far below what was used must come back without any entry.
func TestLoweredQuotaComesBack(t *testing.T) {
	t.Parallel()
	m, now := rationing(t)
	counted(t, m, strangers(t, "a", now, 24))
	operate(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 2})
	for after, want := range map[int64]uint64{0: 0, secondsPerDay/2 - 1: 0, secondsPerDay / 2: 1, secondsPerDay: 2, 100 * secondsPerDay: 2} {
		if _, free := m.ReleaseQuotas("a", time.Unix(now+after, 0)); free != want {
			t.Errorf("%d keys after %d seconds, want %d", free, after, want)
		}
	}
}

// Builds of before neither count nor have anything to say about quotas, and a state of their level is theirs.
func TestQuotasNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesis(t)
	low.Level = LevelQuotas - 1
	m := run(t, low, put(1), admit())
	now := m.View().TimeFloor
	rejected(t, "a quota", m, strangers(t, "a", now.Unix(), 1), ErrLevel)
	set := statement(t, m, &api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 1})
	rejected(t, "a statement", m, signed(set), ErrStatement)
	if q, _ := m.ReleaseQuotas("a", now); q != (api.ReleaseQuotas{}) {
		t.Errorf("%+v", q)
	}
	older := buildAt(LevelQuotas - 1)
	if err := older.Restore(bytes.NewReader(snap(t, m))); err != nil {
		t.Errorf("a build of before cannot read the state: %v", err)
	}
	accept(t, m, &RaiseLevel{Epoch: 1, Level: LevelQuotas})
	if q, free := m.ReleaseQuotas("a", now); q != api.DefaultReleaseQuotas() || free != q.Constraints {
		t.Errorf("%+v with %d left", q, free)
	}
	counted(t, m, strangers(t, "a", now.Unix(), 1))
	if err := older.Restore(bytes.NewReader(snap(t, m))); !errors.Is(err, ErrKind) {
		t.Errorf("a build of before reads it: %v", err)
	}
}

// Snapshots with quotas that no entries have left behind are refused.
func TestQuotasOfASnapshot(t *testing.T) {
	t.Parallel()
	m, now := rationing(t)
	counted(t, m, strangers(t, "a", now, 1))
	counted(t, m, strangers(t, "b", now, 1))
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
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The largest entry of releases has room for who decided, and when.
func TestRationedFitsAnEntry(t *testing.T) {
	t.Parallel()
	e := &Rationed{Slot: strings.Repeat("a", api.MaxSlot), Time: maxUnix, Releases: *largest(MaxReleases)}
	if _, err := Decode(encode(t, e)); err != nil {
		t.Error(err)
	}
	for name, bad := range map[string]func(*Rationed){
		"no slot": func(e *Rationed) { e.Slot = "" }, "no time": func(e *Rationed) { e.Time = 0 }, "a time without end": func(e *Rationed) { e.Time = maxUnix + 1 },
		"no release": func(e *Rationed) { e.Releases.Leaves = nil },
	} {
		e := strangers(t, "a", 1, 1)
		bad(e)
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The format is for ever.
func TestRationedEncoding(t *testing.T) {
	t.Parallel()
	releases := encode(t, together(t, release(1)))
	want := fmt.Sprintf("8211836161187b%x", releases[2:]) // the kind, slot a, second 123, and the releases without their kind
	if got := fmt.Sprintf("%x", encode(t, strangers(t, "a", 123, 1))); got != want {
		t.Errorf("%s, want\n%s", got, want)
	}
}

// BenchmarkRationed is BenchmarkReleases with a quota, beside a release that has an entry of its own.
func BenchmarkRationed(b *testing.B) {
	m := run(b, genesis(b), put(1), admit())
	for name, e := range map[string]Entry{"alone": release(1), "rationed": strangers(b, "a", m.View().TimeFloor.Unix(), 1)} {
		b.Run(name, func(b *testing.B) {
			raw, index := encode(b, e), m.Applied()
			b.ReportAllocs()
			for b.Loop() {
				index++
				if err, bad := m.Apply(index, raw).(error); bad {
					b.Fatal(err)
				}
			}
		})
	}
}
