package functions

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
	"github.com/claviger/claviger/kds/api"
)

// twoSites is the source and the destination of a project move. The project "p" starts at the old site.
type twoSites struct {
	t        *testing.T
	old, new *rotatingSite
	// network carries the owner's orders and deployments, if it is set.
	network func(to http.RoundTripper, r *http.Request) (*http.Response, error)
}

// withSecondSite adds a site of the same kind. With another runtime, it has a policy and registers of its own.
func withSecondSite(t *testing.T, old *rotatingSite, runtime string) *twoSites {
	s := &twoSites{t: t, old: old, new: &rotatingSite{policy: old.policy}}
	if runtime != testRuntime {
		s.new.policy = workloadkeystest.NewPolicy(runtime)
	}
	s.new.testSite = newSite(t, 1, func(c *Config) {
		c.Keys, c.Runtime = s.new.policy.Keys(), runtime
		c.ProjectBytes = old.cfg.ProjectBytes
		if old.cfg.Table == nil {
			c.Table, c.Address = nil, ""
		}
		if runtime == testRuntime {
			c.Registers = func(id client.ProjectID) persist.Register {
				if wire.ProjectID(id) == catalog.HostsID { // a runtime has one database, so the test gives each site its register
					id[0]++
				}
				return old.cfg.Registers(id)
			}
		}
	})
	s.new.owner, s.new.target.Runtime = old.owner, runtime
	synctest.Wait()
	old.deploy("p", "v1", 1)
	return s
}

// betweenSites runs a test with two sites of the same runtime: once with files, and once with tables.
func betweenSites(t *testing.T, test func(*testing.T, *twoSites)) {
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) { test(t, withSecondSite(t, r, testRuntime)) })
}

// inspectMove returns a move whose requests go to the hosts of a site in turn.
func (s *twoSites) inspectMove() (*client.Move, error) {
	at := func(r *rotatingSite) *client.Client {
		c := r.client("p", "v1")
		c.HTTP = &http.Client{Transport: transportFunc(func(req *http.Request) (*http.Response, error) {
			if s.network == nil || req.Method == http.MethodGet {
				return r.RoundTrip(req)
			}
			return s.network(r, req)
		})}
		return c
	}
	m := &client.Move{From: at(s.old), To: at(s.new), Owner: s.old.owner, Project: "p"}
	return m, m.Inspect(s.t.Context())
}

// beginMove starts the move, unless the old copy is already frozen.
func (s *twoSites) beginMove() (*client.Move, error) {
	m, err := s.inspectMove()
	if err == nil && m.Old.Role != client.RoleFrozen {
		err = m.Begin(s.t.Context(), []byte("v1"), client.Settings{})
	}
	return m, err
}

func (s *twoSites) moveProject() error {
	m, err := s.beginMove()
	if err != nil {
		return err
	}
	return m.Finish(s.t.Context())
}

func (s *twoSites) requireNoError(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// cutAfter lets n requests pass, and fails all later ones. If deliver is set, the first failing request still reaches its host, and only the
// response is lost.
func (s *twoSites) cutAfter(n int, deliver bool) {
	s.network = func(to http.RoundTripper, r *http.Request) (*http.Response, error) {
		if n--; n >= 0 {
			return to.RoundTrip(r)
		}
		if n == -1 && deliver {
			_, _ = to.RoundTrip(r)
		}
		return nil, errNoAnswer
	}
}

// moveFirstPage starts a move, and interrupts it after the first of three pages has arrived.
func (s *twoSites) moveFirstPage() {
	s.t.Helper()
	m := must(s.beginMove())
	s.cutAfter(2, false)
	if m.Finish(s.t.Context()) == nil {
		s.t.Fatal("the move finished although the network was cut")
	}
	s.network = nil
	if m, err := s.inspectMove(); err != nil || !m.Joined() || m.New.Entries != 2 {
		s.t.Fatalf("new copy after one page = %+v, %v, want an unfinished move with 2 entries", m.New, err)
	}
}

// fillProject stores enough data for three pages of a move, and returns the result of readContents.
func (s *twoSites) fillProject() string {
	c := s.old.client("p", "v1")
	s.old.setSecret("hunter2")
	mustCall(s.t, c, "put", "a", "small")
	for _, key := range []string{"b", "c", "d"} {
		mustCall(s.t, c, "put", key, strings.Repeat(key, 600_000))
	}
	return s.readContents(s.old)
}

// readContents returns the data, the secret and the keys that the project's functions see at a site, as one string.
func (s *twoSites) readContents(r *rotatingSite) (all string) {
	s.t.Helper()
	c := r.client("p", "v1")
	for _, key := range []string{"a", "b", "c", "d"} {
		all += client.HashCode([]byte(mustCall(s.t, c, "get", key))).String()[:8]
	}
	return all + mustCall(s.t, c, "secret", "KEY") + mustCall(s.t, c, "key") + mustCall(s.t, c, "keyAt", "1") + mustCall(s.t, c, "codeKey")
}

func (s *twoSites) checkContents(r *rotatingSite, want string) {
	s.t.Helper()
	if got := s.readContents(r); got != want {
		s.t.Fatalf("project contents = %s, want %s", got, want)
	}
}

// rotateAndRetire rotates the old site's policy, retires the earlier key versions, and restarts the first host of both sites.
func (s *twoSites) rotateAndRetire() {
	s.t.Helper()
	s.old.policy.Rotate()
	s.old.awaitKeyChange()
	s.requireNoError(s.old.policy.Retire())
	s.old.restartHost()
	s.new.restartHost()
}

// A move carries data, secrets, all key versions, expiry times, results, pending calls and the history behind callers' marks.
func TestMoveBringsAllOfAProject(t *testing.T) {
	testtier.Long(t)
	betweenSites(t, func(t *testing.T, s *twoSites) {
		s.old.deploy("p", "earlier", 2)
		earlierKey := mustCall(t, s.old.client("p", "earlier"), "codeKey")
		s.old.deploy("p", "v1", 3)
		want, early := s.fillProject(), s.old.client("p", "v1")
		mustCall(t, early, "get", "a") // its mark is under a version that gets retired
		s.rotateAndRetire()
		if s.old.cfg.Table != nil {
			s.old.addHost()
			s.new.addHost()
		}
		c := s.old.client("p", "v1")
		second := mustCall(t, c, "keyAt", "2")
		mustCall(t, c, "lend", "lent", "v", "1h")
		ended := must(c.Start(t.Context(), "echo", args("result")))
		synctest.Wait()
		running := must(c.Start(t.Context(), "addSlowly", args("once")))
		s.old.awaitPausedCall()
		time.Sleep(time.Second)

		s.requireNoError(s.moveProject())
		s.old.resumeCall()
		s.new.awaitPausedCall()
		s.new.resumeCall()
		synctest.Wait()
		for i := range s.old.hosts {
			expectRefusal(t, s.old.clientAt(i, "p", "v1"), client.CodeElsewhere, "echo")
		}
		c = s.new.client("p", "v1")
		early.HTTP, early.Target = c.HTTP, c.Target
		mustCall(t, early, "get", "a")
		if res, err := c.Result(t.Context(), ended); err != nil || string(res.Value) != `["result"]` {
			t.Errorf(`the result: %s, %v, want ["result"]`, res.Value, err)
		}
		if _, err := c.Result(t.Context(), running); err != nil || mustCall(t, c, "get", "once") != `"s"` || mustCall(t, c, "get", "lent") != `"v"` {
			t.Errorf("after the move, the pending call did not run exactly once, or the expiring entry is missing (Result: %v)", err)
		}
		time.Sleep(time.Hour)
		s.rotateAndRetire()
		s.checkContents(s.new, want)
		if c = s.new.client("p", "v1"); mustCall(t, c, "keyAt", "2") != second || mustCall(t, c, "get", "lent") != "null" {
			t.Error("key version 2 has changed, or an entry has lost its expiry time")
		}
		if mustCall(t, s.new.deployNext("p", "earlier", client.Settings{}), "codeKey") != earlierKey {
			t.Error("earlier code has another key")
		}
	})
}

// A move is interrupted at each request in turn. The two sites never serve at once, and the move can be resumed or undone.
func TestMoveIsCutAtEachRequest(t *testing.T) {
	testtier.Long(t)
	// table selects a database instead of files. With deliver, the interrupted request still reaches its host. With back, the owner undoes
	// the move before trying again.
	for _, how := range []struct{ table, deliver, back bool }{{false, true, false}, {true, true, true}, {true, false, false}, {false, false, true}} {
		t.Run(fmt.Sprint(how), func(t *testing.T) {
			t.Parallel()
			for n, cut := 0, true; cut; n++ {
				synctest.Test(t, func(t *testing.T) {
					s := withSecondSite(t, newRotatingSite(t, how.table), testRuntime)
					want := s.fillProject()
					s.cutAfter(n, how.deliver)
					cut, s.network = s.moveProject() != nil, nil
					m, err := s.inspectMove()
					s.requireNoError(err)
					if _, err := s.new.client("p", "v1").Call(t.Context(), "echo", args()); err == nil && m.Old.Role != client.RoleFrozen {
						t.Fatalf("after request %d both sites serve", n)
					} else if err == nil {
						s.checkContents(s.new, want)
					}
					if how.back {
						s.requireNoError(m.Back(t.Context()))
						s.checkContents(s.old, want)
						if m.New.Role == client.RoleArrived {
							must(m.To.DeleteCopy(t.Context(), m.Owner, "p", m.New.Name))
						}
					}
					s.requireNoError(s.moveProject())
					s.checkContents(s.new, want)
				})
			}
		})
	}
}

// A half-finished move survives a key rotation, a retirement and a restart of both sites. It can then be completed, and undone.
func TestOpenMoveOutlivesRotationAndRestart(t *testing.T) {
	testtier.Long(t)
	betweenSites(t, func(t *testing.T, s *twoSites) {
		want := s.fillProject()
		s.moveFirstPage()
		s.rotateAndRetire()
		expectRefusal(t, s.new.client("p", "v1"), client.CodeElsewhere, "get", "a")
		s.requireNoError(s.moveProject())
		s.checkContents(s.new, want)
		s.requireNoError(must(s.inspectMove()).Back(t.Context()))
		s.checkContents(s.old, want)
	})
}

// A retirement comes after the project was frozen, but before any key was exported. The move still carries all keys.
func TestFrozenProjectKeepsItsKeysInARetirement(t *testing.T) {
	testtier.Long(t)
	betweenSites(t, func(t *testing.T, s *twoSites) {
		want := s.fillProject()
		must(s.beginMove())
		s.rotateAndRetire()
		s.requireNoError(s.moveProject())
		s.checkContents(s.new, want)
	})
}

// backUpAndRestore backs up a site and restores it to a new disk. It sets the registers as if operators had accepted the restored states.
func (s *twoSites) backUpAndRestore(r *rotatingSite) {
	var out bytes.Buffer
	w := backup.NewWriter(&out, backup.Manifest{Cluster: api.ID{1}, Constraint: testRuntime})
	file, dir := filepath.Join(s.t.TempDir(), "b"), s.t.TempDir()
	s.requireNoError(errors.Join(r.firstHost().Backup(s.t.Context(), w), w.Close(r.owner, 1), os.WriteFile(file, out.Bytes(), 0o600)))
	read := must(backup.Open(file))
	defer read.Close()
	s.requireNoError(read.Restore(s.t.Context(), dir))
	for _, store := range read.Stores {
		register := r.cfg.Registers(must(client.ParseProjectID(strings.TrimPrefix(store.Register, "functions/store/"))))
		n, _, err := register.Read(s.t.Context())
		s.requireNoError(errors.Join(err, register.Swap(s.t.Context(), n+1, store.State)))
	}
	r.restartOnFiles(persist.Dir(dir))
}

// Both sites are restored from backups taken in the middle of a move. Neither serves the project, and the move can still be completed.
func TestOpenMoveOutlivesRestoredBackups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withSecondSite(t, newRotatingSite(t, false), testRuntime)
		want := s.fillProject()
		s.moveFirstPage()
		for _, r := range []*rotatingSite{s.old, s.new} {
			s.backUpAndRestore(r)
			expectRefusal(t, r.client("p", "v1"), client.CodeElsewhere, "get", "a")
		}
		s.requireNoError(s.moveProject())
		s.checkContents(s.new, want)
	})
}

// withFullProject returns two sites with the same size limit, and a project that one value of the returned size fills completely.
func withFullProject(t *testing.T, r *rotatingSite) (s *twoSites, size int) {
	r.cfg.ProjectBytes = 1 << 20
	r.restartHost()
	s = withSecondSite(t, r, testRuntime)
	c := r.client("p", "v1")
	for step := 1 << 19; step > 0; step /= 2 { // binary search for the largest value that fits
		if _, err := c.Call(t.Context(), "put", args("a", strings.Repeat("x", size+step))); err == nil {
			size += step
		}
	}
	expectRefusal(t, c, client.CodeStorageFull, "put", "b", "")
	return s, size
}

// A project that is exactly at its size limit can be frozen, re-encrypted and moved, and arrives complete.
func TestFullProjectMovesAndRotates(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		s, size := withFullProject(t, r)
		must(s.beginMove())
		s.rotateAndRetire()
		s.requireNoError(s.moveProject())
		if got := mustCall(t, s.new.client("p", "v1"), "get", "a"); len(got) != size+2 {
			t.Errorf("%d of %d bytes have arrived", len(got)-2, size)
		}
	})
}

// A rotation, or unfreezing after an undone move, can push a full store above its limit. The same code must still deploy, because
// 'fn move' ends with a deployment, and advises one after --back.
func TestProjectAboveItsLimitMovesAndDeploys(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		s, _ := withFullProject(t, r)
		deploy := func(r *rotatingSite, code string, sequence uint64) error {
			_, err := r.client("p", code).Deploy(t.Context(), r.owner, "p", []byte(code), sequence)
			return err
		}
		s.requireNoError(must(s.beginMove()).Back(t.Context()))
		if err := deploy(s.old, "v1", 10); err != nil {
			t.Errorf("deploy after undoing the move: %v", err)
		}
		s.rotateAndRetire()
		s.requireNoError(s.moveProject())
		if err := deploy(s.new, "v1", 20); err != nil {
			t.Errorf("the deployment after the move: %v", err)
		}
		if err := deploy(s.new, "larger", 21); err == nil || !strings.Contains(err.Error(), "storage_full") {
			t.Errorf("other code, beyond the limit: %v, want storage_full", err)
		}
	})
}

// In a move between runtimes, the owner sees the old runtime's keys. A later project of the same name must not get them.
func TestDeletionEndsTheKeysThatAMoveHasBrought(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withSecondSite(t, newRotatingSite(t, false), policyRuntime)
		brought := mustCall(t, s.old.client("p", "v1"), "key")
		s.requireNoError(s.moveProject())
		m := must(s.inspectMove())
		must(m.To.DeleteCopy(t.Context(), m.Owner, "p", m.New.Name))
		s.new.deploy("p", "v1", 10)
		if c := s.new.client("p", "v1"); mustCall(t, c, "key") == brought || mustCall(t, c, "keyAt", "1") == brought {
			t.Error("the next project has a key of the deleted one")
		}
	})
}

// The size that the owner sees for a copy is rounded, so it does not reveal the length of a password that a caller stores.
func TestOwnerLearnsNoLengthFromACopy(t *testing.T) {
	for _, data := range []string{client.DataSealed, client.DataProject} {
		synctest.Test(t, func(t *testing.T) {
			s := withSecondSite(t, newRotatingSite(t, false), testRuntime)
			c, sizes := s.old.deployNext("p", "v1", client.Settings{Data: data}), map[int64]bool{}
			for _, password := range []string{"short", "longer", "the longest"} {
				mustCall(t, c, "put", "ada", password)
				sizes[must(s.inspectMove()).Old.Bytes] = true
			}
			if len(sizes) != 1 {
				t.Errorf("with data: %s the owner sees the sizes %v, want one rounded size", data, sizes)
			}
		})
	}
}

// A move to a host whose size limit is too low fails, and the old site keeps serving.
func TestSmallerHostStopsNoProject(t *testing.T) {
	betweenSites(t, func(t *testing.T, s *twoSites) {
		want := s.fillProject()
		s.new.cfg.ProjectBytes = 1 << 20
		s.new.restartHost()
		if err := s.moveProject(); err == nil || !strings.Contains(err.Error(), "allows 1048576") {
			t.Errorf("move to a smaller host: %v, want an error that names its limit", err)
		}
		s.checkContents(s.old, want)
	})
}

// The old runtime has three versions, and the new one has one. Its next rotation must give a key that the owner has not seen.
func TestMoveToAnotherRuntimeKeepsVersionsApart(t *testing.T) {
	testtier.Long(t)
	inFilesAndTable(t, func(t *testing.T, r *rotatingSite) {
		s := withSecondSite(t, r, policyRuntime)
		versions := func(r *rotatingSite) (all string) {
			for _, version := range []string{"1", "2", "3"} {
				all += mustCall(t, r.client("p", "v1"), "keyAt", version)
			}
			return all + mustCall(t, r.client("p", "v1"), "key")
		}
		r.rotateAndRetire()
		r.rotateAndRetire()
		want := versions(r)
		s.requireNoError(s.moveProject())
		if got := mustCall(t, s.new.client("p", "v1"), "newestKey"); got != "3" {
			t.Errorf("the newest version is %s, want 3", got)
		}
		s.new.rotateAndRetire()
		c := s.new.deployNext("p", "v1", client.Settings{})
		fourth := mustCall(t, c, "keyAt", mustCall(t, c, "newestKey"))
		s.new.rotateAndRetire()
		if versions(s.new) != want || strings.Contains(want, fourth) || mustCall(t, s.new.client("p", "v1"), "keyAt", "4") != fourth {
			t.Error("a version has changed, or the rotation has given an old key")
		}
	})
}
