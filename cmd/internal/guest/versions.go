//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/life/keylife"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// selection says which version of a key a program gets.
type selection int

const (
	pinnedVersion   selection = iota // the version that the name has
	numberedVersion                  // version=G.C
	newestVersion                    // version=newest
	allVersions                      // version=all: the pinned one, and a file for each live one
	keptVersion                      // keep=G.C: the name gets this version
)

// maxVersions is how many versions of one key a program gets. Each is a release in the cluster's log.
const maxVersions = 256

// parseVersion reads GENERATION.COUNTER.
func parseVersion(text string) (v api.Version, err error) {
	generation, counter, _ := strings.Cut(text, ".")
	if v.Generation, err = strconv.ParseUint(generation, 10, 32); err == nil {
		v.Counter, err = strconv.ParseUint(counter, 10, 32)
	}
	if err != nil || v.Generation == 0 || v.Counter == 0 {
		return api.Version{}, fmt.Errorf("%q is not a key version: use two numbers, as in 1.2", text)
	}
	return v, nil
}

func versionText(v api.Version) string { return fmt.Sprintf("%d.%d", v.Generation, v.Counter) }

// selectVersion reads the setting version= or keep=.
func (w *wanted) selectVersion(setting, value string) (err error) {
	switch {
	case w.selection != pinnedVersion:
		return fmt.Errorf("use only one version= or keep= setting")
	case setting == "keep":
		w.selection = keptVersion
	case value == "newest":
		w.selection = newestVersion
		return nil
	case value == "all":
		w.selection = allVersions
		return nil
	default:
		w.selection = numberedVersion
	}
	w.version, err = parseVersion(value)
	return err
}

// relate compares the keys of one command that have the same name.
func relate(lists ...[]wanted) error {
	var all []*wanted
	for _, list := range lists {
		for i := range list {
			all = append(all, &list[i])
		}
	}
	for _, w := range all {
		for _, other := range all {
			switch {
			case w.name != other.name || w.selection != keptVersion:
			case other.selection == numberedVersion:
				w.stillNumbered = true
			case other.selection == pinnedVersion || other.selection == allVersions:
				other.kept = w
			case other.selection == keptVersion && other.version != w.version:
				return cli.Usagef("key %s: keep= can pin only one version; request the other one with version=", w.name)
			}
		}
	}
	return nil
}

// resolve looks up the name of a key, and decides which version the program gets. The cluster has recorded that version afterwards.
func (k *session) resolve(ctx context.Context, w *wanted, program *keylife.Workload) (n *keylife.Name, v api.Version, err error) {
	if n, err = k.keys.Name(ctx, w.name); err != nil {
		return nil, v, err
	}
	if k.keys.Governed() { // a lost handover changes what a number means, too
		if err := n.Confirmed(); err != nil {
			program.Record.Report(ctx, n)
			return nil, v, err
		}
	}
	if err := n.Rewrap(ctx); err != nil {
		k.warn(fmt.Sprintf("key %s still needs an old version of the policy's keys: %v", w.name, err))
	}
	switch w.selection {
	case numberedVersion:
		return n, w.version, n.Need(ctx, w.version)
	case newestVersion:
		return n, n.Newest(), n.Need(ctx, n.Newest())
	case keptVersion:
		return n, w.version, keepAtStart(ctx, n, w, &program.Record)
	}
	if w.kept != nil {
		return n, w.kept.version, keepAtStart(ctx, n, w.kept, &program.Record)
	}
	if live := n.Live(); w.everyVersion() && n.Version().Counter == 0 && live.Retired+1 < live.Counter {
		// The name gets the newest version, but the program may read data of older ones, such as letters to a public key.
		if err := n.Need(ctx, api.Version{Generation: api.FirstGeneration, Counter: live.Retired + 1}); err != nil {
			return nil, v, err
		}
	}
	v, err = k.pin(ctx, n, w.name, program)
	return n, v, err
}

// identities reports whether the key is a file with the age identities of all versions.
func (w *wanted) identities() bool { return w.purpose == derive.Age && !w.variable }

// everyVersion reports whether the program gets all versions that are not retired.
func (w *wanted) everyVersion() bool { return w.identities() || w.selection == allVersions }

// keepAtStart carries out the setting keep=. A setting stays in units and old images, so it must not undo a later move.
func keepAtStart(ctx context.Context, n *keylife.Name, w *wanted, r *keylife.Record) error {
	if r.Version.Counter > 0 && r.Version != w.version && (!r.HasReceived(w.version) || r.Version.Counter > w.version.Counter) {
		r.Report(ctx, n)
		return fmt.Errorf("%w: its key record needs version %s, and the setting is keep=%s. Check on a copy whether all the data opens with ',version=%[3]s' "+
			"in place of keep= and record=. Of an age identity file, use only the first identity. "+
			"If the data opens, the record is out of date: remove the record's file, and start with keep=%[3]s again",
			keylife.ErrConflict, versionText(r.Version), versionText(w.version))
	}
	if n.MovedPast(w.version) {
		return fmt.Errorf("its data has moved to version %s, so keep=%s is out of date: remove that setting. version=%[2]s gives the old key, "+
			"and 'claviger run-key keep' moves the name back", versionText(n.Version()), versionText(w.version))
	}
	err := keepVersion(ctx, n, w)
	r.Follow(n.View())
	return err
}

// keepVersion gives a name the version that its data has.
func keepVersion(ctx context.Context, n *keylife.Name, w *wanted) error {
	if !n.Recorded() {
		return nil
	}
	if w.stillNumbered {
		return n.Keep(ctx, w.version)
	}
	return n.Moved(ctx, w.version)
}

// pin returns the version of a name, and tells people when that is decided.
func (k *session) pin(ctx context.Context, n *keylife.Name, name string, program *keylife.Workload) (api.Version, error) {
	first := n.Version().Counter == 0
	v, err := program.Select(ctx, n)
	switch {
	case errors.Is(err, keylife.ErrConflict):
		err = fmt.Errorf("%w. If the data was re-encrypted, start once with ',keep=VERSION', which updates the record", err)
	case errors.Is(err, keylife.ErrAmbiguous):
		err = fmt.Errorf("%w. A key with the setting version= needs no such decision", err)
	case first && err == nil && v != n.Newest():
		k.warn(fmt.Sprintf("key %s gets version %s, which was the newest before a recovery lost entries, and keeps it from now on.", name, versionText(v)))
	case errors.Is(err, keylife.ErrNoRoom):
		err = fmt.Errorf("%w. Without a policy, ',version=%s' delivers the newest key without pinning it", err, versionText(n.Newest()))
	case err != nil:
	case !n.Recorded():
		k.warn(fmt.Sprintf("key %s has version %s now, and gets another one after a rotation or a recovery, because the cluster cannot pin versions until all its nodes are upgraded. "+
			"To prevent that, add ',keep=%[2]s' to the key.", name, versionText(v)))
	case first:
		k.warn(fmt.Sprintf("key %s gets version %s, the newest, and keeps it from now on. "+
			"If its data is encrypted with another version, add ',keep=VERSION' to the key, or use 'claviger run-key keep'.", name, versionText(v)))
	}
	return v, err
}

// contents asks for a key, and returns its files by their names. The caller clears them.
func (k *session) contents(ctx context.Context, w *wanted) (files map[string][]byte, err error) {
	recorded, err := w.readRecord()
	if err != nil {
		return nil, err
	}
	program := &keylife.Workload{Record: recorded, NewestGeneration: true}
	n, selected, err := k.resolve(ctx, w, program)
	if err != nil {
		return nil, err
	}
	versions := []api.Version{selected}
	if w.everyVersion() {
		live, complete := n.Enabled(maxVersions)
		if disabled := n.Live().Disabled; disabled > 0 && selected.Counter > disabled {
			k.warn(fmt.Sprintf("key %s: versions up to %d are omitted, because they are disabled until the approvers run 'claviger key enable %s'",
				w.name, disabled, strings.TrimPrefix(k.policy, "POLICY:")))
		}
		if !complete && w.selection == allVersions {
			return nil, fmt.Errorf("it has more than %d versions: name those that the program needs", maxVersions)
		}
		if !complete {
			k.warn(fmt.Sprintf("key %s has more than %d versions: its file lacks the identities of the oldest", w.name, maxVersions))
		}
		versions = append(versions, slices.DeleteFunc(live, func(v api.Version) bool { return v == selected })...)
	}
	texts := make([][]byte, len(versions))
	defer func() {
		for _, text := range texts {
			clear(text)
		}
	}()
	for i, v := range versions {
		key, err := program.Key(ctx, n, w.purpose.String(), v)
		if err != nil {
			return nil, err
		}
		texts[i], err = w.write(key)
		if key.Destroy(); err != nil {
			return nil, err
		}
	}
	if err := w.writeRecord(&recorded, &program.Record); err != nil {
		return nil, err
	}
	files = map[string][]byte{w.place: slices.Clone(texts[0])}
	if w.identities() {
		clear(files[w.place])
		files[w.place] = slices.Concat(texts...)
	}
	if w.selection == allVersions {
		for i, v := range versions {
			files[w.place+"."+versionText(v)] = slices.Clone(texts[i])
		}
	}
	return files, nil
}
