//go:build linux

package launcher

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// Docker fills a volume whenever it is empty. Most images have an empty /srv, /mnt and /opt.
func TestEmptyDirectoryDoesNotClaimASharedVolume(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	runShell(t, `mkdir /run/old && mount -t erofs -o ro,loop "$1" /run/old && cp -a /run/old /run/new && umount /run/old
		mkdir /run/new/srv && mkfs.erofs --quiet /run/new.erofs /run/new`, os.Getenv(imageVariable))
	t.Setenv(imageVariable, "/run/new.erofs")
	installApplication(t, &container.Application{Services: []container.Service{
		{Name: "proxy", Volumes: []container.Volume{{Name: "files", Target: "/srv", ReadOnly: true}}, Args: shellArgs("true")},
		{Name: "app", User: "app", Volumes: []container.Volume{{Name: "files", Target: "/data"}},
			Args: shellArgs(`touch /data/upload; echo has $(ls /data), end`)},
	}}, nil)

	startService(t, "proxy").expectOutput("completed")
	if log := startService(t, "app").expectOutput(", end").log; !strings.Contains(log, "has row upload, end") {
		t.Errorf("the volume lacks the files and the owner from the image of app:\n%s", log)
	}
}

// nginx's resolver does not read /etc/hosts, and published configurations name Docker's address.
func TestServiceNamesAreInDNS(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	shared := []container.Attachment{{Network: "default"}}
	installApplication(t, &container.Application{Networks: []container.Network{{Name: "default"}}, Services: []container.Service{
		{Name: "app", Networks: shared, Args: shellArgs("true")},
		{Name: "proxy", Networks: shared, Args: shellArgs("timeout 20 nslookup -type=a app 127.0.0.11; echo asked")},
	}}, nil)

	if log := startService(t, "proxy").expectOutput("asked").log; !strings.Contains(log, "172.17.0.2") {
		t.Errorf("DNS does not know the service app:\n%s", log)
	}
}

func TestServiceCanListenOnPort53AndResolveOutsideNames(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	serveDNS(t, &resolver{zone: outsideZone()}, "udp", guestResolver)
	lookup := shellArgs("httpd -p 53 && echo listens; nslookup -type=a outside.example; true")
	installApplication(t, &container.Application{Networks: []container.Network{{Name: "front"}, {Name: "back", Internal: true}}, Services: []container.Service{
		{Name: "open", Networks: []container.Attachment{{Network: "front"}}, Args: lookup},
		{Name: "closed", Networks: []container.Attachment{{Network: "back"}}, Args: lookup},
	}}, nil)

	startService(t, "open").expectOutput("listens", "192.0.2.9", "completed")
	startService(t, "closed").expectOutput("SERVFAIL", "completed")
}

func TestOnlyAnEmptyAndUnusedVolumeIsFilled(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	list := shellArgs(`echo "[$(ls -A /data)] of $(stat -c %u /data)"; rm -f /data/row`)
	installApplication(t, &container.Application{Services: []container.Service{
		{Name: "empty", Volumes: []container.Volume{{Name: "empty", Target: "/data"}}, Args: list},
		{Name: "used", Volumes: []container.Volume{{Name: "used", Target: "/data"}}, Args: list},
	}}, nil)
	runShell(t, "mkdir -p /srv/volumes/empty /srv/volumes/used/.hidden")

	startService(t, "used").expectOutput("[.hidden] of 0", "completed")
	startService(t, "empty").expectOutput("[row] of 70", "completed")
	startService(t, "empty").expectOutput("[] of 70", "completed")
}

func TestGroupsHostsAndPrograms(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{Services: []container.Service{{
		Name: "app", GroupAdd: []string{"extra", "99"}, ExtraHosts: []container.Host{{Name: "mail", Address: "192.0.2.5"}},
		Volumes: []container.Volume{{Name: "hooks", Target: "/data", Exec: true}},
		Args:    shellArgs(`echo groups $(id -G); echo 192.0.2.6 added >>/etc/hosts; cat /etc/hosts; cp /bin/busybox /data; /data/busybox echo hook runs`),
	}, {
		Name: "narrow", CapDrop: []string{"ALL"}, CapAdd: []string{"chown"}, Args: shellArgs("grep CapPrm /proc/self/status"),
	}}}, nil)

	startService(t, "app").expectOutput("groups 0 80 99\n", "192.0.2.5 mail\n", "192.0.2.6 added\n", "hook runs", "completed")
	startService(t, "narrow").expectOutput("CapPrm:\t0000000000000001", "completed")
}

func TestProgramRunsWithoutItsFileCapability(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	runShell(t, `mkdir /run/old && mount -t erofs -o ro,loop "$1" /run/old && cp -a /run/old /run/new && umount /run/old`, os.Getenv(imageVariable))
	netRaw := [20]byte{0: 1, 3: 2, 5: 1 << (unix.CAP_NET_RAW - 8)} // struct vfs_cap_data: effective, revision 2, permitted
	must(t, unix.Setxattr("/run/new/bin/busybox", "security.capability", netRaw[:], 0))
	runShell(t, "mkfs.erofs --quiet /run/new.erofs /run/new")
	t.Setenv(imageVariable, "/run/new.erofs")
	const show = "grep CapPrm /proc/self/status"
	installApplication(t, &container.Application{Services: []container.Service{
		{Name: "user", User: "app", Args: shellArgs(show)},
		{Name: "added", CapDrop: []string{"ALL"}, CapIgnored: []string{"net_raw"}, Args: shellArgs(show)},
		{Name: "root", Args: shellArgs(show + idle), HealthCheck: &container.HealthCheck{Args: shellArgs(show + "; false"), Interval: pollInterval}},
	}}, nil)

	startService(t, "user").expectOutput("CapPrm:\t0000000000000000", "completed")
	startService(t, "added").expectOutput("CapPrm:\t0000000000000000", "completed")
	startService(t, "root").expectOutput("ready", "CapPrm:\t00000000800405fb", `health check: "CapPrm:\t00000000800405fb`).stopService()
}

func TestOnlyFailuresOfTheProgramUseUpRestarts(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	args := append(shellArgs("mkdir /"+canary+"; echo row >/"+canary+"/file; exit 3"), container.Text{{Variable: "NEEDED"}})
	installApplication(t, &container.Application{Services: []container.Service{{Name: "job", MaxRestarts: 1, Args: args}}}, map[string]string{"env": "{}"})
	expectExit := func(message string, want int) {
		t.Helper()
		job := startService(t, "job").expectOutput(message)
		err := job.cmd.Wait()
		if job.cmd.ProcessState.ExitCode() != want {
			t.Errorf("after %q, the launcher ended with %v, want code %d", message, err, want)
		}
	}

	expectExit("NEEDED", container.ExitTryAgain)
	expectExit("NEEDED", container.ExitTryAgain)
	runShell(t, `echo '{"NEEDED": "1"}' >"$1/container-0"`, credentialsDir)
	expectExit("exited with code 3\n", 1)
	expectExit("used up its restarts", container.ExitGiveUp)
}

func TestDevelopmentWarnsAboutFiles(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{Development: true, Services: []container.Service{{
		Name: "app", Volumes: []container.Volume{{Name: "data", Target: "/data"}},
		Args: shellArgs("mkdir -p /tmp /var/lib/app/a; echo row | tee /tmp/file /var/lib/app/a/file /var/lib/app/file /data/hook; chmod +x /data/hook"),
	}}}, nil)

	startService(t, "app").expectOutput(`if there is data in ["/var/lib/app"]`, `cannot run programs such as "/data/hook" on the volume data`, "completed")
}

func TestNewDataFolderBelongsToItsWriter(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	service := func(name, user string, volume container.Volume) container.Service {
		volume.Target = "/data"
		return container.Service{Name: name, User: user, Volumes: []container.Volume{volume}, Args: shellArgs("echo owners $(stat -c %u:%g /data /data/*).")}
	}
	installApplication(t, &container.Application{Services: []container.Service{
		service("reader", "5", container.Volume{Name: "new", DataFolder: true, ReadOnly: true}),
		service("root", "", container.Volume{Name: "new", DataFolder: true}),
		service("writer", "1000:1001", container.Volume{Name: "new", DataFolder: true}),
		service("existing", "1000", container.Volume{Name: "old", DataFolder: true}),
		service("named", "1000", container.Volume{Name: "named"}),
		service("sidecar", "1000", container.Volume{Name: "shared", DataFolder: true}),
		service("app", "app", container.Volume{Name: "shared", DataFolder: true}),
	}}, nil)
	runShell(t, "mkdir -p /srv/volumes/old/rows")

	startService(t, "root").expectOutput("owners 1000:1001 1000:1001.")
	startService(t, "existing").expectOutput("owners 0:0 0:0.")
	startService(t, "named").expectOutput("owners 70:71.")
	startService(t, "sidecar").expectOutput("owners 70:71.")
}

func TestFilesAreAsUnderDocker(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	runShell(t, `mkdir /run/old && mount -t erofs -o ro,loop "$1" /run/old && cp -a /run/old /run/new && umount /run/old
		ln -s ../missing/dir /run/new/etc/dangling && mkfs.erofs --quiet /run/new.erofs /run/new`, os.Getenv(imageVariable))
	t.Setenv(imageVariable, "/run/new.erofs")
	installApplication(t, &container.Application{Services: []container.Service{{
		Name: "app", User: "app", ReadOnly: true,
		Volumes: []container.Volume{{Name: "data", Target: "/etc/dangling"}},
		Files: []container.File{
			{Target: "/key/a", Secret: "token", Mode: 0o400},
			{Target: "/key/b", Secret: "token"},
			{Target: "/key/c", Secret: "token", Mode: 0o440, GID: 80},
			{Target: "/key/d", Secret: "token", Mode: 0o400, UID: 9},
		},
		Args: shellArgs(`echo owners $(stat -c %u /key/*); test -f /.dockerenv && echo marked; readlink /etc/mtab; echo has $(ls /etc/dangling/)`),
	}, {
		Name: "upload", Limits: container.Limits{MemoryBytes: 8 << 20}, Args: shellArgs("cp /large/file /upload; false"),
	}}}, map[string]string{"token": canary})
	runShell(t, "mkdir -p /srv/volumes/data/rows")

	startService(t, "app").expectOutput("owners 70 0 0 9\n", "marked", "/proc/mounts", "has rows", "completed")
	startService(t, "upload").expectOutput("more than half of its mem_limit")
}
