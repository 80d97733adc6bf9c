//go:build linux

package launcher

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestProcessHasItsSettingsAndSecrets(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{Services: []container.Service{{
		Name: "app", User: "app", WorkingDir: "/new/dir", Hostname: "box", ReadOnly: true, Init: true, StopSignal: "SIGUSR1",
		Args: shellArgs(`echo "ids $(id -u) $(id -G) in $PWD on $(hostname) at $HOME, parent $PPID, files $(ulimit -n)" >/dev/stdout
			echo "variables $URL ${ABSENT-unset} ${LD_PRELOAD-unset}"
			echo "files $(cat /run/secrets/token) $(stat -c %a:%u /site/conf) $(cat /site/conf) $(cat /site/index)"
			echo "image $(stat -c %Y /data/row) $(ls /removed /implied/file 2>/dev/null)"
			touch /data/new /site/new
			cp /bin/busybox /site/cache && /site/cache/busybox echo tmpfs works
			grep CapEff /proc/self/status
			trap 'echo clean stop; exit 1' USR1` + idle),
		Env: []container.Variable{
			{Name: "URL", Value: container.Text{{Literal: "db:"}, {Variable: "PASSWORD"}}},
			{Name: "ABSENT", Value: container.Text{{Variable: "ABSENT"}}, Optional: true},
		},
		Files: []container.File{
			{Target: "/run/secrets/token", Secret: "api/token"},
			{Target: "/site/conf", Content: container.Text{{Variable: "PASSWORD"}}, UID: 70, Mode: 0o400},
		},
		Copies: []container.Copy{{Source: "site", Target: "/site"}},
		Tmpfs:  []container.Tmpfs{{Target: "/site/cache", Options: []string{"mode=1777", "exec"}}},
		Limits: container.Limits{Ulimits: []container.Ulimit{{Name: "nofile", Soft: 99, Hard: 100}}},
	}}}, map[string]string{"api/token": canary, "env": `{"PASSWORD": "a$b\"<ü", "LD_PRELOAD": "/data/row"}`})

	startService(t, "app").expectOutput("ready").stopService().expectOutput(
		"ids 70 71 80 in /new/dir on box at /data, parent 1, files 99\n",
		"variables db:a$b\"<ü unset unset\n",
		"files "+canary+" 400:70 a$b\"<ü copied\n",
		"image 1700000000 /implied/file\n",
		"/data/new: Read-only", "/site/new: Read-only", "tmpfs works", "CapEff:\t0000000000000000", "clean stop")
}

func TestRootIsConfined(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{Services: []container.Service{{
		Name:    "root",
		Volumes: []container.Volume{{Name: "data", Target: "/data"}},
		Args: shellArgs(`probe
			grep -E 'CapBnd|CapPrm|NoNewPrivs' /proc/self/status
			echo devices $(find /dev -type b -o -type c | sort)
			echo "visible: [$(find /run /srv /sys/kernel/config /sys/firmware -mindepth 1 2>/dev/null)]"
			mknod /zero c 1 5
			mount -t tmpfs tmpfs /implied || echo mount refused
			echo box >/proc/sys/kernel/hostname
			cp /bin/busybox /data && /data/busybox true
			su app -c 'echo switched to $(id -u)'`),
	}, {
		Name: "dropped", CapDrop: []string{"ALL"}, Args: shellArgs(idle),
		HealthCheck: &container.HealthCheck{Args: shellArgs("probe; grep CapBnd /proc/self/status; false"), Interval: time.Millisecond},
	}}}, nil)
	runShell(t, "mkdir /run/claviger && touch /run/claviger/credentials")

	startService(t, "root").expectOutput("completed",
		"inet: allowed", "vsock: address family not supported", "keyring: operation not permitted",
		"user namespace: operation not permitted", "clone3: function not implemented", "routes: allowed", "audit: protocol not supported",
		"CapBnd:\t00000000800425fb", "CapPrm:\t00000000800405fb", "NoNewPrivs:\t1",
		"devices /dev/full /dev/null /dev/pts/ptmx /dev/random /dev/tty /dev/urandom /dev/zero\n", "visible: []",
		"/zero: Operation not permitted", "mount refused", "hostname: Read-only", "/data/busybox: Permission denied", "switched to 70")
	startService(t, "dropped").expectOutput("ready", "is unhealthy").stopService().expectOutput("keyring: operation not permitted", `CapBnd:\t0000000000000000`)
}

func TestVolumes(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	service := func(name string, volume container.Volume, text string) container.Service {
		return container.Service{Name: name, Volumes: []container.Volume{volume}, Args: shellArgs(text)}
	}
	installApplication(t, &container.Application{Services: []container.Service{
		service("reader", container.Volume{Name: "data", Target: "/absent", ReadOnly: true}, "stat -c %a:%u /absent; echo has $(ls /absent); touch /absent/new"),
		service("writer", container.Volume{Name: "data", Target: "/link"}, "echo more | tee -a /data/row >>/layer; echo $(cat /data/row), $(cat /layer)"),
		service("empty", container.Volume{Name: "empty", Target: "/data", NoCopy: true}, `echo "[$(ls /data)]"`),
		service("large", container.Volume{Name: "large", Target: "/large"}, "true"),
		service("filler", container.Volume{Name: "data", Target: "/data"}, "cp /large/file /data"),
	}}, nil)

	runShell(t, "mkdir -p /srv/volumes/.new-reader/half") // as after a power failure
	startService(t, "reader").expectOutput("has the new volume data", "700:70", "has row\n", "Read-only")
	startService(t, "writer").expectOutput("completed", "seed more, more\n")
	startService(t, "writer").expectOutput("completed", "seed more more, more\n")
	startService(t, "empty").expectOutput("completed", "[]")
	startService(t, "large").expectOutput("failed: volume large", "No space left on device")
	startService(t, "filler").expectOutput("exited with code 1; the data disk with its volumes is full")
	if got := runShell(t, "echo $(ls -A /srv/volumes) $(cat /srv/volumes/data/row)"); got != "data empty seed more more" {
		t.Errorf("the volumes and the file row are %q, want only data and empty, and the row with both writes", got)
	}
}

func TestFailuresNameTheirCause(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	absent := []container.Text{container.Literal("absent-program"), {{Variable: "SECRET"}}}
	check := func(args []container.Text, timeout time.Duration) *container.HealthCheck {
		return &container.HealthCheck{Args: args, Interval: 100 * time.Millisecond, Timeout: timeout}
	}
	installApplication(t, &container.Application{Services: []container.Service{
		{Name: "crash", Args: shellArgs("echo " + canary + "; exit 3")},
		{Name: "program", Args: absent},
		{Name: "secret-program", Args: []container.Text{{{Variable: "SECRET"}}}},
		{Name: "variable", Args: []container.Text{{{Variable: "OTHER"}}}},
		{Name: "user", User: "nobody", Args: shellArgs("true")},
		{Name: "deaf", Args: shellArgs(idle), StopSignal: "WINCH", StopGrace: time.Millisecond},
		{Name: "sick", Args: shellArgs(idle), HealthCheck: check(shellArgs("echo "+canary+"; exit 7"), 0)},
		{Name: "no-check", Args: shellArgs(idle), HealthCheck: check(absent, 0)},
		{Name: "slow", Args: shellArgs(idle), HealthCheck: check(shellArgs("/bin/sleep 777; true"), time.Second)},
	}}, map[string]string{"env": `{"SECRET": "` + canary + `"}`})

	startService(t, "crash").expectOutput(canary, "service crash failed: its program exited with code 3")
	startService(t, "program").expectOutput("crun could not start it: executable file `absent-program` not found")
	startService(t, "secret-program").expectOutput("the name of the program contains a secret variable")
	startService(t, "variable").expectOutput("the secret env has no value for the variable OTHER")
	startService(t, "user").expectOutput(`the image has no user "nobody"`)
	startService(t, "deaf").expectOutput("ready").stopService().expectOutput("did not stop within 1ms")
	startService(t, "sick").expectOutput("ready", canary, "is unhealthy").stopService().expectOutput("its health check exited with code 7")
	startService(t, "no-check").expectOutput("ready", "is unhealthy").stopService().expectOutput("its health check could not start")
	slow := startService(t, "slow").expectOutput("is unhealthy: its health check took longer than the timeout of 1s")
	if processes := runShell(t, "busybox ps"); strings.Count(processes, "sleep 777\n") > 1 {
		t.Errorf("checks that timed out still run:\n%s", processes)
	}
	slow.stopService()

	runShell(t, `echo "$1" >"$2/container-0"`, canary, credentialsDir)
	startService(t, "variable").expectOutput("the secret env has no fields")
}

func TestDependenciesWait(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	data := []container.Volume{{Name: "data", Target: "/data"}}
	installApplication(t, &container.Application{Services: []container.Service{
		{Name: "db", Args: shellArgs(idle), Volumes: data, HealthCheck: &container.HealthCheck{Args: shellArgs("test -e /data/up"), Interval: pollInterval}},
		{Name: "migrate", Args: shellArgs("test -e /data/tried && touch /data/migrated || ! touch /data/tried"), Volumes: data},
		{Name: "web", Args: shellArgs("echo found $(ls /data)"), Volumes: data, DependsOn: []container.Dependency{
			{Service: "db", Condition: container.Started},
			{Service: "db", Condition: container.Healthy},
			{Service: "migrate", Condition: container.Completed},
		}},
	}}, nil)

	web := startService(t, "web").expectOutput("waits for db to start")
	db := startService(t, "db").expectOutput("is unhealthy")
	web.expectOutput("waits for db to become healthy")
	startService(t, "migrate").expectOutput("failed")
	runShell(t, "touch /srv/volumes/data/up")
	web.expectOutput("waits for migrate to complete successfully")
	startService(t, "migrate").expectOutput("completed")
	web.expectOutput("found migrated row tried up", "completed")
	db.expectOutput("is healthy").stopService()
	startService(t, "web").expectOutput("waits for db to become healthy")
}

func TestCertificateIsRenewedAndRevoked(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	installApplication(t, &container.Application{Services: []container.Service{{
		Name: "web", User: "app", TLS: &container.TLS{Target: "/tls"},
		Args:        shellArgs(`show() { echo $(stat -Lc %a /tls/key.pem) $(cat /tls/key.pem /tls/cert.pem); }; trap show HUP; show` + idle),
		HealthCheck: &container.HealthCheck{Args: shellArgs("find /tls -type f | grep -q key"), Interval: pollInterval},
	}}}, nil)
	const issue = `umask 077; mkdir -p "$1/$2"; cd "$1"
		for name in key cert both bundle; do echo $name$2 >$2/$name.pem; done
		ln -s $2 link; mv -T link tls`

	web := startService(t, "web").expectOutput("waits for a certificate from the cluster")
	runShell(t, issue, container.AgentDir, "1")
	web.expectOutput("400 key1 cert1", "is healthy")
	runShell(t, issue, container.AgentDir, "2")
	web.expectOutput("400 key2 cert2", "has a new certificate")
	runShell(t, `rm -r "$1"`, container.AgentDir)
	web.expectOutput("is unhealthy")
	runShell(t, issue, container.AgentDir, "3")
	web.expectOutput("400 key3 cert3").stopService()
}
