package backup

import (
	"archive/zip"
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

var signer = ed25519.NewKeyFromSeed(bytes.Repeat([]byte{7}, 32))

// machine has two stores with a register each.
type machine struct {
	t         testing.TB
	dir       string
	group     persist.Group
	registers map[string]*persisttest.Register
	open      []*persist.Map
}

func newMachine(t testing.TB, dir string) *machine {
	m := &machine{t: t, dir: dir, registers: map[string]*persisttest.Register{"shop/store/": {}, "shop/store/log": {}}}
	for _, name := range []string{"shop", "shop-log"} {
		s, err := persist.OpenOrCreate(t.Context(), m.storeOptions(name))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		m.open = append(m.open, s)
	}
	return m
}

func registerOf(name string) string {
	return "shop/store/" + strings.TrimPrefix(name[len("shop"):], "-")
}

func (m *machine) storeOptions(name string) persist.Options {
	m.t.Helper()
	key, err := secret.New(bytes.Repeat([]byte{1}, 32))
	if err != nil {
		m.t.Fatal(err)
	}
	return persist.Options{Files: persist.Dir(m.dir), Name: name, Key: key, Register: m.registers[registerOf(name)], Group: &m.group}
}

func (m *machine) putText(text string) {
	m.t.Helper()
	for _, s := range m.open {
		if err := s.Update(m.t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("text"), []byte(text)) }); err != nil {
			m.t.Fatal(err)
		}
	}
}

func (m *machine) writeBackup(to io.Writer) error {
	mo, err := m.group.Moment()
	if err != nil {
		return err
	}
	defer mo.End()
	w := NewWriter(to, Manifest{App: "shop", Cluster: api.ID{1}, Constraint: "C:aa", Moment: mo.Time})
	for _, name := range []string{"shop", "shop-log"} {
		if _, err := w.Store(m.t.Context(), mo, persist.Dir(m.dir), name, registerOf(name)); err != nil {
			return err
		}
	}
	w.Files = []File{{"runtime", []byte("C:aa\n")}}
	return w.Close(signer, 1)
}

func (m *machine) writeBackupFile(name string) string {
	m.t.Helper()
	var b bytes.Buffer
	if err := m.writeBackup(&b); err != nil {
		m.t.Fatal(err)
	}
	return writeTempFile(m.t, name, b.Bytes())
}

func writeTempFile(t testing.TB, name string, raw []byte) string {
	t.Helper()
	name = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(name, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// checkBackup is what 'claviger backup check' does, with the right key.
func checkBackup(name string) error {
	b, err := Open(name)
	if err != nil {
		return err
	}
	defer b.Close()
	return errors.Join(b.Verify(signer.Public().(ed25519.PublicKey)), b.Check(context.Background()))
}

// A process waits on a restored backup until the rollback registers have accepted its states. Then the stores open.
func TestRestoredBackupWaitsForAcceptance(t *testing.T) {
	t.Parallel()
	m := newMachine(t, t.TempDir())
	m.putText("old")
	name := m.writeBackupFile("b")
	m.putText("new")
	b, err := Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	dir := t.TempDir()
	if err := b.Restore(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "runtime"))
	if err != nil || string(raw) != "C:aa\n" {
		t.Errorf("the file beside the stores: %q, %v", raw, err)
	}
	home := &Home{App: "shop", Cluster: api.ID{1}, Constraints: []string{"C:bb", "C:aa"}}
	home.Register = func(constraint, name string) (persist.Register, error) {
		if constraint != "C:aa" {
			t.Errorf("a register of %s", constraint)
		}
		return m.registers[name], nil
	}
	if err := Await(t.Context(), dir, home, nil); err != nil {
		t.Errorf("a directory without a list: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, ListName), []byte(Unfinished), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := Await(t.Context(), dir, home, nil); !errors.Is(err, ErrUnfinished) {
		t.Errorf("a part of a backup: %v; want ErrUnfinished", err)
	}
	list, err := listOf(b)
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, ListName), list, 0o600)); err != nil {
		t.Fatal(err)
	}
	for want, other := range map[string]Home{
		"belongs to C:aa":       {App: "shop", Cluster: api.ID{1}, Constraints: []string{"C:bb"}},
		"belongs to cluster 01": {App: "shop", Cluster: api.ID{2}, Constraints: []string{"C:aa"}},
		"of the app shop":       {App: "till", Cluster: api.ID{1}, Constraints: []string{"C:aa"}},
		"this is a function":    {Cluster: api.ID{1}, Constraints: []string{"C:aa"}},
	} {
		if err := Await(t.Context(), dir, &other, func(err error) { t.Errorf("it waits: %v", err) }); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("a backup that is not for this process, %s: %v", want, err)
		}
	}
	err = Await(t.Context(), dir, home, nil)
	if !errors.Is(err, ErrNotAccepted) || !strings.Contains(err.Error(), "2 of 2") || !strings.Contains(err.Error(), "claviger cluster registers --accept-all "+filepath.Join(dir, ListName)) {
		t.Errorf("before the backup is accepted: %v", err)
	}
	told := 0
	err = Await(t.Context(), dir, home, func(error) {
		told++
		for _, s := range b.Stores {
			r := m.registers[s.Register]
			n, _, err := r.Read(t.Context())
			if err := errors.Join(err, r.Swap(t.Context(), n+1, s.State)); err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil || told != 1 {
		t.Errorf("after both were accepted: %v, with %d notifications", err, told)
	}
	if _, err := os.Stat(filepath.Join(dir, ListName)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the list is still there: %v", err)
	}
	other := &machine{t: t, dir: dir, registers: m.registers}
	for _, name := range []string{"shop", "shop-log"} {
		s, err := persist.Open(t.Context(), other.storeOptions(name))
		if err != nil {
			t.Fatal(err)
		}
		other.open = append(other.open, s)
		err = s.View(t.Context(), func(tx *persist.Tx) error {
			if got, _, err := tx.Get([]byte("text")); string(got) != "old" || err != nil {
				t.Errorf("%s has %q, %v", name, got, err)
			}
			return nil
		})
		if err != nil {
			t.Error(err)
		}
	}
	other.putText("it goes on")
	for _, s := range other.open {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A damaged or forged backup is refused with an error that names the cause.
func TestBadBackups(t *testing.T) {
	t.Parallel()
	m := newMachine(t, t.TempDir())
	m.putText("old")
	monday := m.writeBackupFile("b")
	m.putText("new")
	tuesday := m.writeBackupFile("b")
	if err := errors.Join(checkBackup(monday), checkBackup(tuesday)); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(monday)
	if err != nil {
		t.Fatal(err)
	}
	later, err := os.ReadFile(tuesday)
	if err != nil {
		t.Fatal(err)
	}
	refused := func(what string, raw []byte, want error, says string) {
		t.Helper()
		name := writeTempFile(t, "bad", raw)
		if err := checkBackup(name); !errors.Is(err, want) || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v; want %v with %q", what, err, want, says)
		}
	}
	for _, size := range []int{100, len(whole) / 2, len(whole) - 1} {
		refused(fmt.Sprintf("%d of %d bytes", size, len(whole)), whole[:size], ErrDamaged, "interrupted")
	}
	refused("a text", []byte("hello, this is no backup"), ErrNone, "")
	refused("nothing", nil, ErrNone, "")
	for _, at := range []int{200, len(whole) / 3} {
		bad := bytes.Clone(whole)
		bad[at] ^= 1
		refused(fmt.Sprintf("byte %d is another one", at), bad, ErrDamaged, "store shop")
	}
	if _, err := Open(t.TempDir()); !errors.Is(err, ErrNone) || !strings.Contains(err.Error(), "directory") {
		t.Errorf("a directory: %v", err)
	}
	// A hostile host puts a store of Monday into Tuesday's backup. The sizes are the same, and it mends the checksums of the ZIP file.
	refused("stores of two backups", mixBackups(t, monday, tuesday, false), ErrDamaged, "assembled from several")
	refused("stores of two backups, and a list that fits", mixBackups(t, monday, tuesday, true), ErrSignature, "")
	if bytes.Equal(whole, later) {
		t.Error("both backups are the same")
	}
	// A forged manifest could name the register that decides who may read all data.
	b, err := Open(monday)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	ctx, stop := context.WithCancel(t.Context())
	stop()
	if err := errors.Join(b.Check(ctx), b.Restore(ctx, t.TempDir())); !errors.Is(err, context.Canceled) || errors.Is(err, ErrDamaged) {
		t.Errorf("reading that was interrupted: %v", err)
	}
	forged := *b.Manifest
	forged.Stores = []Store{b.Stores[0]}
	forged.Stores[0].Register = "enclave/app/readable-by-policy/shop"
	if err := forged.Sign(signer); !errors.Is(err, ErrDamaged) {
		t.Errorf("a register that holds no state: %v", err)
	}
	// Only valid app names can be signed.
	for app, good := range map[string]bool{"_x": true, "-": true, "shop, and nothing is lost": false, "shop\n": false, strings.Repeat("a", 65): false} {
		forged = *b.Manifest
		forged.App, forged.Stores = app, []Store{b.Stores[0]}
		forged.Stores[0].Name, forged.Stores[0].Register = "_x", app+"/store/"
		if err := forged.Sign(signer); (err == nil) != good {
			t.Errorf("an app called %q: %v", app, err)
		}
	}
	// A restore prints a command with the policy's id, so the id must not contain shell syntax.
	forged = *b.Manifest
	forged.Constraint = "POLICY:x; reboot #"
	raw, err := json.Marshal(&forged)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := ParseManifest(raw); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "policy") {
		t.Errorf("a policy that is a command: %v", err)
	}
	forged.Constraint = "POLICY:" + api.ID{1}.String()
	if err := forged.Sign(signer); err != nil {
		t.Error(err)
	}
}

// The members of a file are not read without a bound.
func TestTooManyMembers(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	whole, err := os.ReadFile("testdata/0.5.0.backup")
	if err != nil {
		t.Fatal(err)
	}
	if err := checkBackup(writeTempFile(t, "bad", addOversizedDirectory(t, whole))); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "too many entries") {
		t.Errorf("check of an oversized ZIP directory: %v, want ErrDamaged with too many entries", err)
	}
}

// addOversizedDirectory adds members with long comments until the ZIP directory exceeds its limit.
func addOversizedDirectory(t *testing.T, whole []byte) []byte {
	t.Helper()
	r, err := zip.NewReader(bytes.NewReader(whole), int64(len(whole)))
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	w := zip.NewWriter(&out)
	for _, m := range r.File {
		err = errors.Join(err, w.Copy(m))
	}
	comment := strings.Repeat(" ", 1<<16-1)
	for i := range maxDirectoryBytes>>16 + 1 {
		_, merr := w.CreateHeader(&zip.FileHeader{Name: fmt.Sprint(i), Comment: comment})
		err = errors.Join(err, merr)
	}
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// mixBackups returns a backup with one store from first and one from second, and with the manifest and signature of second. If fitting is
// set, the manifest is edited to match the stores, which invalidates its signature.
func mixBackups(t *testing.T, first, second string, fitting bool) []byte {
	t.Helper()
	a, err := Open(first)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	b, err := Open(second)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	var out bytes.Buffer
	w := NewWriter(&out, *b.Manifest)
	if fitting {
		w.Stores = []Store{a.Stores[0], b.Stores[1]}
	}
	for _, m := range []struct {
		from *Backup
		name string
	}{{a, "shop"}, {b, "shop-log"}} {
		if err := w.zip.Copy(zipMember(t, m.from, storePrefix+m.name)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.writeManifest(); err != nil { // with the signature that it has
		t.Fatal(err)
	}
	return out.Bytes()
}

// The backup endpoint serves only clients that can read the data directory, and makes one backup at a time.
func TestBackupEndpoint(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := newMachine(t, dir)
	m.putText("old")
	during := func() {}
	var fails error
	handler := http.Handler(http.NotFoundHandler())
	var serving sync.RWMutex // read while a request is served
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		serving.RLock()
		defer serving.RUnlock()
		handler.ServeHTTP(w, r)
	}))
	defer server.Close()
	if err := Fetch(t.Context(), dir, "", Request{}, io.Discard); !errors.Is(err, ErrNotRunning) {
		t.Errorf("nothing runs there: %v", err)
	}
	door, err := NewDoor(dir, server.Listener.Addr(), func(_ context.Context, r *Request, w io.Writer) error {
		if len(r.Stores) != 1 {
			t.Errorf("asked for %q", r.Stores)
		}
		during()
		if fails != nil {
			_, err := w.Write([]byte("PK\x03\x04 and no more"))
			return errors.Join(fails, err)
		}
		return m.writeBackup(w)
	})
	if err != nil {
		t.Fatal(err)
	}
	handler = door.With(http.NotFoundHandler())
	fetch := func(to io.Writer) error { return Fetch(t.Context(), dir, "", Request{Stores: []string{"shop"}}, to) }
	if !Running(t.Context(), dir) {
		t.Error("the process does not say that it runs")
	}
	during = func() {
		if err := fetch(io.Discard); err == nil || !strings.Contains(err.Error(), "another backup") {
			t.Errorf("two backups at a time: %v", err)
		}
	}
	var whole bytes.Buffer
	if err := fetch(&whole); err != nil {
		t.Fatal(err)
	}
	if err := checkBackup(writeTempFile(t, "b", whole.Bytes())); err != nil {
		t.Error(err)
	}
	for what, token := range map[string]string{"no token": "", "another token": "Bearer AAAAAAAAAAAAAAAAAAAAAAAAAA"} {
		req := httptest.NewRequest(http.MethodPost, Path, strings.NewReader("{}"))
		req.Header.Set("Authorization", token)
		w := httptest.NewRecorder()
		door.ServeHTTP(w, req)
		if w.Code != http.StatusNotFound {
			t.Errorf("%s: status %d", what, w.Code)
		}
		w = httptest.NewRecorder()
		door.With(http.RedirectHandler("/page", http.StatusFound)).ServeHTTP(w, req)
		if w.Code != http.StatusFound {
			t.Errorf("%s: status %d of the app's own page", what, w.Code)
		}
	}
	page := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a page") })
	handler = page // another app has taken over the port
	if err := fetch(io.Discard); !errors.Is(err, ErrNotRunning) || Running(t.Context(), dir) {
		t.Errorf("another process: %v", err)
	}
	handler = door.With(page)
	closed, err := os.Create(filepath.Join(t.TempDir(), "b"))
	if err := errors.Join(err, closed.Close()); err != nil {
		t.Fatal(err)
	}
	if err := fetch(closed); err == nil || strings.Contains(err.Error(), "the process") {
		t.Errorf("a disk that takes no backup: %v", err)
	}
	serving.Lock() // waits for the handler of the backup that the client abandoned
	during, fails = func() {}, errors.New("the disk has failed")
	serving.Unlock()
	if err := fetch(io.Discard); err == nil || !strings.Contains(err.Error(), "the disk has failed") {
		t.Errorf("a backup that fails on the way: %v", err)
	}
	if _, err := NewDoor(dir, &net.TCPAddr{IP: net.IPv6unspecified, Port: 7}, nil); err != nil {
		t.Fatal(err)
	}
	if raw, err := os.ReadFile(filepath.Join(dir, accessName)); err != nil || !strings.Contains(string(raw), "http://127.0.0.1:7/backup") {
		t.Errorf("a listener for all addresses: %s, %v", raw, err)
	}
}

// The reason why a store is left out may name a path that is not UTF-8. The signature holds all the same.
func TestInvalidUTF8InAReasonKeepsTheSignatureValid(t *testing.T) {
	t.Parallel()
	var raw bytes.Buffer
	w := NewWriter(&raw, Manifest{App: "shop", Cluster: api.ID{1}, Constraint: "C:aa"})
	w.LeaveOut("shop", errors.New("open /srv/caf\xe9/shop.a: input/output error"))
	if err := w.Close(signer, 1); err != nil {
		t.Fatal(err)
	}
	if err := checkBackup(writeTempFile(t, "b", raw.Bytes())); err != nil {
		t.Error(err)
	}
}

// A forged backup can restore only the files that a function host keeps beside its stores. A planted accessName would make the
// next 'claviger backup create' fetch from an attacker.
func TestBackupPlantsNoFiles(t *testing.T) {
	t.Parallel()
	project := "project-" + strings.Repeat("ab", 32)
	for name, want := range map[string]error{
		"runtime": nil, "projects": nil, "projects.json": nil, project + ".branch": nil,
		accessName: ErrDamaged, secretName: ErrDamaged, ListName: ErrDamaged, "cluster.json": ErrDamaged, "pgpass": ErrDamaged,
		project + ".lock": ErrDamaged, "../runtime": ErrDamaged, "runtime\n": ErrDamaged,
	} {
		var raw bytes.Buffer
		if err := NewWriter(&raw, Manifest{Cluster: api.ID{1}, Constraint: "C:aa", Files: []File{{name, []byte("{}")}}}).writeManifest(); err != nil {
			t.Fatal(err)
		}
		b, err := Open(writeTempFile(t, "b", raw.Bytes()))
		if err == nil {
			err = errors.Join(b.Restore(t.Context(), t.TempDir()), b.Close())
		}
		if !errors.Is(err, want) {
			t.Errorf("a backup with the file %q: %v; want %v", name, err, want)
		}
	}
}
