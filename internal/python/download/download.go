// Package download gives commands a Python interpreter, and fetches it if this machine lacks it. Daemons do not link this package.
//
// An interpreter is known by its hash, so neither the server nor the network needs trust.
package download

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/gateway"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/redact"
)

const (
	// MirrorVariable names the URL of a folder with interpreters, or is "off".
	MirrorVariable = "CLAVIGER_PYTHON_MIRROR"

	// .github/workflows/python.yml gives each pinned interpreter a tag of its own. So the address does not depend on a release.
	releases = "https://github.com/claviger/claviger/releases/download/python-"

	longestSilence  = 30 * time.Second
	longestDownload = 15 * time.Minute
)

// Store has the interpreters of a user.
type Store struct {
	Folders []string // with interpreters

	cache    string // the folder for downloads; empty if the user has none
	uncached []byte // the last download, if the cache did not take it
	mirror   string
	refusal  string // why nothing is downloaded
	silence  time.Duration
	notice   func(string)
}

// Open returns the store that the environment names. It calls notice before a download.
func Open(getenv func(string) string, notice func(string)) *Store {
	s := &Store{Folders: python.Folders(getenv), mirror: getenv(MirrorVariable), silence: longestSilence, notice: notice}
	if cache, err := os.UserCacheDir(); err == nil {
		s.cache = filepath.Join(cache, "claviger")
	}
	switch {
	case getenv(python.Variable) != "":
		s.refusal = "$" + python.Variable + " is set"
	case s.mirror == "off":
		s.refusal = "$" + MirrorVariable + " is off"
	case s.mirror == "" && !buildinfo.IsPublishedSource(): // a checkout may pin an interpreter that was never uploaded
		s.refusal = "this program was built in a checkout, and $" + MirrorVariable + " is not set"
	}
	return s
}

// Current returns the hash for new projects: that of the installed interpreter, or else the pinned one. It downloads nothing.
func (s *Store) Current() (python.Hash, error) {
	archive, err := python.Current(s.Folders)
	if !errors.Is(err, python.ErrMissing) {
		return python.HashOf(archive), err
	}
	if _, err := python.Find(s.Folders, Pinned()); err != nil && s.refusal != "" {
		return python.Hash{}, s.missing(Pinned(), s.refused())
	}
	return Pinned(), nil
}

// Get returns the archive with this hash. If no folder has it, Get downloads it into the cache.
func (s *Store) Get(ctx context.Context, hash python.Hash) ([]byte, error) {
	if archive, err := python.Find(s.Folders, hash); err == nil {
		return archive, nil
	}
	if s.uncached != nil && python.HashOf(s.uncached) == hash {
		return s.uncached, nil
	}
	if s.refusal != "" {
		return nil, s.missing(hash, s.refused())
	}
	s.notice("downloading the Python interpreter from " + s.shownAddress(hash))
	archive, err := s.fetch(ctx, hash)
	if err != nil {
		return nil, s.missing(hash, fmt.Errorf("its download failed: %w", err))
	}
	if err := s.keep(hash, archive); err != nil {
		s.uncached = archive
		s.notice(fmt.Sprintf("the interpreter cannot be cached, so each command downloads it again: %v; set $XDG_CACHE_HOME to a writable folder", err))
	}
	return archive, nil
}

// keep writes an archive into the cache. Two commands may do this at once. They write the same bytes, and readers never see a part.
func (s *Store) keep(hash python.Hash, archive []byte) error {
	if s.cache == "" {
		return errors.New("this user has no home folder")
	}
	if err := durable.MkdirAll(s.cache, 0o700); err != nil {
		return err
	}
	return durable.Replace(filepath.Join(s.cache, fileName(hash)), archive, 0o644)
}

func (s *Store) refused() error { return errors.New("it is not downloaded, because " + s.refusal) }

func (s *Store) missing(hash python.Hash, cause error) error {
	return fmt.Errorf("%w, and %w\nGet %s on any machine, and put it next to claviger or into the folder $%s. Alternatively, "+
		"set $%s to a mirror, or run deploy/python/build in a clone of the source",
		python.ErrMissing, cause, s.shownAddress(hash), python.Variable, MirrorVariable)
}

func fileName(hash python.Hash) string { return fmt.Sprintf("claviger-python-%.12s.tar.gz", hash) }

func (s *Store) address(hash python.Hash) string {
	folder := s.mirror
	if folder == "" || folder == "off" {
		folder = releases + hash.String()[:12]
	}
	return gateway.Join(folder, "/"+fileName(hash))
}

// shownAddress hides the credentials of a mirror.
func (s *Store) shownAddress(hash python.Hash) string { return redact.URL(s.address(hash)) }

func (s *Store) fetch(ctx context.Context, hash python.Hash) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silent := time.AfterFunc(s.silence, func() { cancel(fmt.Errorf("the server sent nothing for %s", s.silence)) })
	defer silent.Stop()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.address(hash), nil)
	if err != nil || (request.URL.Scheme != "http" && request.URL.Scheme != "https") {
		return nil, fmt.Errorf("$%s is neither off nor a URL with http:// or https://", MirrorVariable)
	}
	if _, err := redact.Parse(s.address(hash)); err != nil {
		return nil, fmt.Errorf("$%s: %w", MirrorVariable, err)
	}
	request.Header.Set("Accept-Encoding", "identity") // otherwise Go unpacks a file that a server labels as gzip
	response, err := gateway.Do(&http.Client{Timeout: longestDownload}, request)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), errors.Unwrap(err), err) // the outer error repeats the address
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server returned %d %s%s", response.StatusCode, http.StatusText(response.StatusCode), gateway.ProxyNote(nil, request))
	}
	archive, err := io.ReadAll(io.TeeReader(io.LimitReader(response.Body, python.MaxArchive+1), timerReset{silent, s.silence}))
	switch {
	case err != nil:
		return nil, fmt.Errorf("it was truncated after %d bytes: %w", len(archive), cmp.Or(context.Cause(ctx), err))
	case len(archive) > python.MaxArchive:
		return nil, fmt.Errorf("the file has more than %d MiB", python.MaxArchive>>20)
	case python.HashOf(archive) != hash:
		return nil, fmt.Errorf("the file of %d bytes has the SHA-256 %s, and %s is pinned", len(archive), python.HashOf(archive), hash)
	}
	return archive, nil
}

// timerReset starts a timer again at each write.
type timerReset struct {
	timer *time.Timer
	after time.Duration
}

func (t timerReset) Write(p []byte) (int, error) {
	t.timer.Reset(t.after)
	return len(p), nil
}
