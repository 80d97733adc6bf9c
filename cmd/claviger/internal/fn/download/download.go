// Package download provides commands with a Python interpreter, and downloads it if it is not installed. Daemons do not link this
// package.
//
// An interpreter is identified by its hash, so neither the server nor the network has to be trusted.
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
	// MirrorVariable names the environment variable that holds the URL of a folder with interpreters, or "off" to disable downloads.
	MirrorVariable = "CLAVIGER_PYTHON_MIRROR"

	// releaseURLPrefix is followed by the beginning of the interpreter's hash. .github/workflows/python.yml publishes each pinned
	// interpreter under its own tag, so the URL does not depend on a software release.
	releaseURLPrefix = "https://github.com/claviger/claviger/releases/download/python-"

	idleTimeout     = 30 * time.Second
	downloadTimeout = 15 * time.Minute
)

// Store finds, downloads and caches the interpreters of one user.
type Store struct {
	Folders []string // the folders that are searched for interpreters

	cache          string // the folder for downloads; empty if the user has none
	uncached       []byte // the last download, if it could not be written to the cache
	mirror         string
	disabledReason string // why downloads are disabled; empty if they are enabled
	idleTimeout    time.Duration
	notice         func(string)
}

// Open returns a Store that is configured by the environment. The Store calls notice with messages for the user, such as before a download.
func Open(getenv func(string) string, notice func(string)) *Store {
	s := &Store{Folders: python.Folders(getenv), mirror: getenv(MirrorVariable), idleTimeout: idleTimeout, notice: notice}
	if cache, err := os.UserCacheDir(); err == nil {
		s.cache = filepath.Join(cache, "claviger")
	}
	switch {
	case getenv(python.Variable) != "":
		s.disabledReason = "$" + python.Variable + " is set"
	case s.mirror == "off":
		s.disabledReason = "$" + MirrorVariable + " is off"
	case s.mirror == "" && !buildinfo.IsPublishedSource(): // a checkout may pin an interpreter that was never uploaded
		s.disabledReason = "this program was built in a checkout, and $" + MirrorVariable + " is not set"
	}
	return s
}

// Current returns the hash of the interpreter for new projects. That is the installed interpreter, or else the pinned one. Current
// downloads nothing.
func (s *Store) Current() (python.Hash, error) {
	archive, err := python.Current(s.Folders)
	if !errors.Is(err, python.ErrMissing) {
		return python.HashOf(archive), err // an interpreter is installed, or looking for it has failed
	}
	if _, err := python.Find(s.Folders, Pinned()); err != nil && s.disabledReason != "" {
		return python.Hash{}, s.missingError(Pinned(), s.disabledError())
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
	if s.disabledReason != "" {
		return nil, s.missingError(hash, s.disabledError())
	}
	s.notice("downloading the Python interpreter from " + s.redactedURL(hash))
	archive, err := s.fetchArchive(ctx, hash)
	if err != nil {
		return nil, s.missingError(hash, fmt.Errorf("its download failed: %w", err))
	}
	if err := s.writeCache(hash, archive); err != nil {
		s.uncached = archive
		s.notice(fmt.Sprintf("the interpreter cannot be cached, so each command downloads it again: %v; set $XDG_CACHE_HOME to a writable folder", err))
	}
	return archive, nil
}

// writeCache writes an archive into the cache. Two commands may do this concurrently, because they write the same bytes and the file is
// replaced atomically.
func (s *Store) writeCache(hash python.Hash, archive []byte) error {
	if s.cache == "" {
		return errors.New("this user has no home folder")
	}
	if err := durable.MkdirAll(s.cache, 0o700); err != nil {
		return err
	}
	return durable.Replace(filepath.Join(s.cache, fileName(hash)), archive, 0o644)
}

func (s *Store) disabledError() error {
	return errors.New("it is not downloaded, because " + s.disabledReason)
}

// missingError returns python.ErrMissing with its cause, and with instructions for installing the interpreter by hand.
func (s *Store) missingError(hash python.Hash, cause error) error {
	return fmt.Errorf("%w, and %w\nRun deploy/python/build in a clone of the source, or get %s on any machine if it is published. "+
		"Put the file next to claviger, or into the folder $%s if that is set. Alternatively, leave $%s unset and set $%s to a mirror",
		python.ErrMissing, cause, s.redactedURL(hash), python.Variable, python.Variable, MirrorVariable)
}

func fileName(hash python.Hash) string { return fmt.Sprintf("claviger-python-%.12s.tar.gz", hash) }

func (s *Store) downloadURL(hash python.Hash) string {
	folder := s.mirror
	if folder == "" || folder == "off" {
		folder = releaseURLPrefix + hash.String()[:12] // the same 12 hex digits as in fileName
	}
	return gateway.Join(folder, "/"+fileName(hash))
}

// redactedURL returns the download URL without the credentials of a mirror.
func (s *Store) redactedURL(hash python.Hash) string { return redact.URL(s.downloadURL(hash)) }

// fetchArchive downloads the archive with the given hash, and checks the hash.
func (s *Store) fetchArchive(ctx context.Context, hash python.Hash) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idleTimer := time.AfterFunc(s.idleTimeout, func() { cancel(fmt.Errorf("the server sent nothing for %s", s.idleTimeout)) })
	defer idleTimer.Stop()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, s.downloadURL(hash), nil)
	if err != nil || (request.URL.Scheme != "http" && request.URL.Scheme != "https") {
		return nil, fmt.Errorf("$%s is neither off nor a URL with http:// or https://", MirrorVariable)
	}
	if _, err := redact.Parse(s.downloadURL(hash)); err != nil {
		return nil, fmt.Errorf("$%s: %w", MirrorVariable, err)
	}
	request.Header.Set("Accept-Encoding", "identity") // otherwise Go unpacks a file that a server labels as gzip

	response, err := gateway.Do(&http.Client{Timeout: downloadTimeout}, request)
	if err != nil {
		return nil, cmp.Or(context.Cause(ctx), errors.Unwrap(err), err) // unwrapped, because the outer error repeats the URL
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server returned %d %s%s",
			response.StatusCode, http.StatusText(response.StatusCode), gateway.ProxyNote(nil, request))
	}

	body := io.LimitReader(response.Body, python.MaxArchive+1)
	archive, err := io.ReadAll(io.TeeReader(body, timerReset{idleTimer, s.idleTimeout}))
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

// timerReset is a writer that discards its input, and restarts a timer at each write.
type timerReset struct {
	timer *time.Timer
	after time.Duration
}

func (t timerReset) Write(p []byte) (int, error) {
	t.timer.Reset(t.after)
	return len(p), nil
}
