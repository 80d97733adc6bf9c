package fn

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/cmd/internal/fnd"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/internal/revision"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// These tests interrupt 'claviger fn move'. Current function hosts migrate a project in their runtime. For older hosts, the command
// deploys a script, which copies the entries page by page and hides them at the old host by renaming them.

// sampleProject stores data that needs three pages: two small entries, a value in two parts, and one more entry.
const sampleProject = `export async function fill() {
	for (const key of ['a', 'b', 'z']) await kv.put(key, 'first');
	await kv.put('large', new Uint8Array(600_010).fill(7, 599_990));
}
export const put = (key, value) => kv.put(key, value);
export async function all() {
	const show = async (key) => key === 'large' ? (await kv.get(key, 'bytes')).subarray(599_980).join('') : await kv.get(key, 'text');
	return (await Promise.all((await kv.list('')).map(async (key) => key.replace(/\/[^/]*=$|\/[\w+/]{43}=$/, '') + '=' + await show(key)))).join(' ');
}`

// allSampleEntries is what the function all returns if no entry is lost.
var allSampleEntries = "a=first b=first large=" + strings.Repeat("0", 10) + strings.Repeat("7", 20) + " z=first"

// faultyMigration is a migration whose hosts are behind proxies that can drop requests and responses.
type faultyMigration struct {
	*testMigration
	projects int         // how many were created; the current one is named p<projects>
	direct   [2]string   // the hosts' URLs without the proxies
	oldHosts atomic.Bool // the proxies report an old API revision, so the command uses the script

	mu     sync.Mutex
	faults func(r *http.Request) (deliver, answer bool)
}

func newFaultyMigration(t *testing.T) *faultyMigration {
	testtier.Long(t)
	t.Parallel()
	m := &faultyMigration{testMigration: newTestMigration(t, "--python=false")}
	m.direct = m.hosts
	m.oldHosts.Store(true)
	for i, host := range m.direct {
		m.hosts[i] = m.startProxy(host)
	}
	clitest.Write(t, m.projectPath("index.js"), sampleProject)
	m.startNextProject()
	return m
}

// startProxy starts a fault-injecting proxy for a host, and returns its URL.
func (m *faultyMigration) startProxy(host string) string {
	to, err := url.Parse(host)
	if err != nil {
		m.t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.ModifyResponse = func(r *http.Response) error {
		if m.oldHosts.Load() {
			r.Header.Set(revision.Header, "10")
		}
		return nil
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server closes the original body when the answer begins. A proxy that still reads it would then cut the answer.
		body, _ := io.ReadAll(r.Body) // the host would reject a truncated body
		r.Body = io.NopCloser(bytes.NewReader(body))
		deliver, answer := true, true
		m.mu.Lock()
		if m.faults != nil && r.Method == http.MethodPost {
			deliver, answer = m.faults(r)
		}
		m.mu.Unlock()
		if answer {
			proxy.ServeHTTP(w, r)
			return
		}
		if deliver {
			proxy.ServeHTTP(httptest.NewRecorder(), r)
		}
		http.Error(w, "the network fails", http.StatusBadGateway)
	}))
	m.t.Cleanup(server.Close)
	return server.URL
}

// asOldHost returns a URL at which the host reports an old API revision, so that migrations use the script.
func asOldHost(f *functionHosts, host string) string {
	m := &faultyMigration{testMigration: &testMigration{functionHosts: f}}
	m.oldHosts.Store(true)
	return m.startProxy(host)
}

// startNextProject deploys and fills a new project at the first host, and names the second host in project.yaml.
func (m *faultyMigration) startNextProject() {
	m.projects++
	m.replaceSetting("project", fmt.Sprint("project: p", m.projects))
	m.runFn(0, "deploy", "--host", m.hosts[0])
	m.runFn(0, "call", "--host", m.hosts[0], "fill")
	m.replaceSetting("host", "host: "+m.hosts[1])
}

// setFaults sets the function that decides whether each POST reaches the host, and whether its response comes back. Nil drops nothing.
func (m *faultyMigration) setFaults(before func(r *http.Request) (deliver, answer bool)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.faults = before
}

// interruptAtRequest runs a migration in which request number n arrives but loses its response, and later requests are dropped. It returns false if
// the command finished with fewer requests.
func (m *faultyMigration) interruptAtRequest(n int, flags ...string) (wasCut bool) {
	m.t.Helper()
	m.setFaults(func(*http.Request) (deliver, answer bool) {
		n--
		return n >= 0, n > 0
	})
	code, _, errs := runClaviger(m.t, m.env, append([]string{"fn", "move", "--dir", m.projectPath(""), "--from", m.hosts[0]}, flags...)...)
	m.setFaults(nil)
	if (code == 0) != (n > 0) {
		m.t.Fatalf("fn move: exit code %d with %d requests left before the fault, want a failure exactly if the fault was reached: %s", code, n, errs)
	}
	return n <= 0
}

// interruptAfterFirstPage interrupts a migration once its first page is stored at the new host and hidden at the old one.
func (m *faultyMigration) interruptAfterFirstPage() {
	m.t.Helper()
	m.setFaults(func(r *http.Request) (deliver, answer bool) {
		small := r.ContentLength < pageBytes
		return small, small
	})
	m.runFn(1, "move", "--from", m.hosts[0])
	m.setFaults(nil)
}

func (m *faultyMigration) wantEntries(want string) {
	m.t.Helper()
	if out, _ := m.runFn(0, "call", "all"); out != `"`+want+`"`+"\n" {
		m.t.Fatalf("project %d contains %s, want %q", m.projects, out, want)
	}
}

func (m *faultyMigration) wantMoveRefused(want string, flags ...string) {
	m.t.Helper()
	for range 2 { // a refused attempt must not make the next one succeed
		if _, errs := m.runFn(1, append([]string{"move", "--from", m.hosts[0]}, flags...)...); !strings.Contains(errs, want) {
			m.t.Fatalf("fn move: want a refusal with %q, got: %s", want, errs)
		}
	}
}

// startOver follows the advice of the refusals: it aborts the migration, deletes the partial copy, and migrates again.
func (m *faultyMigration) startOver() {
	m.t.Helper()
	m.runFn(0, "move", "--from", m.hosts[0], "--back")
	m.runFn(0, "delete", fmt.Sprint("p", m.projects))
	m.runFn(0, "move", "--from", m.hosts[0])
}

func TestScriptSaysWhatAMoveLeavesBehind(t *testing.T) {
	m := newFaultyMigration(t)
	if _, output := m.runFn(0, "move", "--from", m.hosts[0]); !strings.Contains(output, "results and the owner's log stay at the old host") {
		t.Errorf("fn move prints %q, want a note on what stays at the old host", output)
	}
	if _, output := m.runFn(0, "move", "--from", m.hosts[0], "--back"); !strings.Contains(output, "may have newer data") {
		t.Errorf("--back after a finished migration prints %q, want a warning about newer data", output)
	}
}

func TestMoveResumesAfterEachRequest(t *testing.T) {
	m := newFaultyMigration(t)
	for n := 1; m.interruptAtRequest(n); n++ {
		m.runFn(0, "move", "--from", m.hosts[0])
		m.wantEntries(allSampleEntries)
		m.startNextProject()
	}
	m.wantEntries(allSampleEntries)
}

func TestMoveCanBeAbortedAfterEachRequest(t *testing.T) {
	m := newFaultyMigration(t)
	for n := 1; m.interruptAtRequest(n); n++ {
		m.undoMove(m.hosts[0])
		m.wantEntries(allSampleEntries)
		m.startNextProject()
	}
}

// After an interrupted --back, a new migration either copies all entries or is refused.
func TestMoveAfterAnInterruptedBack(t *testing.T) {
	m := newFaultyMigration(t)
	refusals := 0
	for n := 1; ; n++ {
		m.runFn(0, "move", "--from", m.hosts[0])
		m.runFn(0, "delete", fmt.Sprint("p", m.projects))
		if !m.interruptAtRequest(n, "--back") {
			break
		}
		if code, _, errs := runClaviger(t, m.env, "fn", "move", "--dir", m.projectPath(""), "--from", m.hosts[0]); code != 0 {
			refusals++
			if !strings.Contains(errs, "--back") {
				t.Fatalf("fn move prints %q, want advice to repeat --back", errs)
			}
			m.runFn(0, "move", "--from", m.hosts[0], "--back")
			m.runFn(0, "move", "--from", m.hosts[0])
		}
		m.wantEntries(allSampleEntries)
		m.startNextProject()
	}
	if refusals == 0 {
		t.Error("no move was refused")
	}
}

// A migration can be resumed only at its own destination. The third host looks like that destination, because it has the first page of
// an aborted migration.
func TestMoveResumesOnlyAtItsDestination(t *testing.T) {
	m := newFaultyMigration(t)
	host := m.startHost("three", "three")
	defer m.stopHost(host)
	third := m.startProxy(host.URL)
	m.replaceSetting("host", "host: "+third)
	m.interruptAfterFirstPage()
	m.runFn(0, "move", "--from", m.hosts[0], "--back")
	m.replaceSetting("host", "host: "+m.hosts[1])
	m.interruptAfterFirstPage()
	m.wantMoveRefused("The migration went to "+m.hosts[1], "--host", third)
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(allSampleEntries)
	m.wantMoveRefused("It went to "+m.hosts[1], "--host", third)
	m.runFn(0, "delete", "p1")
	m.runFn(0, "deploy")
	m.wantMoveRefused("If that host has lost the data")
}

func TestPartialCopyCannotBeMigrated(t *testing.T) {
	m := newFaultyMigration(t)
	third := m.startHost("three", "three")
	defer m.stopHost(third)
	m.interruptAfterFirstPage()
	m.wantMoveRefused("only a part", "--from", m.hosts[1], "--host", third.URL)
	m.wantMoveRefused("only a part", "--from", m.hosts[1], "--back")
	m.startOver()
	m.wantEntries(allSampleEntries)
}

func TestDeploymentAbortsAMove(t *testing.T) {
	m := newFaultyMigration(t)
	m.interruptAfterFirstPage()
	m.runFn(0, "deploy")
	m.wantMoveRefused("a deployment, a deletion or a rotation there has aborted the migration")
	m.startOver()
	m.wantEntries(allSampleEntries)
}

func TestBackKeepsNewerEntries(t *testing.T) {
	m := newFaultyMigration(t)
	m.interruptAfterFirstPage()
	m.runFn(0, "delete", "p1")
	m.runFn(0, "deploy", "--host", m.hosts[0])
	m.runFn(0, "call", "--host", m.hosts[0], "put", "a", "second")
	m.runFn(0, "call", "--host", m.hosts[0], "put", "b", "first")
	m.wantMoveRefused("has hidden entries")
	if out, _ := m.runFn(0, "move", "--from", m.hosts[0], "--back"); !strings.Contains(out, "claviger/before-move/") {
		t.Errorf("--back prints %q, want the prefix under which it keeps the older values", out)
	}
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(strings.Replace(allSampleEntries, "a=first b=first", "a=second b=first claviger/before-move/a=first", 1))
}

// A migration is refused if the destination has newer values for the same keys. The old host keeps serving.
func TestMoveOverwritesNothing(t *testing.T) {
	m := newFaultyMigration(t)
	m.runFn(0, "move", "--from", m.hosts[0])
	m.runFn(0, "call", "put", "a", "second")
	m.runFn(0, "move", "--from", m.hosts[0], "--back")
	m.runFn(0, "deploy", "--host", m.hosts[0])
	m.wantMoveRefused("deploy there, and delete nothing")
	m.runFn(0, "call", "--host", m.hosts[0], "--accept-older-state-unsafe", "all")
	m.runFn(0, "deploy")
	m.runFn(0, "call", "--accept-older-state-unsafe", "all")
	m.wantEntries(strings.Replace(allSampleEntries, "a=first", "a=second", 1))
}

func TestMoveNeedsAProject(t *testing.T) {
	m := newFaultyMigration(t)
	m.hosts[0], m.hosts[1] = m.hosts[1], m.hosts[0]
	m.replaceSetting("host", "host: "+m.hosts[1])
	m.wantMoveRefused("does not have the project")
	m.wantMoveRefused("does not have the project", "--back")
	m.wantEntries(allSampleEntries)
}

func TestCodeThatDoesNotLoadStopsNoProject(t *testing.T) {
	m := newFaultyMigration(t)
	clitest.Write(t, m.projectPath("index.js"), sampleProject+"\nthrow new Error('not today');")
	m.wantMoveRefused("not today")
	m.replaceSetting("host", "host: "+m.hosts[0])
	m.wantEntries(allSampleEntries)
}

// A destination without rollback registers does not notice that its files were rolled back. Repeating the migration must detect it.
func TestMoveNoticesARestoredHost(t *testing.T) {
	m := newFaultyMigration(t)
	m.withRegisters = false
	host := m.startHost("three", "three")
	m.replaceSetting("host", "host: "+m.startProxy(host.URL))
	var once sync.Once
	m.setFaults(func(r *http.Request) (deliver, answer bool) {
		if r.ContentLength > pageBytes {
			once.Do(func() {
				if err := os.CopyFS(filepath.Join(m.dir, "backup"), os.DirFS(filepath.Join(m.dir, "three"))); err != nil {
					t.Error(err)
				}
			})
		}
		return true, true
	})
	m.runFn(0, "move", "--from", m.hosts[0])
	m.stopHost(host)
	host = m.startHost("three", "backup")
	defer m.stopHost(host)
	m.wantMoveRefused("has lost entries", "--host", host.URL)
}

// An owner may swap the two hosts to undo an interrupted migration. The error must not advise 'fn delete', which would destroy the
// only complete copy.
func TestMoveToTheHostOfAnOpenMove(t *testing.T) {
	m := newFaultyMigration(t)
	m.interruptAfterFirstPage()
	for range 2 {
		if _, errs := m.runFn(1, "move", "--from", m.hosts[1], "--host", m.hosts[0]); strings.Contains(errs, "fn delete") || !strings.Contains(errs, "--back") {
			t.Fatalf("fn move prints %q, want advice to use --back, and not 'fn delete'", errs)
		}
	}
	m.undoMove(m.hosts[0])
	m.wantEntries(allSampleEntries)
}

// A large value arrives complete even if it expires after the first run has copied only its beginning.
func TestExpiryDuringMoveTruncatesNoValue(t *testing.T) {
	m := newFaultyMigration(t)
	var ahead atomic.Int64
	host, err := simsite.StartFunctionHost(t.Context(), m.cluster, "three", filepath.Join(m.dir, "three"), "", slog.New(slog.DiscardHandler), func(p *fnd.Params) {
		p.Platform.Clock = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.stopHost(host)
	m.hosts[0] = host.URL
	clitest.Write(t, m.projectPath("index.js"), strings.Replace(sampleProject, "599_990)", "599_990), { ttl: 1800 }", 1))
	m.startNextProject()
	m.setFaults(func(r *http.Request) (deliver, answer bool) { return true, r.ContentLength < pageBytes })
	m.runFn(1, "move", "--from", m.hosts[0])
	m.setFaults(nil)
	ahead.Store(int64(time.Hour))
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(allSampleEntries)
}

// An empty value is migrated too, even if it is the last entry that the interrupted run has hidden.
func TestEmptyValuesMove(t *testing.T) {
	m := newFaultyMigration(t)
	m.runFn(0, "call", "--host", m.hosts[0], "put", "b", `""`)
	want := strings.Replace(allSampleEntries, "b=first", "b=", 1)
	m.interruptAfterFirstPage()
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(want)
	if _, errs := m.runFn(0, "move", "--from", m.hosts[0]); !strings.Contains(errs, "an earlier run") {
		t.Errorf("repeating a finished migration prints %q, want a note about the earlier run", errs)
	}
	m.runFn(0, "move", "--from", m.hosts[0], "--back")
	m.runFn(0, "delete", "p1")
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(want)
}

// delaySecondCall interrupts a migration by holding back the second call of a function. It delivers that call during a later command, just
// before the first request whose path has the suffix.
func (m *faultyMigration) delaySecondCall(host int, function, suffix string) {
	m.t.Helper()
	var path string
	var body []byte
	calls := 0
	m.setFaults(func(r *http.Request) (deliver, answer bool) {
		if strings.HasSuffix(r.URL.Path, "/"+function) {
			if calls++; calls == 2 {
				path = r.URL.Path
				body, _ = io.ReadAll(r.Body) // the host would reject a truncated body
			}
		}
		return calls < 2, calls < 2
	})
	m.runFn(1, "move", "--from", m.hosts[0])
	delivered := false
	m.setFaults(func(r *http.Request) (deliver, answer bool) {
		if !delivered && strings.HasSuffix(r.URL.Path, suffix) {
			late, err := http.Post(m.direct[host]+path, "application/json", bytes.NewReader(body))
			delivered = err == nil && late.Body.Close() == nil && late.StatusCode == http.StatusOK
		}
		return true, true
	})
	m.t.Cleanup(func() {
		m.setFaults(nil)
		if !delivered {
			m.t.Errorf("the late call of %s has not arrived", function)
		}
	})
}

func TestLateRequestsChangeNothing(t *testing.T) {
	m := newFaultyMigration(t)
	m.delaySecondCall(1, "store", "/deployments") // arrives after the second run has copied all entries
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(allSampleEntries)

	m.startNextProject()
	m.delaySecondCall(0, "page", "/page") // names entries that the next migration has not copied yet
	m.startOver()
	m.wantEntries(allSampleEntries)
}

// Once a project has been deployed with 'data: none', all hosts compare its sequence numbers. A migration must still succeed.
func TestProjectMovesThatOnceHadNoData(t *testing.T) {
	m := newFaultyMigration(t)
	settings := clitest.Read(t, m.projectPath(projectFile))
	m.replaceSetting("data", "data: none")
	m.replaceSetting("project", "project: p2")
	m.runFn(0, "deploy", "--host", m.hosts[0])
	m.runFn(0, "delete", "p2", "--host", m.hosts[0])
	clitest.Write(t, m.projectPath(projectFile), settings)
	m.startNextProject()
	m.interruptAfterFirstPage()
	m.runFn(0, "move", "--from", m.hosts[0])
	m.wantEntries(allSampleEntries)
}
