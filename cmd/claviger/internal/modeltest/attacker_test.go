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

// attacker is a revoked build of a workload. While it was allowed, it collected every key of that workload, even before the workload's
// first step. It keeps requesting keys after its revocation.
type attacker struct {
	w       *world
	of      *workloadKind
	build   int
	cluster *client.Client
	keys    map[api.KeyRequest]secret.Key
	upTo    uint64 // the highest counter that existed while the build was allowed
}

// stolenKey is one key that an attacker has collected. The key is zero for an attempt without a key.
type stolenKey struct {
	key      secret.Key
	attacker *attacker
}

// addAttackers creates the attackers for a range of builds, just before these are revoked.
func (w *world) addAttackers(oldest, newest int) {
	for build := oldest; build <= newest; build++ {
		for _, kind := range w.kinds {
			tee := w.launchBuild(w.newName("machine"), kind, build).TEE
			t := &attacker{w, kind, build, must(w.nodes.Client(tee)), map[api.KeyRequest]secret.Key{}, w.past.highest}
			w.attackers = append(w.attackers, t)
			t.collectKeys()
			// A build that never sends a hold request would block retirements. The request fails if a loss has already removed the build.
			_, _ = t.cluster.Hold(w.callContext(), api.HoldRequest{Constraint: w.constraint, Holder: api.Holder{Kind: api.HolderProgram, Name: "none"}})
		}
	}
	for _, wl := range w.workloads {
		wl.checkForLeaks(wl.entries) // the attack must work on old entries, or its failure would prove nothing
	}
}

// plantHandovers lets a malicious build offer its own key for each workload's first key name, used or not. No approver accepts these
// offers.
func (w *world) plantHandovers() bool {
	for _, kind := range w.kinds {
		for _, key := range kind.keys[:min(1, len(kind.keys))] {
			_, _ = w.runInGuest(w.launchBuild(w.newName("machine"), kind, w.builds.newest), w.constraint, "run-key", "handover", key.name, "--purpose", key.purpose)
		}
	}
	return slices.ContainsFunc(w.listHolders(), func(h api.PolicyHolder) bool { return h.Kind == api.HolderHandover })
}

// isAllowed reports whether the policy allows the build. That is true again after a recovery has lost the revocation, as
// docs/how-to/recovery.md warns.
func (t *attacker) isAllowed() bool { return t.w.allowedBuilds().containsBuild(t.build) }

// collectKeys requests every key that the attacker lacks, under the policy and under its own build. It sets Held, so that its requests do
// not block a retirement.
func (t *attacker) collectKeys() {
	live := t.w.liveVersions()
	oldest := live.Counter // one refusal is enough
	if t.isAllowed() {
		oldest, t.upTo = max(live.Retired, live.Disabled)+1, max(t.upTo, live.Counter)
	}
	ask := func(constraint string, key keyName, generation, counter uint64) {
		r := api.KeyRequest{Constraint: constraint, Name: key.name, Purpose: key.purpose, Held: true, Version: api.Version{Generation: generation, Counter: counter}}
		if !t.keys[r].IsZero() {
			return
		}
		if got, _, err := t.cluster.Key(t.w.callContext(), r); err == nil {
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

// checkForLeaks checks property 3: each attacker tries each of its keys on each entry.
func (wl *workload) checkForLeaks(entries []entry) {
	for _, t := range wl.w.attackers {
		if t.of != wl.workloadKind {
			continue
		}
		t.collectKeys()
		for _, e := range entries {
			stolen := len(wl.keys) == 0 && wl.stealEntry(e, stolenKey{attacker: t}) == e.text
			for _, key := range t.keys {
				stolen = stolen || wl.stealEntry(e, stolenKey{key, t}) == e.text
			}
			switch protected := t.mustNotRead(e); {
			case stolen && protected:
				panic(failure{fmt.Errorf("%w: build %d had counters up to %d, and reads %s of %s", errLeaked, t.build, t.upTo, e.name, wl.name)})
			case stolen:
				wl.w.counts[countStolen+wl.name]++
				wl.w.counts[countStolen+allWorkloads]++
			case protected:
				wl.w.counts[countHidden+wl.name]++
				wl.w.counts[countHidden+allWorkloads]++
			}
		}
	}
}

// mustNotRead reports whether property 3 protects the entry from this attacker. A stored secret is protected without a rotation. If a
// recovery loses the revocation, the secret stays protected only until the approvers confirm the policy.
func (t *attacker) mustNotRead(e entry) bool {
	if e.minCounter == unversioned {
		return !t.isAllowed() || (t.w.past.unrepaired && !t.w.past.unguarded)
	}
	return e.minCounter > t.upTo
}

// fromStores looks for an entry's text in a copy of a workload's stores.
func (l stolenKey) fromStores(dir string, e entry) (text string) {
	copied := l.attacker.w.pathOf("stolen")
	failOnError(os.RemoveAll(copied))
	if os.CopyFS(copied, os.DirFS(dir)) != nil { // a re-encryption in the background may have renamed a file
		synctest.Wait()
		failOnError(os.RemoveAll(copied))
		failOnError(os.CopyFS(copied, os.DirFS(dir)))
	}
	for _, file := range must(filepath.Glob(filepath.Join(copied, "*.a"))) {
		m, err := persist.Open(l.attacker.w.callContext(), persist.Options{
			Files: persist.Dir(copied), Name: strings.TrimSuffix(filepath.Base(file), ".a"), Keys: everyVersion(l), NoFreshnessUnsafe: true, ReadOnly: true,
		})
		if err != nil {
			continue
		}
		_ = m.View(l.attacker.w.callContext(), func(tx *persist.Tx) error { // pages of other keys do not open
			for _, value := range tx.Prefix(nil) {
				if bytes.Contains(value, []byte(e.text)) {
					text = e.text
				}
			}
			return nil
		})
		failOnError(m.Close())
	}
	return text
}

// everyVersion gives the same key for each version of a store's key.
type everyVersion stolenKey

func (v everyVersion) Known() (oldest, newest uint64) { return 1, v.attacker.w.past.highest }

func (v everyVersion) Ask(context.Context) (oldest, newest uint64, err error) {
	return 1, v.attacker.w.past.highest, nil
}

func (v everyVersion) Key(context.Context, uint64) (secret.Key, error) {
	return secret.New(v.key.Reveal())
}

// Key implements seal.Keys.
func (l stolenKey) Key(_ context.Context, r api.KeyRequest) (secret.Key, api.KeyReply, error) {
	key, err := secret.New(l.key.Reveal())
	return key, api.KeyReply{ClusterID: l.attacker.w.nodes.Pins.ClusterID, Constraint: r.Constraint, Name: r.Name, Purpose: r.Purpose, Version: r.Version}, err
}

// unsealBlob tries the key on a blob of package seal.
func (l stolenKey) unsealBlob(blob []byte) string {
	h := must(seal.Inspect(bytes.NewReader(blob)))
	s := must(seal.New(seal.Config{Keys: l, Constraints: []string{h.Constraint}, Name: h.Name}))
	defer s.Close()
	text, _ := s.Unseal(l.attacker.w.callContext(), blob, nil)
	return string(text)
}
