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
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// selection says which version of a key a program gets.
type selection int

const (
	pinnedVersion   selection = iota // the version that the name has
	numberedVersion                  // version=C or version=G.C
	newestVersion                    // version=newest
	allVersions                      // version=all: the pinned one, and a file for each live one
	keptVersion                      // keep=C or keep=G.C: the name gets this version
)

// maxVersions is how many versions of one key a program gets. Each is a release in the cluster's log.
const maxVersions = 256

// parseVersion reads GENERATION.COUNTER, or COUNTER for the first generation.
func parseVersion(text string) (api.Version, error) {
	generationText, counterText, long := strings.Cut(text, ".")
	if !long {
		generationText, counterText = "1", text
	}
	generation, generationErr := strconv.ParseUint(generationText, 10, 32)
	counter, counterErr := strconv.ParseUint(counterText, 10, 32)
	if generationErr != nil || counterErr != nil || generation == 0 || counter == 0 {
		return api.Version{}, fmt.Errorf("%q is not a key version: use its number, as in 1", text)
	}
	return api.Version{Generation: generation, Counter: counter}, nil
}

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
		w.shortForm = !strings.Contains(value, ".")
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
			if w.name != other.name {
				continue
			}
			if err := w.relateTo(other); err != nil {
				return err
			}
		}
	}
	return nil
}

// relateTo compares a key with one of the same name, which may be the key itself.
func (w *wanted) relateTo(other *wanted) error {
	sharesRecord := w.record != "" && w.record == other.record
	if w.shortForm && sharesRecord && other.selection == numberedVersion && other.version.Counter != w.version.Counter {
		return cli.Usagef("key %s: a key record has one version; keep record= only on the key that the data has now", w.name)
	}
	if w.selection != keptVersion {
		return nil
	}
	w.recordsOfName = append(w.recordsOfName, other.record)
	switch other.selection {
	case numberedVersion:
		w.stillNumbered = true
	case pinnedVersion, allVersions:
		other.kept = w
	case keptVersion:
		if other.version != w.version {
			return cli.Usagef("key %s: keep= can pin only one version; request the other one with version=", w.name)
		}
	}
	return nil
}

// resolve looks up the name of a key, and decides which version the program gets. The cluster has recorded that version afterwards.
func (k *session) resolve(ctx context.Context, w *wanted, program *workloadkeys.Workload) (n *workloadkeys.Name, v api.Version, err error) {
	if n, err = k.keys.Name(ctx, w.name); err != nil {
		return nil, v, err
	}
	if w.shortForm {
		v, err = k.selectNumbered(ctx, n, w, program)
		return n, v, err
	}
	if k.keys.Governed() { // a lost handover changes what a number means, too
		if err := n.Confirmed(); err != nil {
			program.Record.Report(ctx, n)
			return nil, v, err
		}
	}
	k.rewrap(ctx, n, w.name)
	switch w.selection {
	case numberedVersion:
		return n, w.version, n.Need(ctx, w.version)
	case newestVersion:
		return n, n.Newest(), n.Need(ctx, n.Newest())
	case keptVersion:
		return n, w.version, k.keepAtStart(ctx, n, w, &program.Record, w.record)
	}
	if w.kept != nil {
		return n, w.kept.version, k.keepAtStart(ctx, n, w.kept, &program.Record, w.record)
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

// rewrap encrypts handed-over keys with the policy's newest version. A failure does not stop the program.
func (k *session) rewrap(ctx context.Context, n *workloadkeys.Name, name string) {
	if err := n.Rewrap(ctx); err != nil {
		k.warn(fmt.Sprintf("key %s still needs an old version of the policy's keys: %v", name, err))
	}
}

// selectNumbered carries out the short form of version=.
func (k *session) selectNumbered(ctx context.Context, n *workloadkeys.Name, w *wanted, program *workloadkeys.Workload) (api.Version, error) {
	newRecord := w.record != "" && program.Record.Equal(&workloadkeys.Record{})
	v, err := program.SelectNumbered(ctx, n, w.version.Counter)
	if err != nil {
		return v, explainNumbered(err, w, n.Live())
	}
	k.rewrap(ctx, n, w.name)
	if pinned := n.Version(); newRecord && pinned.Counter > 0 && pinned.Counter != v.Counter {
		k.warn(fmt.Sprintf("key %s: the new key record %s says version %d, but programs without version= get version %s. "+
			"That is correct only if this data is new, or was encrypted with version %[3]d", w.name, w.record, v.Counter, workloadkeys.VersionText(pinned)))
	}
	return v, nil
}

// explainNumbered adds the remedy to a refusal of the short form.
func explainNumbered(err error, w *wanted, live api.LiveVersions) error {
	counter := w.version.Counter
	if other, found := errors.AsType[*workloadkeys.OtherRootError](err); found {
		return fmt.Errorf("%w. For data that a program without version= has encrypted, use version=%s. For data that a program with version=%d has encrypted, use version=1.%[3]d",
			err, workloadkeys.VersionText(other.Held), counter)
	}
	if errors.Is(err, workloadkeys.ErrNoVersion) && counter > live.Counter {
		return fmt.Errorf("the setting is version=%d, but the newest version is %d, because the approvers have not rotated yet or a recovery has lost their rotation: %w", counter, live.Counter, err)
	}
	other, found := errors.AsType[*workloadkeys.OtherVersionError](err)
	switch {
	case !found:
		return err
	case other.Recorded.Counter == 0:
		return fmt.Errorf("%w. Keep the setting that wrote %s, or see \"Switch to version=\" in docs/reference/key-versions.md", err, w.record)
	case other.Recorded.Counter <= live.Retired:
		return fmt.Errorf("%w, which is retired, and the setting is version=%d. Restore a backup that was made after the data was re-encrypted, together with its record", err, counter)
	case other.Recorded.Counter >= counter:
		return fmt.Errorf("%w, but the setting is version=%d. Start the program with version=%s", err, counter, workloadkeys.VersionText(other.Recorded))
	}
	// A backup from during the re-encryption has data of both versions, so the old key alone would be wrong too.
	return fmt.Errorf("%w, but the setting is version=%d. Run the deployment with both versions, which keeps the record with version=%s, and re-encrypts the data: see docs/how-to/rotation.md",
		err, counter, workloadkeys.VersionText(other.Recorded))
}

// identities reports whether the key is a file with the age identities of all versions.
func (w *wanted) identities() bool { return w.purpose == derive.Age && !w.variable }

// everyVersion reports whether the program gets all versions that are not retired.
func (w *wanted) everyVersion() bool { return w.identities() || w.selection == allVersions }

// pin returns the version of a name, and tells people when that is decided.
func (k *session) pin(ctx context.Context, n *workloadkeys.Name, name string, program *workloadkeys.Workload) (api.Version, error) {
	before := n.View()
	v, err := program.Select(ctx, n)
	switch {
	case errors.Is(err, workloadkeys.ErrConflict):
		return v, fmt.Errorf("%w. See \"A conflict\" in docs/reference/key-versions.md", err)
	case errors.Is(err, workloadkeys.ErrAmbiguous):
		return v, fmt.Errorf("%w. A key with the setting version= needs no such decision", err)
	case errors.Is(err, workloadkeys.ErrNoRoom):
		return v, fmt.Errorf("%w. Without a policy, a key with the setting version= needs no pin", err)
	case err != nil:
		return v, err
	}
	version := workloadkeys.VersionText(v)
	switch first := before.Version.Counter == 0; {
	case !n.Recorded():
		k.warn(fmt.Sprintf("key %s has version %s now, and can get another one after a rotation or a recovery, because the cluster cannot pin versions until all its nodes are upgraded. "+
			"To prevent that, add the settings version= and record= to the key.", name, version))
	case first && before.Loss.To > 0:
		k.warn(fmt.Sprintf("key %s gets version %s, as it would have before a recovery lost entries, and keeps it from now on.", name, version))
	case first:
		k.warn(fmt.Sprintf("key %s gets version %s, the newest, and keeps it from now on. "+
			"To name the version of its data yourself, add the settings version= and record= to the key.", name, version))
	}
	return v, nil
}

// contents asks for a key, and returns its files by their names. The caller clears them.
func (k *session) contents(ctx context.Context, w *wanted) (files map[string][]byte, err error) {
	recorded, err := w.readRecord()
	if err != nil {
		return nil, err
	}
	program := &workloadkeys.Workload{Record: recorded, NewestGeneration: true}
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
	k.moves.remove(w.record)
	files = map[string][]byte{w.place: slices.Clone(texts[0])}
	if w.identities() {
		clear(files[w.place])
		files[w.place] = slices.Concat(texts...)
	}
	if w.selection == allVersions {
		for i, v := range versions {
			files[w.place+"."+workloadkeys.LongVersionText(v)] = slices.Clone(texts[i])
		}
	}
	return files, nil
}
