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
	install(t, &container.Application{Services: []container.Service{{
		Name: "app", User: "app", WorkingDir: "/new/dir", Hostname: "box", ReadOnly: true, Init: true, StopSignal: "SIGUSR1",
		Args: script(`echo "ids $(id -u) $(id -G) in $PWD on $(hostname) at $HOME, parent $PPID, files $(ulimit -n)" >/dev/stdout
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

	start(t, "app").expect("ready").stop().expect(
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
	install(t, &container.Application{Services: []container.Service{{
		Name:    "root",
		Volumes: []container.Volume{{Name: "data", Target: "/data"}},
		Args: script(`probe
			grep -E 'CapBnd|CapPrm|NoNewPrivs' /proc/self/status
			echo devices $(find /dev -type b -o -type c | sort)
			echo "visible: [$(find /run /srv /sys/kernel/config /sys/firmware -mindepth 1 2>/dev/null)]"
			mknod /zero c 1 5
			mount -t tmpfs tmpfs /implied || echo mount refused
			echo box >/proc/sys/kernel/hostname
			cp /bin/busybox /data && /data/busybox true
			su app -c 'echo switched to $(id -u)'`),
	}, {
		Name: "dropped", CapDrop: []string{"ALL"}, Args: script(idle),
		HealthCheck: &container.HealthCheck{Args: script("probe; grep CapBnd /proc/self/status; false"), Interval: time.Millisecond},
	}}}, nil)
	shell(t, "mkdir /run/claviger && touch /run/claviger/credentials")

	start(t, "root").expect("completed",
		"inet: allowed", "vsock: address family not supported", "keyring: operation not permitted",
		"user namespace: operation not permitted", "clone3: function not implemented",
		"CapBnd:\t00000000800425fb", "CapPrm:\t00000000800405fb", "NoNewPrivs:\t1",
		"devices /dev/full /dev/null /dev/pts/ptmx /dev/random /dev/tty /dev/urandom /dev/zero\n", "visible: []",
		"/zero: Operation not permitted", "mount refused", "hostname: Read-only", "/data/busybox: Permission denied", "switched to 70")
	start(t, "dropped").expect("ready", "is unhealthy").stop().expect("keyring: operation not permitted", `CapBnd:\t0000000000000000`)
}

func TestVolumes(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	service := func(name string, volume container.Volume, text string) container.Service {
		return container.Service{Name: name, Volumes: []container.Volume{volume}, Args: script(text)}
	}
	install(t, &container.Application{Services: []container.Service{
		service("reader", container.Volume{Name: "data", Target: "/absent", ReadOnly: true}, "stat -c %a:%u /absent; echo has $(ls /absent); touch /absent/new"),
		service("writer", container.Volume{Name: "data", Target: "/link"}, "echo more | tee -a /data/row >>/layer; echo $(cat /data/row), $(cat /layer)"),
		service("empty", container.Volume{Name: "empty", Target: "/data", NoCopy: true}, `echo "[$(ls /data)]"`),
		service("large", container.Volume{Name: "large", Target: "/large"}, "true"),
		service("filler", container.Volume{Name: "data", Target: "/data"}, "cp /large/file /data"),
	}}, nil)

	shell(t, "mkdir -p /srv/volumes/.new-reader/half") // as after a power failure
	start(t, "reader").expect("has the new volume data", "700:70", "has row\n", "Read-only")
	start(t, "writer").expect("completed", "seed more, more\n")
	start(t, "writer").expect("completed", "seed more more, more\n")
	start(t, "empty").expect("completed", "[]")
	start(t, "large").expect("failed: volume large", "No space left on device")
	start(t, "filler").expect("exited with code 1; the data disk with its volumes is full")
	if got := shell(t, "echo $(ls -A /srv/volumes) $(cat /srv/volumes/data/row)"); got != "data empty seed more more" {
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
	install(t, &container.Application{Services: []container.Service{
		{Name: "crash", Args: script("echo " + canary + "; exit 3")},
		{Name: "program", Args: absent},
		{Name: "secret-program", Args: []container.Text{{{Variable: "SECRET"}}}},
		{Name: "variable", Args: []container.Text{{{Variable: "OTHER"}}}},
		{Name: "user", User: "nobody", Args: script("true")},
		{Name: "deaf", Args: script(idle), StopSignal: "WINCH", StopGrace: time.Millisecond},
		{Name: "sick", Args: script(idle), HealthCheck: check(script("echo "+canary+"; exit 7"), 0)},
		{Name: "no-check", Args: script(idle), HealthCheck: check(absent, 0)},
		{Name: "slow", Args: script(idle), HealthCheck: check(script("/bin/sleep 777; true"), time.Second)},
	}}, map[string]string{"env": `{"SECRET": "` + canary + `"}`})

	start(t, "crash").expect(canary, "service crash failed: its program exited with code 3")
	start(t, "program").expect("crun could not start it: executable file `absent-program` not found")
	start(t, "secret-program").expect("the name of the program contains a secret variable")
	start(t, "variable").expect("the secret env has no value for the variable OTHER")
	start(t, "user").expect(`the image has no user "nobody"`)
	start(t, "deaf").expect("ready").stop().expect("did not stop within 1ms")
	start(t, "sick").expect("ready", canary, "is unhealthy").stop().expect("its health check exited with code 7")
	start(t, "no-check").expect("ready", "is unhealthy").stop().expect("its health check could not start")
	slow := start(t, "slow").expect("is unhealthy: its health check took longer than the timeout of 1s")
	if processes := shell(t, "busybox ps"); strings.Count(processes, "sleep 777\n") > 1 {
		t.Errorf("checks that timed out still run:\n%s", processes)
	}
	slow.stop()

	shell(t, `echo "$1" >"$2/container-0"`, canary, credentialsDir)
	start(t, "variable").expect("the secret env has no fields")
}

func TestDependenciesWait(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	data := []container.Volume{{Name: "data", Target: "/data"}}
	install(t, &container.Application{Services: []container.Service{
		{Name: "db", Args: script(idle), Volumes: data, HealthCheck: &container.HealthCheck{Args: script("test -e /data/up"), Interval: pollInterval}},
		{Name: "migrate", Args: script("test -e /data/tried && touch /data/migrated || ! touch /data/tried"), Volumes: data},
		{Name: "web", Args: script("echo found $(ls /data)"), Volumes: data, DependsOn: []container.Dependency{
			{Service: "db", Condition: container.Started},
			{Service: "db", Condition: container.Healthy},
			{Service: "migrate", Condition: container.Completed},
		}},
	}}, nil)

	web := start(t, "web").expect("waits for db to start")
	db := start(t, "db").expect("is unhealthy")
	web.expect("waits for db to become healthy")
	start(t, "migrate").expect("failed")
	shell(t, "touch /srv/volumes/data/up")
	web.expect("waits for migrate to complete successfully")
	start(t, "migrate").expect("completed")
	web.expect("found migrated row tried up", "completed")
	db.expect("is healthy").stop()
	start(t, "web").expect("waits for db to become healthy")
}

func TestCertificateIsRenewedAndRevoked(t *testing.T) {
	testtier.Release(t)
	if !enterGuest(t) {
		return
	}
	install(t, &container.Application{Services: []container.Service{{
		Name: "web", User: "app", TLS: &container.TLS{Target: "/tls"},
		Args:        script(`show() { echo $(stat -Lc %a /tls/key.pem) $(cat /tls/key.pem /tls/cert.pem); }; trap show HUP; show` + idle),
		HealthCheck: &container.HealthCheck{Args: script("find /tls -type f | grep -q key"), Interval: pollInterval},
	}}}, nil)
	const issue = `umask 077; mkdir -p "$1/$2"; cd "$1"
		for name in key cert both bundle; do echo $name$2 >$2/$name.pem; done
		ln -s $2 link; mv -T link tls`

	web := start(t, "web").expect("waits for a certificate from the cluster")
	shell(t, issue, container.AgentDir, "1")
	web.expect("400 key1 cert1", "is healthy")
	shell(t, issue, container.AgentDir, "2")
	web.expect("400 key2 cert2", "has a new certificate")
	shell(t, `rm -r "$1"`, container.AgentDir)
	web.expect("is unhealthy")
	shell(t, issue, container.AgentDir, "3")
	web.expect("400 key3 cert3").stop()
}
