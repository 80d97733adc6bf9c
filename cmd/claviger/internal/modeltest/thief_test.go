//go:build linux

package modeltest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// thief is a revoked build of a workload. While it was allowed, it collected every key of that workload, even before the workload's
// first step. It keeps requesting keys after its revocation.
type thief struct {
	w       *world
	of      *userKind
	build   int
	cluster *client.Client
	keys    map[api.KeyRequest]secret.Key
	upTo    uint64 // the highest counter that existed while the build was allowed
}

// loot is one key that an attacker has collected. The key is zero for an attempt without a key.
type loot struct {
	key   secret.Key
	thief *thief
}

// addThieves creates the attackers for a range of builds, just before these are revoked.
func (w *world) addThieves(oldest, newest int) {
	for build := oldest; build <= newest; build++ {
		for _, kind := range w.cast {
			tee := w.place(w.newName("machine"), kind, build).TEE
			t := &thief{w, kind, build, must(w.nodes.Client(tee)), map[api.KeyRequest]secret.Key{}, w.past.highest}
			w.thieves = append(w.thieves, t)
			t.collect()
			// A build that never sends a hold request would block retirements. The request fails if a loss has already removed the build.
			_, _ = t.cluster.Hold(w.ctx(), api.HoldRequest{Constraint: w.constraint, Holder: api.Holder{Kind: api.HolderProgram, Name: "none"}})
		}
	}
	for _, u := range w.users {
		u.spy(u.entries) // the attack must work on old entries, or its failure would prove nothing
	}
}

// plantHandovers lets a malicious build offer its own key for each workload's first key name, used or not. No approver accepts these
// offers.
func (w *world) plantHandovers() bool {
	for _, kind := range w.cast {
		for _, key := range kind.keys[:min(1, len(kind.keys))] {
			_, _ = w.guest(w.place(w.newName("machine"), kind, w.builds.newest), w.constraint, "run-key", "handover", key.name, "--purpose", key.purpose)
		}
	}
	return slices.ContainsFunc(w.holders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover })
}

// letIn reports whether the policy allows the build. That is true again after a recovery has lost the revocation, as
// docs/how-to/recovery.md warns.
func (t *thief) letIn() bool { return t.w.allowed().has(t.build) }

// collect requests every key that the attacker lacks, under the policy and under its own build. It sets Held, so that its requests do
// not block a retirement.
func (t *thief) collect() {
	live := t.w.live()
	oldest := live.Counter // one refusal is enough
	if t.letIn() {
		oldest, t.upTo = max(live.Retired, live.Disabled)+1, max(t.upTo, live.Counter)
	}
	ask := func(constraint string, key keyName, generation, counter uint64) {
		r := api.KeyRequest{Constraint: constraint, Name: key.name, Purpose: key.purpose, Held: true, Version: api.Version{Generation: generation, Counter: counter}}
		if !t.keys[r].IsZero() {
			return
		}
		if got, _, err := t.cluster.Key(t.w.ctx(), r); err == nil {
			t.keys[r] = got
		}
	}
	for _, key := range t.of.keys {
		for generation := uint64(1); generation <= live.Generation; generation++ {
			ask(t.w.imageOf(t.of, t.build).Constraint(), key, generation, 1)
			for counter := oldest; counter <= live.Counter; counter++ {
				ask(t.w.constraint, key, generation, counter)
			}
		}
	}
}

// spy checks property 3: each attacker tries each of its keys on each entry.
func (u *user) spy(entries []entry) {
	for _, t := range u.w.thieves {
		if t.of != u.userKind {
			continue
		}
		t.collect()
		for _, e := range entries {
			stolen := len(u.keys) == 0 && u.steal(e, loot{thief: t}) == e.text
			for _, key := range t.keys {
				stolen = stolen || u.steal(e, loot{key, t}) == e.text
			}
			switch protected := t.mustNotRead(e); {
			case stolen && protected:
				panic(failure{fmt.Errorf("%w: build %d had counters up to %d, and reads %s of %s", errLeaked, t.build, t.upTo, e.name, u.name)})
			case stolen:
				u.w.done[countStolen+u.name]++
				u.w.done[countStolen+allUsers]++
			case protected:
				u.w.done[countHidden+u.name]++
				u.w.done[countHidden+allUsers]++
			}
		}
	}
}

// mustNotRead reports whether property 3 protects the entry from this attacker. A stored secret is protected without a rotation. If a
// recovery loses the revocation, the secret stays protected only until the approvers confirm the policy.
func (t *thief) mustNotRead(e entry) bool {
	if e.promised == forEver {
		return !t.letIn() || (t.w.past.unrepaired && !t.w.past.unguarded)
	}
	return e.promised > t.upTo
}

// fromStores looks for an entry's text in a copy of a user's stores.
func (l loot) fromStores(dir string, e entry) (text string) {
	copied := l.thief.w.path("stolen")
	check(os.RemoveAll(copied))
	if os.CopyFS(copied, os.DirFS(dir)) != nil { // a re-encryption in the background may have renamed a file
		synctest.Wait()
		check(os.RemoveAll(copied))
		check(os.CopyFS(copied, os.DirFS(dir)))
	}
	for _, file := range must(filepath.Glob(filepath.Join(copied, "*.a"))) {
		m, err := persist.Open(l.thief.w.ctx(), persist.Options{
			Files: persist.Dir(copied), Name: strings.TrimSuffix(filepath.Base(file), ".a"), Keys: everyVersion(l), NoFreshnessUnsafe: true, ReadOnly: true,
		})
		if err != nil {
			continue
		}
		_ = m.View(l.thief.w.ctx(), func(tx *persist.Tx) error { // pages of other keys do not open
			for _, value := range tx.Prefix(nil) {
				if bytes.Contains(value, []byte(e.text)) {
					text = e.text
				}
			}
			return nil
		})
		check(m.Close())
	}
	return text
}

// everyVersion gives the same key for each version of a store's key.
type everyVersion loot

func (v everyVersion) Known() (oldest, newest uint64) { return 1, v.thief.w.past.highest }

func (v everyVersion) Ask(context.Context) (oldest, newest uint64, err error) {
	return 1, v.thief.w.past.highest, nil
}

func (v everyVersion) Key(context.Context, uint64) (secret.Key, error) {
	return secret.New(v.key.Reveal())
}

// Key implements seal.Keys.
func (l loot) Key(_ context.Context, r api.KeyRequest) (secret.Key, api.KeyReply, error) {
	key, err := secret.New(l.key.Reveal())
	return key, api.KeyReply{ClusterID: l.thief.w.nodes.Pins.ClusterID, Constraint: r.Constraint, Name: r.Name, Purpose: r.Purpose, Version: r.Version}, err
}

// unseal tries the key on a blob of package seal.
func (l loot) unseal(blob []byte) string {
	h := must(seal.Inspect(bytes.NewReader(blob)))
	s := must(seal.New(seal.Config{Keys: l, Constraints: []string{h.Constraint}, Name: h.Name}))
	defer s.Close()
	text, _ := s.Unseal(l.thief.w.ctx(), blob, nil)
	return string(text)
}
