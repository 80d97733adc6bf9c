package manage

import (
	"bytes"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/manage/managetest"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/api"
)

type waitingDaemon struct{}

func (waitingDaemon) Status() manageapi.Status {
	return manageapi.Status{State: manageapi.Waiting, Problem: "private"}
}
func (waitingDaemon) Admin() http.Handler { return nil }
func (waitingDaemon) Claimable() bool     { return false }

func failOnError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startServer returns a client with the setup key.
func startServer(t *testing.T) (*managetest.Client, *Settings) {
	admin := managetest.NewClient(t, harness.Address(t), nil)
	settings := &Settings{Folder: manageapi.Folder(t.TempDir()), Config: "node.yaml", Log: slog.New(slog.DiscardHandler), Extra: []string{manageapi.PublicCertFile, manageapi.PublicKeyFile}}
	failOnError(t, settings.Claim(admin.Key))
	server, err := NewServer(waitingDaemon{}, settings, &platform.Place{Root: attest.Root{Simulated: true}}, settings.Log)
	failOnError(t, err)
	server.place.Clock = func() time.Time { return server.quotedAt } // this platform has no TEE, so the quote must never need a refresh
	t.Cleanup(server.Start(admin.Address))
	return admin, settings
}

func TestEachRoleGetsOnlyItsRoutes(t *testing.T) {
	t.Parallel()
	admin, _ := startServer(t)
	backup, metrics := managetest.NewClient(t, admin.Address, nil), managetest.NewClient(t, admin.Address, nil)
	backup.WantShutOut()
	admin.Stage("", manageapi.AccessFile, "backup "+backup.Key+" cron\nmetrics "+metrics.Key)
	for needs, routes := range [][]string{
		{"GET /metrics", "GET /readyz", "GET /healthz", "GET /admin/recent", "GET /admin/status"},
		{"GET /status", "GET /evidence", "GET /event-log"},
		{"GET /logs/", "GET /logs/00000001.log", "POST /stage", "POST /lease"},
	} {
		for has, c := range []*managetest.Client{metrics, backup, admin} {
			for _, route := range routes {
				code, body, err := c.Do(route, nil)
				if err != nil {
					t.Fatalf("role %d, send %s: %v", has, route, err)
				}
				if (code == http.StatusForbidden) != (has < needs) {
					t.Errorf("role %d, %s: status %d, want 403 exactly for roles below %d", has, route, code, needs)
				}
				if c != admin && (bytes.Contains(body, []byte("private")) || bytes.Contains(body, []byte(admin.Key))) {
					t.Errorf("role %d, %s: the response has details that only admins may read: %.200s", has, route, body)
				}
			}
		}
	}
	metrics.Want(http.StatusOK, "\nclaviger_ready 0\n", "GET /metrics", nil)
	admin.Stage("", manageapi.AccessFile, "")
	metrics.WantShutOut()
}

func TestRefusedStageWritesNothing(t *testing.T) {
	t.Parallel()
	admin, settings := startServer(t)
	other, before := strings.Repeat("ab", 32), settings.hashFiles()
	for _, c := range [][3]string{
		{"remove your own admin key", manageapi.SetupKeyFile, other}, {"64 hex digits", manageapi.SetupKeyFile, ""},
		{"ROLE KEY NAME", manageapi.AccessFile, "root " + other}, {"twice", manageapi.AccessFile, "admin " + other + "\nmetrics " + other},
		{"HOST:PORT", timeservers.File, "ntp://time.example"}, {"only", timeservers.File, "off\ntime.example"},
		{"PEM", manageapi.PublicCertFile, "x"}, {manageapi.PCCSCAFile, manageapi.PCCSCAFile, "x"}, {manageapi.ClusterFile, manageapi.ClusterFile, "{}"},
		{"cannot be staged", "../access", ""}, {"cannot be staged", manageapi.JoinKeyFile, other},
	} {
		admin.Stage(c[0], timeservers.File, "time.example", c[1], c[2])
	}
	if !maps.Equal(before, settings.hashFiles()) {
		t.Error("a file has changed")
	}
}

func TestKeyFilesAsEditorsSaveThem(t *testing.T) {
	t.Parallel()
	key := strings.Repeat("ab", 32)
	for name, save := range map[string]func(string) string{
		"BOM and CRLF": func(s string) string { return "\ufeff" + s + "\r\n\r\n" },
		"UTF-16":       func(s string) string { return "\xff\xfe" + strings.Join(strings.Split(s, ""), "\x00") + "\x00" },
		"upper case":   func(s string) string { return strings.Replace(s, key, strings.ToUpper(key), 1) },
	} {
		if k := parseKeyring([]byte(save(key)), []byte(save("# keys\nbackup\t"+key))); k.setup != key || k.access.RoleOf(key) != manageapi.Backup {
			t.Errorf("%s: parseKeyring = %+v, want the key as setup key and as backup key", name, k)
		}
	}
	if k := parseKeyring([]byte(key), []byte("broken")); k.roleOf(key) != manageapi.Admin || k.roleOf("") != "" {
		t.Errorf("with a broken access file: %+v; want only the setup key as admin", k)
	}
	injected := manageapi.Access{{Role: manageapi.Metrics, Key: api.ID{1}, Name: "x\nadmin " + key}}
	if k := parseKeyring(nil, injected.Marshal()); k.hasAdmin() || len(k.access) != 1 {
		t.Errorf("a name has added a key: %+v", k)
	}
}

func TestLeaseHasOneHolder(t *testing.T) {
	t.Parallel()
	admin, _ := startServer(t)
	const lease, taken = "POST " + manageapi.LeasePath, "another command"
	admin.Want(http.StatusConflict, "0 to 600", lease, manageapi.Lease{Holder: "one", Seconds: 601})
	admin.Want(http.StatusOK, "", lease, manageapi.Lease{Holder: "one", Seconds: 600})
	admin.Want(http.StatusConflict, taken, lease, manageapi.Lease{Holder: "two"})
	admin.Want(http.StatusConflict, taken, "POST "+manageapi.StagePath, manageapi.Stage{Holder: "two"})
	admin.Want(http.StatusOK, "", "POST "+manageapi.StagePath, manageapi.Stage{Holder: "one"})
	admin.Want(http.StatusOK, "", lease, manageapi.Lease{Holder: "one"})
	admin.Want(http.StatusOK, "", lease, manageapi.Lease{Holder: "two", Seconds: 600})
}

func TestLeaseEndsWhenItsKeyIsRevoked(t *testing.T) {
	t.Parallel()
	const lease = "POST " + manageapi.LeasePath
	admin, _ := startServer(t)
	thief := managetest.NewClient(t, admin.Address, nil)
	admin.Stage("", manageapi.AccessFile, "admin "+thief.Key)
	thief.Want(http.StatusOK, "", lease, manageapi.Lease{Holder: "thief", Seconds: 600})
	admin.Want(http.StatusConflict, "another command", lease, manageapi.Lease{Holder: "admin", Seconds: 600})
	admin.Stage("", manageapi.AccessFile, "")
	admin.Want(http.StatusOK, "", lease, manageapi.Lease{Holder: "admin", Seconds: 600})
}

// AllowsCollateral only parses, and opens no connection.
func TestCollateralSections(t *testing.T) {
	t.Parallel()
	const dir = manageapi.CollateralDir
	for c, want := range map[platform.Collateral]bool{
		{Dir: dir, Offline: true}: true, {Dir: dir, URL: "https://pccs.example:8081", CAFile: manageapi.PCCSCAFile}: true,
		{Dir: "data"}: false, {Dir: dir, URL: "http://pccs.example"}: false, {Dir: dir, AMDURL: "https://[fe80::7]"}: false,
		{Dir: dir, CAFile: manageapi.JoinKeyFile}: false, {Dir: dir, PlainHTTPUnsafe: true}: false,
	} {
		if AllowsCollateral(c) != want {
			t.Errorf("%+v: want %t", c, want)
		}
	}
}
