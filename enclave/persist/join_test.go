package persist_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// partner logs the calls that a transaction makes to it.
type partner struct {
	name    string
	log     *[]string
	refuses error
	outcome error
}

func (p *partner) Prepare() error {
	*p.log = append(*p.log, "prepare "+p.name)
	return p.refuses
}

func (p *partner) Done(outcome error) {
	*p.log = append(*p.log, "done "+p.name)
	p.outcome = outcome
}

// A transaction prepares its partners in the reverse order of joining, and then reports the outcome to all of them, also after a failure. A
// partner that joins twice is called once.
func TestPartners(t *testing.T) {
	t.Parallel()
	disk, failed := persisttest.NewFiles(), errors.New("failed")
	m, err := persist.Create(t.Context(), unsafeOptions(t, disk))
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	all := []string{"prepare b", "prepare a", "done a", "done b"}
	for name, c := range map[string]struct {
		fails, refuses error    // the errors of the transaction's function, and of Prepare in partner b
		disk           int      // the disk operation that fails, or 0 for none
		log            []string // the expected calls
	}{
		"it happens":                {log: all},
		"the function fails":        {fails: failed, log: all[2:]},
		"a partner cannot":          {refuses: failed, log: slices.Delete(slices.Clone(all), 1, 2)},
		"the disk does not take it": {disk: 1, log: all},
	} {
		t.Run(name, func(t *testing.T) {
			var log []string
			a, b := &partner{name: "a", log: &log}, &partner{name: "b", log: &log, refuses: c.refuses}
			disk.FailAt(c.disk, false)
			err := m.Update(t.Context(), func(tx *persist.Tx) error {
				for _, p := range []*partner{a, b, a} {
					got, err := tx.Join(p.name, func(*persist.Tx) (persist.Partner, error) { return p, nil })
					if got != p || err != nil {
						t.Errorf("Join = %v, %v; want the partner %s", got, err, p.name)
					}
				}
				return errors.Join(tx.Put([]byte("k"), nil), c.fails)
			})
			disk.FailAt(0, false)
			if !slices.Equal(log, c.log) || (a.outcome == nil) != (err == nil) || (b.outcome == nil) != (err == nil) || (err == nil) != (name == "it happens") {
				t.Errorf("Update = %v with the calls %v and the outcomes %v and %v; want the calls %v, and outcomes that agree with Update", err, log, a.outcome, b.outcome, c.log)
			}
		})
	}
	err = m.View(t.Context(), func(tx *persist.Tx) error { _, err := tx.Join("a", nil); return err })
	if !errors.Is(err, persist.ErrReadOnly) {
		t.Errorf("joining a View: %v", err)
	}
}

// A partner must learn the outcome before the next writer begins. So it cannot join a draft, and Yield does not turn a
// transaction with a partner into a draft.
func TestPartnersAndDrafts(t *testing.T) {
	t.Parallel()
	m := mustCreate(t, unsafeOptions(t, persisttest.NewFiles()))
	var log []string
	join := func(tx *persist.Tx) error {
		_, err := tx.Join("a", func(*persist.Tx) (persist.Partner, error) { return &partner{name: "a", log: &log}, nil })
		return err
	}
	draft, err := m.Draft(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer draft.Rollback()
	if err := join(draft); !errors.Is(err, persist.ErrReadOnly) {
		t.Errorf("joining a draft: %v", err)
	}
	tx, err := m.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	if err := join(tx); err != nil {
		t.Fatal(err)
	}
	tx.Yield()
	if err := errors.Join(tx.Put([]byte("k"), nil), tx.Commit(t.Context())); err != nil || !slices.Equal(log, []string{"prepare a", "done a"}) {
		t.Errorf("commit after Yield: calls %v, error %v; want prepare and done", log, err)
	}
}
