package compose

import (
	"archive/tar"
	"bytes"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/imagetest"
)

const undated = "does not say when the copied files last changed"

func newSite(t *testing.T) *folder {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("volumes: [./site:/www:ro]"))
	f.writeFile("site/index.html", "1")
	return f
}

// dateOfBuild returns the date that 'guest build' would use, which does not write the lock file.
func (f *folder) dateOfBuild() time.Time {
	f.t.Helper()
	project := f.loadProject()
	must(f.t, project.Pull(f.t.Context()))
	return project.Date()
}

func TestChangedCopyGetsALaterDate(t *testing.T) {
	f := newSite(t)
	first := f.lockAndPull().Date()
	lock := f.readFile("compose.lock")
	wantText(t, lock, "version: 3")
	wantEqual(t, f.lockAndPull().Date().Unix(), first.Unix())
	wantEqual(t, f.readFile("compose.lock"), lock)

	approver := newFolder(t, f.readFile("compose.yaml"))
	approver.writeFile("site/index.html", "1")
	approver.writeFile("compose.lock", lock)
	wantEqual(t, approver.dateOfBuild().Unix(), first.Unix())
	wantEqual(t, strings.Contains(approver.messages, undated), false)

	f.writeFile("site/index.html", "2")
	unrecorded := f.dateOfBuild()
	wantText(t, f.messages, undated, "run 'claviger guest check',")
	f.options.KeepDate = true
	wantEqual(t, f.lockAndPull().Date().Unix(), unrecorded.Unix())
	wantEqual(t, f.readFile("compose.lock"), lock)
	f.options.KeepDate = false
	if !unrecorded.Before(first) {
		t.Errorf("the unrecorded file has the date %v, want one before %v, which cannot lie in the future", unrecorded, first)
	}
	if second := f.lockAndPull().Date(); !second.After(first) {
		t.Errorf("the changed file has the date %v, want one after %v", second, first)
	}

	f.writeFile("compose.lock", regexp.MustCompile(`changed: \d+`).ReplaceAllString(lock, "changed: 2200"))
	wantText(t, f.loadExpectingRefusal(), "is damaged", "between the years")
}

func TestDateFromAWrongClockIsReplaced(t *testing.T) {
	f := newSite(t)
	f.lockAndPull()
	f.writeFile("compose.lock", regexp.MustCompile(`changed: \d+`).ReplaceAllString(f.readFile("compose.lock"), "changed: 2096"))
	if date := f.lockAndPull().Date(); date.After(time.Now()) {
		t.Errorf("the date %v lies in the future", date)
	}
}

func TestLockWithoutADateStaysUntilAnUpdate(t *testing.T) {
	f := newSite(t)
	f.lockAndPull()
	released, _, _ := strings.Cut(strings.Replace(f.readFile("compose.lock"), "version: 3", "version: 1", 1), "copies:")
	f.writeFile("compose.lock", released)
	first := f.lockAndPull().Date()
	wantText(t, f.messages, undated, "--update")
	wantEqual(t, f.dateOfBuild(), first)

	f.writeFile("site/index.html", "2")
	if second := f.lockAndPull().Date(); second.Equal(first) {
		t.Errorf("both versions of the file have the date %v", first)
	}
	wantEqual(t, f.readFile("compose.lock"), released)
	must(t, f.loadProject().Lock(t.Context(), true))
	wantText(t, f.readFile("compose.lock"), "version: 3", "changed:")
}

func TestAwaitedJobRunsOnceByDefault(t *testing.T) {
	f := newFolder(t, webWith(`depends_on:
      migrate: {condition: service_completed_successfully}
      retry: {condition: service_completed_successfully}
      db: {condition: service_started}
  migrate: {image: localhost:1/web}
  retry: {image: localhost:1/web, restart: on-failure}
  db: {image: localhost:1/web}`))
	got := map[string]container.Restart{}
	for _, s := range f.loadProject().Manifest().Services {
		got[s.Name] = s.Restart
	}
	wantEqual(t, got, map[string]container.Restart{"migrate": "no", "retry": "on-failure", "db": "on-failure", "web": "on-failure"})
}

func TestManifestHasWhatTheLauncherNeedsToActLikeDocker(t *testing.T) {
	f := newFolder(t, webWith(`cap_add: [IPC_LOCK]
    volumes: [./data:/data, /anonymous]
    networks: [back, front, proxy, unknown]
networks: {back: {name: shared}, front: {}, proxy: {external: true}, unknown: {name: "${UNSET}"}}`))
	manifest := f.loadProject().Manifest()
	web := manifest.Services[0]
	wantEqual(t, web.CapIgnored, []string{"IPC_LOCK"})
	wantEqual(t, []bool{web.Volumes[0].DataFolder, web.Volumes[1].DataFolder}, []bool{true, false})
	wantEqual(t, manifest.Networks, []container.Network{
		{Name: "back", DockerName: "shared"}, {Name: "front"}, {Name: "proxy", DockerName: "proxy"}, {Name: "unknown"},
	})
	wantText(t, f.messages, "networks.unknown.name: it has a variable")
}

func TestSudoIsNamedForEachUserOtherThanRoot(t *testing.T) {
	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	must(t, archive.WriteHeader(&tar.Header{Name: "usr/bin/sudo", Mode: 0o4755}))
	must(t, archive.Close())
	r := newRegistry(t)
	r.pushImage(imagetest.NewImage(t, v1.Config{Cmd: runnable.Cmd, User: "app"}, static.NewLayer(layer.Bytes(), types.OCIUncompressedLayer)))
	f := newFolder(t, r.webWith("\n  admin: {image: '"+r.tag+"', user: '0:0'}"))
	f.lockAndPull()
	wantText(t, f.messages, "services.web.image: /usr/bin/sudo cannot make the user app root")
	wantEqual(t, strings.Contains(f.messages, "services.admin"), false)
}

func TestHealthCheckWithPingIsNamed(t *testing.T) {
	for test, warns := range map[string]bool{
		"[CMD, /bin/ping, -c, '1', db]":     true,
		"test -e /up && busybox ping db":    true,
		"[CMD, redis-cli, ping]":            false,
		"mysqladmin ping || exit 1":         false,
		"curl --fail http://localhost/ping": false,
	} {
		f := newFolder(t, webWith("healthcheck:\n      test: "+test))
		f.loadProject()
		if got := strings.Contains(f.messages, "BusyBox's ping"); got != warns {
			t.Errorf("%s: warning = %t, want %t", test, got, warns)
		}
	}
}
