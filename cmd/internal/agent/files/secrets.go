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

const (
	listEvery = 10 * time.Second // without a tag from the agent's poll, or after a problem
	lookEvery = time.Second      // at the agent's status, and at pid files
)

// secrets keeps the files of the selected secrets equal to the cluster's list. It keeps no values.
type secrets struct {
	agent    *agent.Agent
	dir      *directory
	selected selection
	held     map[string]*secretFile
	changed  bool
	tag      string          // of the last pass, if it had no problem
	reported map[string]bool // the problems of the last pass
}

// secretFile is what is known of one secret.
type secretFile struct {
	written stamp  // the version in the file; zero without a file
	epoch   uint64 // of that read
	asked   stamp  // the entry of the list that caused the last read; zero if another read is due
	problem error  // why that read did not reach the file
}

// stamp tells versions apart. After a recovery that lost entries, a number can come again with another value.
type stamp struct {
	version uint64
	time    int64
}

func stampOf(info api.SecretInfo) stamp { return stamp{info.Version, info.Time.UnixNano()} }

func passing(err error) bool { return errors.Is(err, agent.ErrAway) || errors.Is(err, agent.ErrLimit) }

// first writes all files. It waits for an absent cluster, and fails if a file would be missing.
func (s *secrets) first(ctx context.Context) error {
	if err := s.dir.mkdir(secretsDir); err != nil {
		return err
	}
	problems, err := s.pass(ctx)
	for passing(err) && ctx.Err() == nil {
		s.report([]error{err})
		select {
		case <-ctx.Done():
		case <-time.After(listEvery):
			problems, err = s.pass(ctx)
		}
	}
	for _, name := range s.selected {
		if err == nil && !isFolder(name) && s.held[name] == nil {
			problems = append(problems, fmt.Errorf("the policy has no secret %s; for a folder, write --files-only secrets/%[1]s/", name))
		}
	}
	s.changed = false
	return errors.Join(append(problems, err)...)
}

// follow runs until ctx ends, or until the directory fails.
func (s *secrets) follow(ctx context.Context, changed func()) error {
	daily := time.Tick(agent.RereadEvery)
	for due := time.Now().Add(listEvery); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-daily:
			s.tag = ""
			for _, f := range s.held {
				f.asked = stamp{}
			}
		case <-time.After(lookEvery):
		}
		var problems []error
		err := s.agent.Status()
		if !errors.Is(err, agent.ErrRefused) {
			if !agent.MustRead(s.tag, s.agent.Changes().Secrets, due) {
				continue
			}
			problems, err = s.pass(ctx)
			due = time.Now().Add(listEvery)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, agent.ErrRefused):
			if err := s.removeIf(func(string, *secretFile) bool { return true }); err != nil {
				return err
			}
			due, s.tag = time.Now(), ""
		case passing(err), errors.Is(err, agent.ErrInvalid):
			problems = append(problems, err)
		case err != nil:
			return err
		}
		if s.report(problems); s.changed {
			s.changed = false
			changed()
		}
	}
}

// report logs each problem when it begins.
func (s *secrets) report(problems []error) {
	now := map[string]bool{}
	for _, p := range problems {
		if now[p.Error()] = true; !s.reported[p.Error()] {
			s.agent.Log.Error("--files: secrets may be outdated or missing", "error", p)
		}
	}
	s.reported = now
}

// pass asks for the list, and reads only the secrets that have changed. A problem concerns one secret, and an error ends the pass.
func (s *secrets) pass(ctx context.Context) (problems []error, err error) {
	tag := s.agent.Changes().Secrets
	s.tag = ""
	var list api.SecretList
	if err := s.agent.Ask(ctx, func(ctx context.Context) (err error) {
		list, err = s.agent.Cluster.Secrets(ctx)
		return err
	}); err != nil {
		return nil, err
	}
	// Deletions come first, because they can make room for a name.
	err = s.removeIf(func(name string, f *secretFile) bool {
		at, listed := slices.BinarySearchFunc(list.Secrets, name, func(info api.SecretInfo, name string) int { return cmp.Compare(info.Name, name) })
		if !listed { // a recovery has lost it; the file stays until people confirm the list
			return !list.Unconfirmed
		}
		info := list.Secrets[at]
		return info.Deleted && (!info.Unconfirmed || info.Version > f.written.version)
	})
	for _, info := range list.Secrets {
		if err != nil {
			break
		}
		if !info.Deleted && s.selected.has(info.Name) {
			var problem error
			if problem, err = s.update(ctx, info); problem != nil {
				problems = append(problems, fmt.Errorf("the secret %s: %w", info.Name, problem))
			}
		}
	}
	if err == nil && len(problems) == 0 {
		s.tag = tag
	}
	return problems, err
}

func (s *secrets) removeIf(gone func(string, *secretFile) bool) error {
	for name, f := range s.held {
		if !gone(name, f) {
			continue
		}
		if delete(s.held, name); f.written == (stamp{}) {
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

func (s *secrets) update(ctx context.Context, listed api.SecretInfo) (problem, err error) {
	f := s.held[listed.Name]
	if f == nil {
		f = new(secretFile)
		s.held[listed.Name] = f
	}
	switch {
	case stampOf(listed) == f.written && (f.asked != stamp{} || listed.Unconfirmed):
		return nil, nil
	case listed.Unconfirmed:
		f.asked = stamp{} // the new epoch can bring back a version that was refused
		return errors.New("a recovery has lost entries, so it may be outdated; the approvers must confirm it with 'claviger policy registers'"), nil
	case stampOf(listed) == f.asked:
		return f.problem, nil
	case s.dir.inTheWay(listed.Name):
		return errors.New("one path cannot be a file and a folder, as for the secrets a and a/b; delete one of them, or choose with --files-only"), nil
	}
	var got *client.Secret
	err = s.agent.Ask(ctx, func(ctx context.Context) (err error) { // the agent's cache could have the version before
		got, err = s.agent.Cluster.Secret(ctx, listed.Name)
		return err
	})
	switch {
	case errors.Is(err, client.ErrSecretValue): // only a new version helps
		f.asked, f.problem = stampOf(listed), err
		return err, nil
	case errors.Is(err, agent.ErrNotFound), errors.Is(err, agent.ErrInvalid): // the next list says more
		return err, nil
	case err != nil:
		return nil, err
	}
	defer clear(got.Value)
	f.asked, f.problem = stampOf(listed), nil
	if cmp.Or(cmp.Compare(got.Epoch, f.epoch), cmp.Compare(got.Version, f.written.version)) < 0 {
		f.problem = fmt.Errorf("version %d was refused, because the file has version %d", got.Version, f.written.version)
		return f.problem, nil
	}
	if stampOf(got.SecretInfo) == f.written { // the daily read must not make services reload
		return nil, nil
	}
	if err := s.dir.putSecret(listed.Name, got.Value); err != nil {
		return nil, err
	}
	f.written, f.epoch, s.changed = stampOf(got.SecretInfo), got.Epoch, true
	s.agent.Log.Info("--files: wrote a secret", "secret", listed.Name, "version", got.Version)
	return nil, nil
}
