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
	pinnedVersion   selection = iota // no setting: the version that the key name is pinned to
	numberedVersion                  // version=COUNTER or version=GENERATION.COUNTER
	newestVersion                    // version=newest
	allVersions                      // version=all: the pinned version, and an extra file for each live version
	keptVersion                      // keep=COUNTER or keep=GENERATION.COUNTER: pins the key name to this version
)

// maxVersions limits how many versions of one key a program gets. Each is a key release with a record in the transparency log.
const maxVersions = 256

// parseVersion reads GENERATION.COUNTER, or COUNTER for the first generation.
func parseVersion(text string) (api.Version, error) {
	generationText, counterText, hasGeneration := strings.Cut(text, ".")
	if !hasGeneration {
		generationText = "1"
		counterText = text
	}
	generation, generationErr := strconv.ParseUint(generationText, 10, 32)
	counter, counterErr := strconv.ParseUint(counterText, 10, 32)
	if generationErr != nil || counterErr != nil || generation == 0 || counter == 0 {
		return api.Version{}, fmt.Errorf("%q is not a key version: use its number, as in 1", text)
	}
	return api.Version{Generation: generation, Counter: counter}, nil
}

// selectVersion parses the setting version= or keep=.
func (w *keySpec) selectVersion(setting, value string) (err error) {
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

// linkKeySpecs calls linkTo for each pair of a command's keys that have the same name. It modifies the lists' elements.
func linkKeySpecs(lists ...[]keySpec) error {
	var all []*keySpec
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
			if err := w.linkTo(other); err != nil {
				return err
			}
		}
	}
	return nil
}

// linkTo refuses settings of w that contradict those of other, a key with the same name, which may be w itself. If w has the setting
// keep=, it also records how the two keys affect each other.
func (w *keySpec) linkTo(other *keySpec) error {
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

// resolveVersion looks up a key name, and decides which version the program gets. When it returns, the cluster has recorded that the
// program needs this version.
func (k *session) resolveVersion(ctx context.Context, w *keySpec, program *workloadkeys.Workload) (n *workloadkeys.Name, v api.Version, err error) {
	n, err = k.keys.Name(ctx, w.name)
	if err != nil {
		return nil, v, err
	}
	if w.shortForm {
		v, err = k.selectNumbered(ctx, n, w, program)
		return n, v, err
	}
	// After a recovery, even an explicit version needs confirmation, because a lost handover changes which key a number refers to.
	if k.keys.Governed() {
		if err := n.Confirmed(); err != nil {
			program.Record.Report(ctx, n)
			return nil, v, err
		}
	}
	k.rewrapOrWarn(ctx, n, w.name)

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

	live := n.Live()
	unpinned := n.Version().Counter == 0
	if w.needsAllVersions() && unpinned && live.Retired+1 < live.Counter {
		// The name will be pinned to the newest version. But the program may also read data of older versions, such as messages
		// that were encrypted to an older public key.
		if err := n.Need(ctx, api.Version{Generation: api.FirstGeneration, Counter: live.Retired + 1}); err != nil {
			return nil, v, err
		}
	}
	v, err = k.pinVersion(ctx, n, w.name, program)
	return n, v, err
}

// rewrapOrWarn re-encrypts handed-over keys with the policy's newest key version. A failure does not stop the program.
func (k *session) rewrapOrWarn(ctx context.Context, n *workloadkeys.Name, name string) {
	if err := n.Rewrap(ctx); err != nil {
		k.warn(fmt.Sprintf("key %s still needs an old version of the policy's keys: %v", name, err))
	}
}

// selectNumbered selects the version for the setting version=COUNTER, which has no generation.
func (k *session) selectNumbered(ctx context.Context, n *workloadkeys.Name, w *keySpec, program *workloadkeys.Workload) (api.Version, error) {
	newRecord := w.record != "" && program.Record.Equal(&workloadkeys.Record{})
	v, err := program.SelectNumbered(ctx, n, w.version.Counter)
	if err != nil {
		return v, explainNumbered(err, w, n.Live())
	}
	k.rewrapOrWarn(ctx, n, w.name)
	if pinned := n.Version(); newRecord && pinned.Counter > 0 && pinned.Counter != v.Counter {
		k.warn(fmt.Sprintf("key %s: the new key record %s says version %d, but programs without version= get version %s. "+
			"That is correct only if this data is new, or was encrypted with version %[3]d", w.name, w.record, v.Counter, workloadkeys.VersionText(pinned)))
	}
	return v, nil
}

// explainNumbered adds a remedy to an error of selectNumbered.
func explainNumbered(err error, w *keySpec, live api.LiveVersions) error {
	counter := w.version.Counter
	if other, found := errors.AsType[*workloadkeys.OtherRootError](err); found {
		return fmt.Errorf(
			"%w. For data that a program without version= has encrypted, use version=%s. For data that a program with version=%d has encrypted, use version=1.%[3]d",
			err, workloadkeys.VersionText(other.Held), counter)
	}
	if errors.Is(err, workloadkeys.ErrNoVersion) && counter > live.Counter {
		return fmt.Errorf(
			"the setting is version=%d, but the newest version is %d, because the approvers have not rotated yet or a recovery has lost their rotation: %w",
			counter, live.Counter, err)
	}
	other, found := errors.AsType[*workloadkeys.OtherVersionError](err)
	switch {
	case !found:
		return err
	case other.Recorded.Counter == 0:
		return fmt.Errorf("%w. Keep the setting that wrote %s, or see \"Switch to version=\" in docs/reference/key-versions.md", err, w.record)
	case other.Recorded.Counter <= live.Retired:
		return fmt.Errorf(
			"%w, which is retired, and the setting is version=%d. Restore a backup that was made after the data was re-encrypted, together with its record",
			err, counter)
	case other.Recorded.Counter >= counter:
		return fmt.Errorf("%w, but the setting is version=%d. Start the program with version=%s", err, counter, workloadkeys.VersionText(other.Recorded))
	}
	// A backup that was made during the re-encryption contains data of both versions, so the old key alone would be wrong too.
	return fmt.Errorf(
		"%w, but the setting is version=%d. Run the deployment with both versions, which keeps the record with version=%s, and re-encrypts the data: see docs/how-to/rotation.md",
		err, counter, workloadkeys.VersionText(other.Recorded))
}

// isAgeIdentityFile reports whether the key is a file with the age identities of all versions.
func (w *keySpec) isAgeIdentityFile() bool { return w.purpose == derive.Age && !w.variable }

// needsAllVersions reports whether the program gets all versions that are not retired.
func (w *keySpec) needsAllVersions() bool { return w.isAgeIdentityFile() || w.selection == allVersions }

// pinVersion returns the version that a key name is pinned to, and pins the name if it has no version yet. It warns when it creates
// the pin, and when the cluster cannot record one.
func (k *session) pinVersion(ctx context.Context, n *workloadkeys.Name, name string, program *workloadkeys.Workload) (api.Version, error) {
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
	first := before.Version.Counter == 0
	switch {
	case !n.Recorded():
		k.warn(fmt.Sprintf(
			"key %s has version %s now, and can get another one after a rotation or a recovery, because the cluster cannot pin versions until all its nodes are upgraded. "+
				"To prevent that, add the settings version= and record= to the key.", name, version))
	case first && before.Loss.To > 0:
		k.warn(fmt.Sprintf("key %s gets version %s, as it would have before a recovery lost entries, and keeps it from now on.", name, version))
	case first:
		k.warn(fmt.Sprintf("key %s gets version %s, the newest, and keeps it from now on. "+
			"To name the version of its data yourself, add the settings version= and record= to the key.", name, version))
	}
	return v, nil
}

// buildKeyFiles fetches the versions of a key that the program needs, and updates the key record. It returns the contents of the
// key's files by name. The caller should clear them after use.
func (k *session) buildKeyFiles(ctx context.Context, w *keySpec) (files map[string][]byte, err error) {
	recorded, err := w.readRecord()
	if err != nil {
		return nil, err
	}
	program := &workloadkeys.Workload{Record: recorded, NewestGeneration: true}
	n, selected, err := k.resolveVersion(ctx, w, program)
	if err != nil {
		return nil, err
	}
	versions, err := k.versionsToDeliver(n, w, selected)
	if err != nil {
		return nil, err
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
		texts[i], err = w.encodeKey(key)
		key.Destroy()
		if err != nil {
			return nil, err
		}
	}
	if err := w.writeRecord(&recorded, &program.Record); err != nil {
		return nil, err
	}
	k.moves.remove(w.record)

	files = map[string][]byte{w.destination: slices.Clone(texts[0])}
	if w.isAgeIdentityFile() {
		clear(files[w.destination])
		files[w.destination] = slices.Concat(texts...)
	}
	if w.selection == allVersions {
		for i, v := range versions {
			files[w.destination+"."+workloadkeys.LongVersionText(v)] = slices.Clone(texts[i])
		}
	}
	return files, nil
}

// versionsToDeliver returns the selected version. If the program needs all versions, the other enabled ones follow.
func (k *session) versionsToDeliver(n *workloadkeys.Name, w *keySpec, selected api.Version) ([]api.Version, error) {
	versions := []api.Version{selected}
	if !w.needsAllVersions() {
		return versions, nil
	}
	enabled, complete := n.Enabled(maxVersions)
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
	others := slices.DeleteFunc(enabled, func(v api.Version) bool { return v == selected })
	return append(versions, others...), nil
}
