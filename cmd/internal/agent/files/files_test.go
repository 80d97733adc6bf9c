//go:build linux

package files

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/renewal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

type state = agenttest.FakeState

type fixture struct {
	*agenttest.Fake
	t   *testing.T
	dir string
}

func newFixture(t *testing.T) *fixture {
	return &fixture{agenttest.NewFake(), t, filepath.Join(agenttest.Memory(t), "agent", "files")}
}

func inFakeTime(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) { test(t, newFixture(t)) })
}

func (w *fixture) tryStartAgent(args ...string) (*agenttest.Running, error) {
	return agenttest.Start(w.t, w.Config(), NewDoor(&renewal.Source{Authority: w.Fake}), append([]string{"--files", w.dir}, args...)...)
}

func (w *fixture) startAgent(args ...string) *agenttest.Running {
	w.t.Helper()
	return agenttest.Must(w.tryStartAgent(args...))(w.t)
}

// wantSecrets waits for the agent's next refresh, and checks that exactly these secrets exist. The arguments alternate between name and
// value.
func (w *fixture) wantSecrets(pairs ...string) {
	w.t.Helper()
	time.Sleep(listInterval + checkInterval)
	synctest.Wait()
	got, want, top := map[string]string{}, map[string]string{}, os.DirFS(w.dir+"/secrets")
	for i := 0; i < len(pairs); i += 2 {
		want[pairs[i]] = pairs[i+1]
	}
	err := fs.WalkDir(top, ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			got[name] = string(agenttest.Must(fs.ReadFile(top, name))(w.t))
		}
		return err
	})
	if err != nil || !maps.Equal(got, want) {
		w.t.Fatalf("files %.80q, want %.80q: %v", got, want, err)
	}
}

// countKeys counts the private keys in the directory, also the hidden ones.
func (w *fixture) countKeys() int {
	return len(agenttest.Must(filepath.Glob(w.dir + "/.claviger/tls/*/key.pem"))(w.t))
}

func wantRefusal(t *testing.T, attempt string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("%s: %v, want %q", attempt, err, text)
		return
	}
	t.Logf("%s: %v", attempt, err)
}

func TestSecretsFollowTheList(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		odd, large := "\ufeffhidden\x00\r\n", strings.Repeat("x", api.MaxSecret)
		w.Put("db/password", odd)
		w.Put("large.bin", large)
		running := w.startAgent()
		if got := agenttest.Must(os.ReadFile(w.dir + "/secrets/db/password"))(t); string(got) != odd || w.countKeys() != 1 {
			t.Fatal("the agent is ready before its files")
		}
		time.Sleep(10 * time.Minute)
		w.Put("db/password", "hidden too")
		w.wantSecrets("db/password", "hidden too", "large.bin", large)
		if w.Change(nil).Reads != 3 {
			t.Errorf("%d reads of three versions; want 3", w.Change(nil).Reads)
		}
		w.Put("db/password", "")
		w.Put("large.bin", "")
		w.Put("db", "a file where a folder was")
		w.wantSecrets("db", "a file where a folder was")
		if err := running.Stop(); err != nil || strings.Contains(running.Log(), "hidden") {
			t.Errorf("Stop failed (%v), or the log contains a secret", err)
		}
		if left := agenttest.Must(os.ReadDir(w.dir))(t); len(left) != 1 || w.countKeys() != 0 {
			t.Errorf("after Stop the directory has %v, want one entry and no private key", left)
		}
	})
}

func TestDailyReadLeavesTheFileAlone(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "1")
		running := w.startAgent("--files-only", "secrets/a")
		time.Sleep(25 * time.Hour)
		w.wantSecrets("a", "1")
		if reads, writes := w.Change(nil).Reads, strings.Count(running.Log(), "wrote a secret"); reads != 2 || writes != 1 {
			t.Errorf("%d reads and %d writes in 25 hours, want 2 and 1", reads, writes)
		}
	})
}

func TestOnlyARefusalRemovesFiles(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "1")
		w.startAgent()
		w.Change(func(s *state) { s.Err = agenttest.ErrAway })
		time.Sleep(59 * time.Minute)
		w.wantSecrets("a", "1")
		if w.countKeys() != 1 {
			t.Error("the certificate was removed before it expired")
		}
		time.Sleep(time.Minute)
		w.wantSecrets("a", "1")
		if w.countKeys() != 0 {
			t.Error("the certificate was kept after it expired")
		}
		w.Change(func(s *state) { s.Err = nil })
		time.Sleep(time.Minute)
		agenttest.Must(os.Stat(w.dir + "/tls/key.pem"))(t)

		w.Put("a", "2")
		w.Change(func(s *state) { s.Err = agenttest.ErrShutOut })
		w.wantSecrets()
		if w.countKeys() != 0 {
			t.Error("a revoked build still has a private key")
		}
		w.Change(func(s *state) { s.Err = nil })
		w.wantSecrets("a", "2")
		if w.countKeys() != 1 {
			t.Error("a build that is allowed again has no private key")
		}
	})
}

func TestFailedReadsKeepTheFile(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "1")
		running := w.startAgent()
		w.Change(func(s *state) { s.ReadErr = api.NewProblem(api.CodeQuota, "the quota is used") })
		w.Put("a", "2")
		w.wantSecrets("a", "1")
		reads := w.Change(func(s *state) { s.ReadErr = client.ErrSecretValue }).Reads
		time.Sleep(time.Minute)
		w.wantSecrets("a", "1")
		if w.Change(func(s *state) { s.ReadErr = nil }).Reads != reads+1 {
			t.Error("a broken version was not read exactly once")
		}
		w.Put("a", "3")
		w.wantSecrets("a", "3")
		if strings.Count(running.Log(), "may be outdated or missing") != 2 {
			t.Error("the log does not name each problem once")
		}
	})
}

func TestOutdatedVersionDoesNotReplaceAFile(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "1")
		old := w.Change(nil).Secrets["a"]
		w.Put("a", "2")
		w.Put("lost", "1")
		running := w.startAgent()
		w.Change(func(s *state) { s.Secrets["a"] = old })
		w.wantSecrets("a", "2", "lost", "1")
		if !strings.Contains(running.Log(), "version 1 was refused") {
			t.Error("an old version is not in the log")
		}
		// A recovery loses both last writes.
		w.Change(func(s *state) {
			old.Unconfirmed, s.Unconfirmed, s.Epoch = true, true, 2
			s.Secrets = map[string]client.Secret{"a": old}
		})
		w.wantSecrets("a", "2", "lost", "1")
		_, err := (&fixture{w.Fake, t, w.dir + "2"}).tryStartAgent()
		wantRefusal(t, "a start with an unconfirmed secret", err, "claviger repair")
		w.Change(func(s *state) {
			old.Unconfirmed, s.Unconfirmed = false, false
			s.Secrets["a"] = old
		})
		w.wantSecrets("a", "1")
	})
}

func TestSecretVersionReusedAfterARecovery(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "before")
		w.startAgent()
		w.wantSecrets("a", "before")
		w.Change(func(s *state) { s.Epoch++; clear(s.Secrets) })
		w.Put("a", "after")
		w.wantSecrets("a", "after")
	})
}

func TestFileAndFolderOfOneName(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.Put("a", "1")
		w.Put("a/b", "2")
		w.Put("ab", "3")
		_, err := w.tryStartAgent()
		wantRefusal(t, "a and a/b at the start", err, "the secret a/b: one path cannot be a file and a folder")
		running := w.startAgent("--files-only", "secrets/a/")
		w.wantSecrets("a/b", "2")
		if w.countKeys() != 0 || w.Change(nil).Issued != 0 {
			t.Error("the agent obtained a certificate, although --files-only excludes it")
		}
		running.Stop()

		w.Put("a", "")
		running = w.startAgent()
		w.Put("a", "4")
		w.wantSecrets("a/b", "2", "ab", "3")
		if !strings.Contains(running.Log(), "the secret a: one path") {
			t.Error("the log does not report the conflict between a and a/b")
		}
		w.Put("a/b", "")
		w.wantSecrets("a", "4", "ab", "3")
	})
}

// The watches are set once, as with Node's fs.watch. Each renewal must reach them.
func TestInotifyWatchesSeeEveryRenewal(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.startAgent()
		watches := map[string]int{}
		for _, path := range []string{"/tls", "/tls/cert.pem", "/tls/key.pem", "/tls/both.pem", "/tls/bundle.pem"} {
			watches[path] = agenttest.Must(unix.InotifyInit1(unix.IN_NONBLOCK))(t)
			defer unix.Close(watches[path])
			agenttest.Must(unix.InotifyAddWatch(watches[path], w.dir+path, unix.IN_MODIFY))(t)
		}
		for renewal := range 4 {
			for issued := w.Change(nil).Issued; w.Change(nil).Issued == issued; synctest.Wait() {
				time.Sleep(time.Minute)
			}
			for path, events := range watches {
				if n, err := unix.Read(events, make([]byte, 4096)); n <= 0 {
					t.Errorf("renewal %d: no event for %s: %v", renewal, path, err)
				}
			}
		}
	})
}

// The reader opens the directory, and is interrupted by a renewal between its two reads.
func TestKeyAndCertificateChangeTogether(t *testing.T) {
	inFakeTime(t, func(t *testing.T, w *fixture) {
		w.startAgent()
		for range 4 {
			held := agenttest.Must(os.OpenRoot(w.dir + "/tls"))(t)
			cert, issued := agenttest.Must(held.ReadFile("cert.pem"))(t), w.Change(nil).Issued
			for w.Change(nil).Issued == issued {
				time.Sleep(time.Minute)
				synctest.Wait()
			}
			agenttest.Must(tls.X509KeyPair(cert, agenttest.Must(held.ReadFile("key.pem"))(t)))(t)
			held.Close()
			both := agenttest.Must(os.ReadFile(w.dir + "/tls/both.pem"))(t)
			agenttest.Must(tls.X509KeyPair(both, both))(t)
			if strings.Contains(string(both), string(cert)) || w.countKeys() != 2 {
				t.Fatalf("want a new certificate and 2 private keys after a renewal; there are %d keys", w.countKeys())
			}
		}
	})
}

func TestBadFlagsAndDirectories(t *testing.T) {
	w := newFixture(t)
	for args, text := range map[string]string{
		"--files-only db":                     "write tls, secrets",
		"--files-only secrets/../x":           "begins with a letter",
		"--files-only secrets/clé":            "cannot contain",
		"--files-only secrets/none":           "has no secret none",
		"--files-signal HUP":                  "as in HUP:/run/nginx.pid",
		"--files-signal RELOAD:/run/x.pid":    "as in HUP:/run/nginx.pid",
		"--files-group no-such-group":         "no such group",
		"--files= --files-only tls":           "need --files",
		"--files /proc/self/claviger/nothing": "is not in memory",
	} {
		_, err := w.tryStartAgent(strings.Fields(args)...)
		wantRefusal(t, args, err, text)
	}
	agenttest.Must(0, os.MkdirAll(w.dir+"2/secrets/theirs", 0o755))(t)
	_, err := w.tryStartAgent("--files", w.dir+"2")
	wantRefusal(t, "the folder of another program", err, "not created by an agent")
	agenttest.Must(os.Stat(w.dir + "2/secrets/theirs"))(t)

	agenttest.Must(0, errors.Join(os.MkdirAll(w.dir+"/secrets/of-a-killed-agent", 0o700), os.MkdirAll(w.dir+"/.claviger/tls/1", 0o700)))(t)
	w.startAgent()
	if _, err := os.Stat(w.dir + "/secrets/of-a-killed-agent"); err == nil {
		t.Error("a file of the previous agent was not removed")
	}
	_, err = w.tryStartAgent()
	wantRefusal(t, "a second agent", err, "another agent uses")
	agenttest.Must(os.Stat(w.dir + "/tls/key.pem"))(t)
}

// Other local users must not be able to read or change the agent's files, replace its directory, or redirect its signals.
func TestOtherUserIsRefused(t *testing.T) {
	const group = 4242
	agenttest.AsNobody(t, nil, func() {})
	w := newFixture(t)
	w.Put("db/password", "hidden")
	w.startAgent("--files-group", fmt.Sprint(group))
	read := func(name string) error { _, err := os.ReadFile(w.dir + name); return err }
	agenttest.AsNobody(t, nil, func() {
		wantRefusal(t, "another user reads a secret", read("/secrets/db/password"), "permission denied")
		wantRefusal(t, "another user reads the key", read("/tls/key.pem"), "permission denied")
		_, err := os.ReadDir(w.dir + "/secrets")
		wantRefusal(t, "another user lists the secrets", err, "permission denied")
		wantRefusal(t, "another user removes the link to the certificate", unix.Unlink(w.dir+"/tls"), "permission denied")
	})
	agenttest.AsNobody(t, []int{group}, func() {
		if err := errors.Join(read("/secrets/db/password"), read("/tls/key.pem")); err != nil {
			t.Errorf("a member of the group: %v", err)
		}
		wantRefusal(t, "a reader changes a secret", os.WriteFile(w.dir+"/secrets/db/password", nil, 0), "permission denied")
		wantRefusal(t, "a reader adds a CA", os.WriteFile(w.dir+"/tls/bundle.pem", nil, 0), "permission denied")
		wantRefusal(t, "a reader takes the agent's lock", read("/.claviger/lock"), "permission denied")
	})
	agenttest.Must(0, errors.Join(os.Mkdir(w.dir+"2", 0o755), os.Chown(w.dir+"2", agenttest.Nobody, -1)))(t)
	_, err := w.tryStartAgent("--files", w.dir+"2")
	wantRefusal(t, "another user makes the directory before the agent", err, "other users can change")
	_, err = w.tryStartAgent("--files", w.dir+"2/files")
	wantRefusal(t, "another user makes the directory above, to exchange the agent's later", err, "other users can change")
	agenttest.Must(0, errors.Join(os.Mkdir(w.dir+"2/roots", 0o755), os.Symlink(w.dir+"2/roots", w.dir+"3")))(t)
	_, err = w.tryStartAgent("--files", w.dir+"3")
	wantRefusal(t, "root's link leads below another user's directory", err, "other users can change")
	agenttest.Must(0, errors.Join(os.Mkdir(w.dir+"4", 0o755), os.Symlink(w.dir+"4", w.dir+"5"), os.Lchown(w.dir+"5", agenttest.Nobody, -1)))(t)
	_, err = w.tryStartAgent("--files", w.dir+"5")
	wantRefusal(t, "another user's link leads to root's directory", err, "other users can change")
	agenttest.Must(0, errors.Join(os.Symlink(w.dir+"4", w.dir+"2/link"), os.Symlink(w.dir+"2/link", w.dir+"6")))(t)
	_, err = w.tryStartAgent("--files", w.dir+"6")
	wantRefusal(t, "root's link leads through another user's directory, and back to root's", err, "other users can change")

	// The pid files name this test, and are only read.
	for attempt, c := range map[string]struct {
		prepare func(file string) error
		text    string
	}{
		"another user's pid file names root's process": {func(f string) error { return os.Chown(f, agenttest.Nobody, -1) }, "belongs to user 65534"},
		"other users can write the pid file":           {func(f string) error { return os.Chmod(f, 0o666) }, "only its owner can write"},
		"the pid file is a link to root's":             {func(f string) error { return errors.Join(os.Rename(f, f+"2"), os.Symlink(f+"2", f)) }, "is a link"},
		"the pid file is a hard link to root's":        {func(f string) error { return os.Link(f, f+"2") }, "with one name"},
		"the pid file is a pipe that never ends":       {func(f string) error { return errors.Join(os.Remove(f), unix.Mkfifo(f, 0o600)) }, "regular file"},
		"the pid file names all processes":             {func(f string) error { return os.WriteFile(f, []byte("-1\n"), 0) }, "does not begin with a process id"},
	} {
		p := &program{pidFilePath: t.TempDir() + "/pid"}
		agenttest.Must(0, errors.Join(os.WriteFile(p.pidFilePath, fmt.Appendln(nil, os.Getpid()), 0o644), c.prepare(p.pidFilePath)))(t)
		p.refreshProcess()
		wantRefusal(t, attempt, p.problem, c.text)
	}
}

// The agent removes its files when the build or machine is revoked. It keeps them after refusals that outdated collateral or a wrong
// clock can cause.
func TestOnlyAVerdictRemovesTheFiles(t *testing.T) {
	refusal := func(stage attest.Stage, why error) error {
		return api.NewProblem(api.CodeEvidenceRefused, (&attest.Error{Stage: stage, Err: why}).Error())
	}
	denial := func(failures ...api.Failure) error {
		return &api.Problem{Code: api.CodePolicyDenied, Failures: failures}
	}
	expired := refusal(attest.StageRevocation, snp.ErrCRLExpired)
	tooOld, otherCode := api.Failure{Alternative: "allow 1", Clause: "EXPIRE"}, api.Failure{Alternative: "allow 1: C:aa", Clause: "C"}
	for name, c := range map[string]struct {
		err  error
		gone bool
	}{
		"an expired list":              {expired, false},
		"revoked collateral":           {refusal(attest.StageCollateral, pck.ErrRevoked), false},
		"max_age":                      {denial(tooOld), false},
		"max_age, and another build":   {denial(tooOld, api.Failure{Alternative: "allow 2: C:bb", Clause: "C"}), false},
		"only the text of a refusal":   {errors.New(refusal(attest.StageRevocation, pck.ErrRevoked).Error()), false},
		"a revoked build, and max_age": {denial(tooOld, otherCode), true},
		"a revoked build":              {denial(otherCode), true},
		"a revocation by Intel":        {refusal(attest.StageRevocation, pck.ErrRevoked), true},
		"a revocation by AMD":          {refusal(attest.StageRevocation, snp.ErrRevoked), true},
	} {
		inFakeTime(t, func(t *testing.T, w *fixture) {
			w.Put("db", "hunter2")
			w.startAgent()
			w.Change(func(s *state) { s.Err = c.err })
			for _, wait := range []time.Duration{6 * time.Second, time.Minute} {
				time.Sleep(wait)
				synctest.Wait()
				for _, file := range []string{"/secrets/db", "/tls/key.pem"} {
					if _, err := os.Stat(w.dir + file); (err != nil) != c.gone {
						t.Errorf("%s, after %s: %s: %v; want the file removed: %t", name, wait, file, err, c.gone)
					}
				}
			}
		})
	}
}
