//go:build linux

package files

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// The agent's poll returns a change tag, which changes whenever any secret changes. A failed poll has no tag.
const (
	listInterval  = 10 * time.Second // between two listings, if the agent's poll has no change tag or the last sync had a problem
	checkInterval = time.Second      // between two checks of the agent's status, and of pid files
)

// secretSyncer keeps the files of the selected secrets in sync with the cluster. It does not keep their values in memory.
type secretSyncer struct {
	agent    *agent.Agent
	dir      *directory
	selected selection
	files    map[string]*secretFile // by the name of the secret
	changed  bool                   // a file has changed since programs were last notified
	tag      string                 // the change tag of the last sync, or empty if that sync had a problem
	reported map[string]bool        // the problems of the last sync, which are already in the log
}

// secretFile is the state of one secret's file.
type secretFile struct {
	written   versionStamp // the version in the file; zero if there is no file
	epoch     uint64       // the cluster's epoch when that version was read
	requested versionStamp // the listed version that caused the last read; zero if another read is due
	problem   error        // why the result of that read was not written to the file
}

// versionStamp identifies a version of a secret. The number alone is not enough: after a recovery that lost log entries, the
// same number can be used again for another value.
type versionStamp struct {
	version uint64
	time    int64
}

func stampOf(info api.SecretInfo) versionStamp {
	return versionStamp{version: info.Version, time: info.Time.UnixNano()}
}

func isTransient(err error) bool {
	return errors.Is(err, agent.ErrAway) || errors.Is(err, agent.ErrLimit)
}

// syncInitially writes all selected files. It retries while the cluster is unavailable, and fails if any file would be missing.
func (s *secretSyncer) syncInitially(ctx context.Context) error {
	if err := s.dir.mkdir(secretsDir); err != nil {
		return err
	}
	problems, err := s.syncOnce(ctx)
	for isTransient(err) && ctx.Err() == nil {
		s.logNewProblems([]error{err})
		select {
		case <-ctx.Done():
		case <-time.After(listInterval):
			problems, err = s.syncOnce(ctx)
		}
	}
	// A secret that was selected by its exact name must exist.
	for _, name := range s.selected {
		if err == nil && !isFolder(name) && s.files[name] == nil {
			problems = append(problems, fmt.Errorf("the policy has no secret %s; for a folder, write --files-only secrets/%s/", name, name))
		}
	}
	s.changed = false
	return errors.Join(append(problems, err)...)
}

// keepInSync updates the files until ctx ends, or until an operation on the directory fails. It calls notify after each round
// that has changed a file.
func (s *secretSyncer) keepInSync(ctx context.Context, notify func()) error {
	daily := time.Tick(agent.RereadEvery)
	due := time.Now().Add(listInterval)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-daily:
			// Read all secrets again, so that the transparency log records their use.
			s.tag = ""
			for _, f := range s.files {
				f.requested = versionStamp{}
			}
		case <-time.After(checkInterval):
		}

		var problems []error
		err := s.agent.Status()
		if !errors.Is(err, agent.ErrRefused) {
			if !agent.MustRead(s.tag, s.agent.Changes().Secrets, due) {
				continue
			}
			problems, err = s.syncOnce(ctx)
			due = time.Now().Add(listInterval)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, agent.ErrRefused):
			// The cluster refuses this guest. Remove all secrets, and sync again as soon as the guest is allowed.
			if err := s.removeIf(func(string, *secretFile) bool { return true }); err != nil {
				return err
			}
			due = time.Now()
			s.tag = ""
		case isTransient(err), errors.Is(err, agent.ErrInvalid):
			problems = append(problems, err)
		case err != nil:
			return err
		}

		s.logNewProblems(problems)
		if s.changed {
			s.changed = false
			notify()
		}
	}
}

// logNewProblems logs each problem that was not also passed to the previous call.
func (s *secretSyncer) logNewProblems(problems []error) {
	current := map[string]bool{}
	for _, p := range problems {
		current[p.Error()] = true
		if !s.reported[p.Error()] {
			s.agent.Log.Error("--files: secrets may be outdated or missing", "error", p)
		}
	}
	s.reported = current
}

// syncOnce lists the secrets, and reads only those that have changed. It returns two kinds of failure: each problem affects a
// single secret, and err means that the sync was aborted.
func (s *secretSyncer) syncOnce(ctx context.Context) (problems []error, err error) {
	tag := s.agent.Changes().Secrets
	s.tag = ""
	var list api.SecretList
	err = s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		list, err = s.agent.Cluster.Secrets(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}

	// Remove files first, because that can free the path for a new secret.
	err = s.removeIf(func(name string, f *secretFile) bool { return isDeleted(list, name, f) })
	if err != nil {
		return nil, err
	}

	for _, info := range list.Secrets {
		if info.Deleted || !s.selected.includes(info.Name) {
			continue
		}
		problem, err := s.updateFile(ctx, info)
		if problem != nil {
			problems = append(problems, fmt.Errorf("the secret %s: %w", info.Name, problem))
		}
		if err != nil {
			return problems, err
		}
	}
	if len(problems) == 0 {
		s.tag = tag
	}
	return problems, nil
}

// isDeleted reports whether the list shows that a secret's file must be removed.
func isDeleted(list api.SecretList, name string, f *secretFile) bool {
	at, listed := slices.BinarySearchFunc(list.Secrets, name, func(info api.SecretInfo, name string) int {
		return cmp.Compare(info.Name, name)
	})
	if !listed {
		// A recovery has lost the secret. Keep the file until the approvers confirm the list.
		return !list.Unconfirmed
	}
	// An unconfirmed deletion counts only if it is newer than the file.
	info := list.Secrets[at]
	return info.Deleted && (!info.Unconfirmed || info.Version > f.written.version)
}

// removeIf forgets each secret for which shouldRemove returns true, and removes its file.
func (s *secretSyncer) removeIf(shouldRemove func(string, *secretFile) bool) error {
	for name, f := range s.files {
		if !shouldRemove(name, f) {
			continue
		}
		delete(s.files, name)
		if f.written == (versionStamp{}) {
			continue
		}
		if err := s.dir.removeSecret(name); err != nil {
			return err
		}
		s.changed = true
		s.agent.Log.Info("--files: removed a secret", "secret", name)
	}
	return nil
}

// updateFile reads a listed secret and writes its file, unless the file is up to date. A problem affects only this secret, and
// an error aborts the sync.
func (s *secretSyncer) updateFile(ctx context.Context, listed api.SecretInfo) (problem, err error) {
	f := s.files[listed.Name]
	if f == nil {
		f = new(secretFile)
		s.files[listed.Name] = f
	}
	rereadDue := f.requested == versionStamp{}
	upToDate := stampOf(listed) == f.written
	switch {
	case upToDate && (!rereadDue || listed.Unconfirmed): // a due reread waits until the secret is confirmed
		return nil, nil
	case listed.Unconfirmed:
		f.requested = versionStamp{} // read it again after the confirmation: the new epoch can make a refused version valid
		return errors.New("a recovery has lost entries, so it may be outdated; the approvers must confirm it with 'claviger repair'"), nil
	case stampOf(listed) == f.requested: // this version was read before, so the outcome is the same
		return f.problem, nil
	case s.dir.hasPathConflict(listed.Name):
		return errors.New("one path cannot be a file and a folder, as for the secrets a and a/b; delete one of them, or choose with --files-only"), nil
	}

	// Bypass the agent's cache, which could still have the previous version.
	var got *client.Secret
	err = s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		got, err = s.agent.Cluster.Secret(ctx, listed.Name)
		return err
	})
	switch {
	case errors.Is(err, client.ErrSecretValue): // another read is pointless until there is a new version
		f.requested = stampOf(listed)
		f.problem = err
		return err, nil
	case errors.Is(err, agent.ErrNotFound), errors.Is(err, agent.ErrInvalid): // the next list will show what happened
		return err, nil
	case err != nil:
		return nil, err
	}
	defer clear(got.Value)

	f.requested = stampOf(listed)
	f.problem = nil
	// Compare the epochs first, and the versions only within the same epoch.
	isRollback := cmp.Or(cmp.Compare(got.Epoch, f.epoch), cmp.Compare(got.Version, f.written.version)) < 0
	if isRollback {
		f.problem = fmt.Errorf("version %d was refused, because the file has version %d", got.Version, f.written.version)
		return f.problem, nil
	}
	if stampOf(got.SecretInfo) == f.written { // the daily reread must not make services reload
		return nil, nil
	}
	if err := s.dir.putSecret(listed.Name, got.Value); err != nil {
		return nil, err
	}
	f.written = stampOf(got.SecretInfo)
	f.epoch = got.Epoch
	s.changed = true
	s.agent.Log.Info("--files: wrote a secret", "secret", listed.Name, "version", got.Version)
	return nil, nil
}
