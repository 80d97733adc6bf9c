package download

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/buildinfo"
	"github.com/claviger/claviger/internal/python"
)

var (
	archive = bytes.Repeat([]byte("an interpreter "), 10_000)
	hash    = python.HashOf(archive)
)

// openWith returns a store with an empty cache.
func openWith(t *testing.T, env map[string]string) *Store {
	t.Helper()
	s := Open(func(name string) string { return env[name] }, func(string) {})
	s.cache = filepath.Join(t.TempDir(), "claviger")
	s.Folders = []string{s.cache}
	return s
}

// mirroredBy returns a store whose mirror is a server of the test.
func mirroredBy(t *testing.T, serve http.HandlerFunc) *Store {
	t.Helper()
	server := httptest.NewServer(serve)
	t.Cleanup(server.Close)
	return openWith(t, map[string]string{MirrorVariable: strings.Replace(server.URL, "//", "//ada:hunter2@", 1) + "/files/"})
}

func wantFiles(t *testing.T, s *Store, want int) {
	t.Helper()
	if entries, _ := os.ReadDir(s.cache); len(entries) != want {
		t.Errorf("the cache has %v, want %d files", entries, want)
	}
}

func TestDownloadHappensOnce(t *testing.T) {
	var downloads atomic.Int32
	s := mirroredBy(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/files/"+fileName(hash) {
			http.Redirect(w, r, "/storage", http.StatusFound) // as GitHub does
			return
		}
		downloads.Add(1)
		w.Header().Set("Content-Encoding", "gzip") // as some servers do for .gz
		w.Write(archive)
	})
	get := func(want int32) {
		t.Helper()
		if got, err := s.Get(t.Context(), hash); err != nil || !bytes.Equal(got, archive) || downloads.Load() != want {
			t.Fatalf("%d bytes after %d downloads, want %d downloads: %v", len(got), downloads.Load(), want, err)
		}
		wantFiles(t, s, 1)
	}
	get(1)
	get(1)
	if err := os.Truncate(filepath.Join(s.cache, fileName(hash)), 100); err != nil {
		t.Fatal(err)
	}
	get(2) // a damaged copy is replaced
}

func TestBadDownloadsAreRefused(t *testing.T) {
	sendHalf := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(len(archive)))
		w.Write(archive[:len(archive)/2])
	}
	for name, c := range map[string]struct {
		serve http.HandlerFunc
		want  string
	}{
		"cut":                  {sendHalf, "truncated after 75000 bytes"},
		"cut without a length": {func(w http.ResponseWriter, _ *http.Request) { w.Write(archive[:9]) }, "the file of 9 bytes has the SHA-256"},
		"empty":                {func(http.ResponseWriter, *http.Request) {}, "the file of 0 bytes"},
		"another hash":         {func(w http.ResponseWriter, _ *http.Request) { w.Write(bytes.ToUpper(archive)) }, hash.String() + " is pinned"},
		"not found":            {http.NotFound, "404 Not Found"},
		"redirects for ever":   {func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/again", http.StatusFound) }, "redirects"},
		"endless": {func(w http.ResponseWriter, _ *http.Request) {
			for err := error(nil); err == nil; {
				_, err = w.Write(archive)
			}
		}, "more than 10 MiB"},
		"silent":              {func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, "sent nothing for"},
		"silent after a part": {func(w http.ResponseWriter, r *http.Request) { sendHalf(w, r); <-r.Context().Done() }, "sent nothing for"},
	} {
		t.Run(name, func(t *testing.T) {
			s := mirroredBy(t, c.serve)
			if strings.HasPrefix(name, "silent") {
				s.idleTimeout = 100 * time.Millisecond
			}
			got, err := s.Get(t.Context(), hash)
			if got != nil || !errors.Is(err, python.ErrMissing) {
				t.Fatalf("got %d bytes, %v", len(got), err)
			}
			for _, want := range []string{c.want, "/files/" + fileName(hash) + " on any machine", MirrorVariable} {
				if !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
					t.Errorf("want %q and no password in: %v", want, err)
				}
			}
			wantFiles(t, s, 0)
		})
	}
}

func TestDownloadEndsWithItsCommand(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	s := mirroredBy(t, func(_ http.ResponseWriter, r *http.Request) { interrupt(); <-r.Context().Done() })
	if _, err := s.Get(ctx, hash); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v; want Canceled", err)
	}
}

func TestTwoCommandsDownloadAtOnce(t *testing.T) {
	var arrived, ended sync.WaitGroup
	arrived.Add(2)
	s := mirroredBy(t, func(w http.ResponseWriter, _ *http.Request) {
		arrived.Done()
		arrived.Wait()
		w.Write(archive)
	})
	for _, command := range []Store{*s, *s} {
		ended.Go(func() {
			if got, err := command.Get(t.Context(), hash); err != nil || !bytes.Equal(got, archive) {
				t.Errorf("got %d bytes, %v", len(got), err)
			}
		})
	}
	ended.Wait()
	wantFiles(t, s, 1)
	if _, err := python.Find(s.Folders, hash); err != nil {
		t.Error(err)
	}
}

func TestUnwritableCache(t *testing.T) {
	s := mirroredBy(t, func(w http.ResponseWriter, _ *http.Request) { w.Write(archive) })
	if err := os.WriteFile(s.cache, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, s.cache = range []string{s.cache, ""} {
		noticeText := ""
		s.uncached, s.notice = nil, func(text string) { noticeText += text }
		for range 2 {
			if got, err := s.Get(t.Context(), hash); err != nil || python.HashOf(got) != hash || strings.Count(noticeText, "cannot be cached") != 1 {
				t.Errorf("cache %q: %v, after %q", s.cache, err, noticeText)
			}
		}
	}
}

func TestMirrorWithASignedQuery(t *testing.T) {
	s := mirroredBy(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, fileName(hash)) && r.URL.RawQuery == "sig=s3cr3t" {
			w.Write(archive)
		}
	})
	noticeText := ""
	s.mirror, s.notice = s.mirror+"?sig=s3cr3t", func(text string) { noticeText += text }
	if _, err := s.Get(t.Context(), hash); err != nil {
		t.Error(err)
	}
	if _, err := s.Get(t.Context(), python.Hash{1}); err == nil || strings.Contains(noticeText+err.Error(), "s3cr3t") {
		t.Errorf("%v, after %q", err, noticeText)
	}
}

// If downloads are disabled, the error gives the reason and the URL for a manual download. The test calls only Current, which has no
// network code, so it contacts no server even if a guard is broken.
func TestWhenNothingIsDownloaded(t *testing.T) {
	published := releaseURLPrefix + Pinned().String()[:12] + "/" + fileName(Pinned())
	for want, env := range map[string]map[string]string{
		"built in a checkout":       nil,
		MirrorVariable + " is off":  {MirrorVariable: "off"},
		python.Variable + " is set": {python.Variable: "folder"},
	} {
		if env == nil && buildinfo.IsPublishedSource() {
			continue // the tests run in an unpacked archive
		}
		_, err := openWith(t, env).Current()
		if !errors.Is(err, python.ErrMissing) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), published) {
			t.Errorf("got %v, want %q and %s", err, want, published)
		}
	}
}

// A folder in $CLAVIGER_PYTHON disables downloads, so the advice to set a mirror does not help by itself.
func TestAdviceOnMirrorsSaysToUnsetTheFolder(t *testing.T) {
	_, err := openWith(t, map[string]string{python.Variable: "folder"}).Current()
	const want = "leave $CLAVIGER_PYTHON unset and set $CLAVIGER_PYTHON_MIRROR"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestMirrorThatIsNoURL(t *testing.T) {
	for _, mirror := range []string{"/srv/files", "file:///srv/files", "::"} {
		_, err := openWith(t, map[string]string{MirrorVariable: mirror}).Get(t.Context(), hash)
		if err == nil || !strings.Contains(err.Error(), "neither off nor a URL") {
			t.Errorf("mirror %s: %v, want a refusal because it is not a URL", mirror, err)
		}
	}
}

func TestInstalledInterpreterComesBeforeThePin(t *testing.T) {
	s := mirroredBy(t, func(http.ResponseWriter, *http.Request) { t.Error("the hash needs no download") })
	if got, err := s.Current(); err != nil || got != Pinned() {
		t.Errorf("got %s, %v", got, err)
	}
	if err := errors.Join(os.Mkdir(s.cache, 0o700), os.WriteFile(filepath.Join(s.cache, python.File), archive, 0o600)); err != nil {
		t.Fatal(err)
	}
	if got, err := s.Current(); err != nil || got != hash {
		t.Errorf("got %s, %v", got, err)
	}
}
