package workloadkeys

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

func versionAt(c uint64) api.Version { return api.Version{Generation: 1, Counter: c} }

func stampAt(epoch, index uint64, moved bool) api.HoldStamp {
	return api.HoldStamp{Revision: api.HoldRevision{Epoch: epoch, Index: index}, Moved: moved}
}

// Choose selects a key name's version from the cluster's hold and the workload's record. Each case changes a record and a hold that agree
// on counter 2, in epoch 2 of a policy with three counters. In the labels, "the host's file" is a record that is not authentic.
func TestChoose(t *testing.T) {
	type (
		W = *Workload
		H = *HoldView
	)
	// lose simulates a recovery that lost the hold.
	lose := func(h H) {
		h.Version, h.Stamp, h.First, h.Loss = api.Version{}, api.HoldStamp{}, 1, api.Loss{From: 1, To: 1, First: 3}
	}
	// rollBack sets the hold to the given counter, at a revision that is older than the record's.
	rollBack := func(h H, to uint64) { h.Version, h.Stamp = versionAt(to), stampAt(1, 5, true) }
	// move sets the hold to counter 3, at a newer revision. bit says whether it is marked as a deliberate move.
	move := func(h H, bit bool) { h.Version, h.Stamp = versionAt(3), stampAt(2, 5, bit) }
	for name, c := range map[string]struct {
		change  func(W, H)
		counter uint64 // this and the next two fields are the expected results
		action  Action // 0 where the error leaves no action
		err     error
	}{
		"agreement":                         {func(W, H) {}, 2, UseHold, nil},
		"no record":                         {func(w W, _ H) { w.Record = Record{} }, 2, UseHold, nil},
		"a move":                            {func(_ W, h H) { move(h, true) }, 3, UseHold, nil},
		"a move, and the host's file":       {func(w W, h H) { move(h, true); w.Authentic = false }, 2, 0, ErrConflict},
		"a repeated move":                   {func(_ W, h H) { move(h, false) }, 2, 0, ErrConflict},
		"a lost move":                       {func(_ W, h H) { rollBack(h, 1) }, 2, RestoreHold, nil},
		"a lost move, and the host's file":  {func(w W, h H) { rollBack(h, 1); w.Authentic = false }, 2, 0, ErrConflict},
		"a record that would lower":         {func(_ W, h H) { rollBack(h, 3) }, 2, 0, ErrConflict},
		"a newer record without a recovery": {func(_ W, h H) { rollBack(h, 1); h.Epoch = 1 }, 2, 0, ErrConflict},
		"a lost hold":                       {func(_ W, h H) { lose(h) }, 2, RestoreHold, nil},
		"a planted record for a new name":   {func(_ W, h H) { lose(h); h.First, h.Loss = 3, api.Loss{} }, 2, 0, ErrConflict},
		"a lost handover":                   {func(w W, h H) { lose(h); w.Record.HandedOver = true }, 0, 0, ErrOtherKey},
		"a lost hold without a record":      {func(w W, h H) { lose(h); w.Record = Record{} }, 1, CreateHold, ErrAmbiguous},
		"a new name, with all records":      {func(w W, h H) { lose(h); w.Record, w.RecordsSince = Record{}, 1 }, 3, CreateHold, nil},
		"records from after the loss":       {func(w W, h H) { lose(h); w.Record, w.RecordsSince = Record{}, 2 }, 1, CreateHold, ErrAmbiguous},
		"a guest's lost hold":               {func(w W, h H) { lose(h); *w, h.Live.Counter = Workload{NewestGeneration: true}, 1 }, 1, CreateHold, nil},
		"unconfirmed":                       {func(_ W, h H) { h.Unconfirmed = true }, 2, UseHold, nil},
		"unconfirmed, without a record":     {func(w W, h H) { h.Unconfirmed, w.Record = true, Record{} }, 0, 0, ErrUnconfirmed},
		"unconfirmed, and the host's file":  {func(w W, h H) { h.Unconfirmed, w.Authentic = true, false }, 0, 0, ErrUnconfirmed},
		"unconfirmed, after a later key":    {func(w W, h H) { h.Unconfirmed, w.Record.Keys[1].Version = true, versionAt(3) }, 0, 0, ErrUnconfirmed},
		"a disputed hold":                   {func(_ W, h H) { h.Stamp.Disputed = true }, 0, 0, ErrConflict},
		"a dispute that the cluster lost":   {func(w W, _ H) { w.Record.Conflict = 1 }, 1, 0, ErrConflict},
		"an answered dispute":               {func(w W, h H) { w.Record.Conflict = 1; move(h, true) }, 3, UseHold, nil},
		"a move below level 17":             {func(w W, h H) { w.Record.Revision.Index, h.Version, h.Stamp = 0, versionAt(3), api.HoldStamp{} }, 3, UseHold, nil},
		"a lost move below level 17":        {func(w W, h H) { w.Record.Revision.Index, h.Version, h.Stamp = 0, versionAt(1), api.HoldStamp{} }, 2, 0, ErrConflict},
	} {
		h := &HoldView{Version: versionAt(2), Stamp: stampAt(1, 10, true), Epoch: 2, Live: api.LiveVersions{Generation: 2, Counter: 3}}
		w := &Workload{Authentic: true, Record: Record{Version: h.Version, Revision: h.Stamp.Revision, Keys: []KeyCheck{{Version: versionAt(2)}, {Version: versionAt(1)}}}}
		c.change(w, h)
		if v, action, err := Choose(w, h); v.Counter != c.counter || v.Generation > 1 || action != c.action || !errors.Is(err, c.err) {
			t.Errorf("%s: version %+v, action %d, %v; want counter %d, action %d, %v", name, v, action, err, c.counter, c.action, c.err)
		}
	}
}

// A key name has moved from counter 1 to 2, and then some stores, and perhaps the record, are restored from a backup. ChooseAfterRestore
// succeeds only if they all need the same counter.
func TestChooseAfterRestore(t *testing.T) {
	h := &HoldView{Version: versionAt(2), Stamp: stampAt(1, 10, true)}
	current, restored := Record{Version: versionAt(2), Revision: h.Stamp.Revision}, Record{Version: versionAt(1)}
	// The stores were last written before the move, at the move, and after it.
	before, idle, after := StoreState{Counter: 1}, StoreState{Counter: 2, AtMove: true}, StoreState{Counter: 2}
	for name, c := range map[string]struct {
		record  Record
		states  []StoreState
		counter uint64 // the chosen counter or, if not ok, the one to report to the approvers
		ok      bool
	}{
		"everything from before the move": {restored, []StoreState{before, idle}, 1, true},
		"all maps without the record":     {current, []StoreState{before, before}, 1, true},
		"a backup without records":        {Record{}, []StoreState{before}, 1, true},
		"everything from after the move":  {current, []StoreState{after, idle}, 2, true},
		"one map":                         {restored, []StoreState{before, after}, 1, false},
		"one map beside an idle one":      {current, []StoreState{before, idle}, 1, false},
		"a guess against the record":      {current, []StoreState{{Counter: 1, Guessed: true}}, 1, false},
		"a guess against its own backup":  {Record{Version: versionAt(2)}, []StoreState{{Counter: 1, Guessed: true}}, 2, false},
		"a replayed record":               {restored, []StoreState{idle}, 1, false},
	} {
		if got, ok := ChooseAfterRestore(&c.record, h, c.states); got != c.counter || ok != c.ok {
			t.Errorf("%s: counter %d, %t; want %d, %t", name, got, ok, c.counter, c.ok)
		}
	}
}

// Records store the check value, so it must never change. The expected value was computed with HMAC-SHA-512 from its definition.
func TestCheckValue(t *testing.T) {
	for size, want := range map[int]string{15: "", 32: "UhrSIwIoZnmZoGhJs6hnPA"} {
		key, err := secret.New(make([]byte, size))
		if got := CheckValue(key); err != nil || got != want {
			t.Errorf("%d bytes: %q, %v; want %q", size, got, err, want)
		}
	}
}

// Under a policy, a guest's new name uses the root of its counter, whereas earlier releases used the newest root. If a recovery may have
// lost the name's hold and those two roots differ, the version is ambiguous. governed means under a policy.
func TestFirstVersionOfAGuest(t *testing.T) {
	secondRoot := api.Version{Generation: 2, Counter: 1}
	for name, c := range map[string]struct {
		governed bool
		loss     api.Loss
		want     api.Version
		err      error
	}{
		"under a policy":                 {true, api.Loss{}, versionAt(1), nil},
		"without a policy":               {false, api.Loss{}, api.Version{Generation: 3, Counter: 1}, nil},
		"a loss under the first root":    {true, api.Loss{From: 1, To: 1}, versionAt(1), nil},
		"a loss under the second root":   {true, api.Loss{From: 2, To: 2}, versionAt(1), Candidates{versionAt(1), secondRoot}},
		"the same loss without a policy": {false, api.Loss{From: 2, To: 2}, secondRoot, nil},
	} {
		h := &HoldView{Governed: c.governed, Live: api.LiveVersions{Generation: 3, Counter: 1}, First: 1, Loss: c.loss}
		if got, err := FirstVersion(&Workload{NewestGeneration: true}, h); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: version %+v, %v; want %+v, %v", name, got, err, c.want, c.err)
		}
	}
}

// A guest of 0.7.0 recorded no hold, and used the newest root. After its update, it must get the same key.
func TestFirstVersionBesideBuildsWithoutHolds(t *testing.T) {
	h := &HoldView{Governed: true, Unrecorded: true, Live: api.LiveVersions{Generation: 2, Counter: 3}, First: 1}
	got, err := FirstVersion(&Workload{NewestGeneration: true}, h)
	if want := (api.Version{Generation: 2, Counter: 3}); got != want || err != nil {
		t.Errorf("version %+v, want %+v: %v", got, want, err)
	}
}

func TestReportOfCandidates(t *testing.T) {
	want := Candidates{Oldest: versionAt(2), Newest: api.Version{Generation: 3, Counter: 4}}
	report := want.Report()
	if err := report.Check(); err != nil {
		t.Errorf("key nodes would refuse the report: %v", err)
	}
	if got, ambiguous := ReportedCandidates(report); !ambiguous || got != want {
		t.Errorf("the report has %+v, %t", got, ambiguous)
	}
	if _, ambiguous := ReportedCandidates(&api.Wanted{Reason: api.WantedConflict, Generation: 1, Counter: 2, Root: api.ID{1}}); ambiguous {
		t.Error("the conflict of a key record counts as ambiguous")
	}
}
