//go:build linux

package images

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	composeGuide   = "how-to/guests.md"
	composeMachine = "notes"
	webIsReady     = "Listening on ports 8080 and 8443"
	hookDeclined   = "pre-receive hook declined"
	callAgent      = "crun exec web python3 /app/seal.py "
	redisOnBridge  = "172.17.0.2:6379" // the services get their addresses in alphabetical order
)

// composeSite is a site whose operator works in a copy of examples/compose.
type composeSite struct {
	*site
	cluster  *process
	registry string
	password string // is only in the environment of commands, so no file may contain it
	prelude  string
}

// TestComposeGuest takes examples/compose from the first 'guest up' to a production image. From the second boot on, the data
// disk is one that release 0.11.0 has created. It must keep its rows through an update, the rehearsal of a backup, a copy, a retirement,
// a restore of the disk and a restore of the cluster.
func TestComposeGuest(t *testing.T) {
	testtier.Release(t)
	c := &composeSite{site: newSite(t), password: rand.Text()}
	t.Parallel()
	c.prepareFolder()
	c.followGuide()
	c.replaceDevCluster()
	c.createDiskWithFirstRelease()
	c.pushImage(c.registry, webImage, "2")
	c.rebootAndProbe()
	c.backUpDisk()
	live := c.updateAndRotate()
	c.rehearseBackup(live)
	live.powerOff()
	c.copyDiskAndRetire()
	c.destroyAndRestoreDisk()
	c.addServices()
	c.buildProductionTwice()
	c.restoreCluster()
	c.bootProduction()

	// The first search shows that the contents of containers can be found in an image.
	c.runCommand("grep -qF 'drops its privileges' out/claviger.raw")
	c.runAsUser(fmt.Sprintf(`grep -rlF -D skip -e %q -e "$DB_PASSWORD" . "$HOME" %q/*.log %q && exit 1; [ $? = 1 ]`, exampleNote, c.logFolder(), c.packedImages()))
}

func (c *composeSite) prepareFolder() {
	buildCommand(c.t, "claviger-guest")
	c.dir = filepath.Join(c.dir, "notes")
	runOnHost(c.t, exec.Command("cp", "-R", checkout+"/examples/compose", c.dir))
	runOnHost(c.t, exec.Command("cp", "testdata/containers/probe.py", "testdata/containers/seal.py", c.dir+"/web"))
	c.registry = c.serveRegistry()
	c.runScript("sed -i 's,image: ,&" + c.registry + "/,; s,^ *tls: /run/tls$,&\\n      agent: 8200,' compose.yaml")
	c.runScript("ip route add 172.17.0.0/16 via " + c.addressOf(composeMachine))
	c.prelude = c.buildPrelude() + "export DB_PASSWORD=" + c.password + "\n"
	must(c.t, os.RemoveAll(c.packedImages()))
}

func (c *composeSite) packedImages() string {
	return filepath.Join(toolsFolder(c.t), "var/cache/claviger-containers")
}

// runAsUser runs a command with the build settings and the database password in its environment.
func (c *composeSite) runAsUser(command string) string {
	c.t.Helper()
	return c.runAfter(c.prelude, command)
}

// runGuestUp runs 'claviger guest up', and waits for the disk, which may be formatted first, and for the web service.
func (c *composeSite) runGuestUp(occasion, command string) *machine {
	m := c.startGuest(occasion, c.prelude+"exec "+command)
	m.waitFor(`Finished claviger-disk@data`)
	m.waitFor(webIsReady)
	c.addToTranscript("# %s: ready after %v, with the load averages %s", occasion, m.timeSinceBoot(), loadAverages(c.t))
	return m
}

func loadAverages(t *testing.T) []string { return strings.Fields(readFile(t, "/proc/loadavg"))[:3] }

// runInShell runs a command in the root shell of a development image, and returns the words that it prints.
func (m *machine) runInShell(command string) string {
	m.t.Helper()
	mark := rand.Text()
	m.typeIn(fmt.Sprintf("echo $({ %s; } 2>&1 </dev/null) END | systemd-cat -t %s\n", command, mark))
	got := strings.TrimSpace(m.waitFor(mark + `\[\d+\]: (.*)END`)[1])
	m.site.addToTranscript("guest# %s\n%s", command, got)
	return got
}

func (m *machine) expectInShell(command, want string) {
	m.t.Helper()
	if got := m.runInShell(command); got != want {
		m.t.Errorf("%s has printed %q, want %q", command, got, want)
	}
}

// powerOff ends a development guest, and with it 'claviger guest up'.
func (m *machine) powerOff() {
	m.typeIn("poweroff\n")
	m.waitFor(`reboot: Power down`)
	must(m.t, m.Wait())
}

// expectNote checks the counter from Redis and the row from PostgreSQL.
func (c *composeSite) expectNote(visit int, arguments string) {
	c.t.Helper()
	mustFind(c.t, c.runCommand("curl -sS "+arguments), fmt.Sprintf("^(Visit %d. Notes:\n%s\n)$", visit, exampleNote))
}

// followGuide runs the guide's commands up to the first response, which stores the note.
func (c *composeSite) followGuide() {
	commands := commandsOf(c.t, composeGuide, "2. Boot a development guest")
	if len(commands) != 3 {
		c.t.Fatalf("the guide should need three commands, but has %q", commands)
	}
	c.cluster = c.startScript(onDev + "exec " + commands[0])
	c.cluster.waitFor(`Interrupt to stop`)
	m := c.runGuestUp("first", commands[1])
	c.expectNote(1, strings.TrimPrefix(commands[2], "curl -sS "))
	m.expectInShell("readlink /srv/volumes/notes/postgresql.auto.conf", "/dev/null")
	c.runAsUser("claviger certificate bundle --out ca.pem")
	c.expectNote(2, "--cacert ca.pem https://localhost:8443")
	m.expectInShell("systemctl --failed --no-legend", "")
	m.expectInShell("cat /proc/sys/vm/max_map_count; grep -owm1 avx /proc/cpuinfo", "1048576 avx")
	m.waitFor(`all services are up`)
	mustFind(c.t, c.runAsUser("claviger guest logs web"), "("+webIsReady+")")
	m.powerOff()
}

// rebootAndProbe boots the same image although a tag has moved, and tests the isolation of the containers.
func (c *composeSite) rebootAndProbe() {
	c.runScript("ip tuntap add probe mode tap; ip link set probe mtu 1460 master site up")
	m := c.runGuestUp("reboot", "claviger guest up -- -nic tap,model=virtio-net-pci,script=no,downscript=no,ifname=probe,mac="+macAddress(c.machineNumber(composeMachine)))
	mustFind(c.t, m.readConsole(), `(Nothing has changed)`)
	c.expectNote(2, "http://localhost:8080")
	m.expectInShell("crun exec web cat /version", "1")
	m.expectInShell("readlink /srv/volumes/notes/postgresql.auto.conf", "/dev/null")

	// The emulator has no attestation device, so files with the same names stand in for it.
	m.expectInShell("mknod /dev/tdx_guest c 1 3; mount -t tmpfs none /sys/kernel/config; mkdir /sys/kernel/config/tsm; stat -c %F /run/claviger/credentials", "socket")
	m.expectInShell("systemctl restart container-web", "")
	m.waitFor("(?s)" + webIsReady + ".*" + webIsReady)
	m.expectInShell("crun exec --user 0 web python3 /app/probe.py", "own-loopback own-published-port db cache dns outside")
	m.expectInShell("crun exec web cat /proc/1/status | grep NoNewPrivs", "NoNewPrivs: 1")
	c.expectOpenPorts("8080", "8443")

	// Only web has opted in to the agent.
	m.expectInShell("echo two chairs | "+callAgent+"seal/notes >/srv/sealed; grep -c chairs /srv/sealed; "+callAgent+"unseal/notes </srv/sealed", "0 two chairs")
	m.expectInShell("for host in 127.0.0.1 web; do crun exec cache redis-cli -h $host -p 8200 ping; done 2>&1 | grep -c 'Connection refused'", "2")

	// Without the firewall, the same route leads to Redis.
	m.expectInShell("nft flush ruleset", "")
	if !c.canConnect(redisOnBridge) {
		c.t.Error("the host has no route to the bridge, so the test of the firewall proves nothing")
	}
	m.expectInShell("systemctl stop claviger-container-firewall container-{web,db,cache}; mount --bind /etc/passwd /usr/lib/claviger/containers/firewall.nft; "+
		"systemctl start container-cache 2>/dev/null; systemctl is-active claviger-container-firewall; crun list --quiet; cat /proc/sys/net/ipv4/ip_forward", "failed 0")
	m.powerOff()
}

func (c *composeSite) canConnect(address string) bool {
	_, err := c.tryScript("timeout 5 bash -c '</dev/tcp/" + strings.Replace(address, ":", "/", 1) + "'")
	c.addToTranscript("# the host connects to %s: %v", address, err == nil)
	return err == nil
}

// expectOpenPorts tries the port of each service from the host, at the guest's address and on the bridge.
func (c *composeSite) expectOpenPorts(published ...string) {
	guest := c.addressOf(composeMachine) + ":"
	addresses := []string{redisOnBridge, "172.17.0.3:5432", "172.17.0.4:8080", "172.17.0.1:53", guest + "53", guest + "5432", guest + "6379", guest + "8080", guest + "8443"}
	addresses = append(addresses, "172.17.0.4:8200", guest+"8200")
	var open []string
	for _, address := range addresses {
		if c.canConnect(address) {
			open = append(open, strings.TrimPrefix(address, guest))
		}
	}
	if !slices.Equal(open, published) {
		c.t.Errorf("the host reaches %v, want only %v", open, published)
	}
}

// updateAndRotate takes the new version of one container as a new build, and revokes the old build. It returns the running guest.
func (c *composeSite) updateAndRotate() *machine {
	const update = "claviger guest up --update --image-version 2"
	c.revokeAndRotate(update)
	m := c.runGuestUp("update", update)
	m.waitFor(`has no integrity protection`)
	m.waitFor(`has key version 1, but the policy has version 2`)
	m.expectInShell("claviger here 2>&1 | grep -c '^id of machine'", "1")
	m.expectInShell("crun exec web cat /version", "2")
	m.expectInShell("for route in unseal outdated; do "+callAgent+"$route/notes </srv/sealed; done", "two chairs true")
	c.expectNote(3, "http://localhost:8080")
	return m
}

// addServices adds the services of testdata/services, and a reader of the logs.
func (c *composeSite) addServices() {
	runOnHost(c.t, exec.Command("cp", "-R", "testdata/services", c.dir))
	services := strings.ReplaceAll(readFile(c.t, "testdata/services/services.yaml"), "REGISTRY", c.registry)
	reader := strings.TrimSpace(c.runScript("ssh-keygen -q -t ed25519 -N '' -f ../reader; cat ../reader.pub"))
	extend := strings.NewReplacer("\nservices:\n", "\n"+services, "\nvolumes:\n", "\nvolumes:\n  repositories: {x-claviger: {exec: true}}\n")
	file := c.dir + "/compose.yaml"
	writeFile(c.t, file, extend.Replace(readFile(c.t, file))+fmt.Sprintf("secrets: {token: {external: true}}\nx-claviger: {log_readers: [%q]}\n", reader))
	c.runAsUser("claviger guest check")
}

// buildProductionTwice builds an image that has the simulator as one of the user's files. The real claviger-guest starts the containers.
func (c *composeSite) buildProductionTwice() {
	policy := mustFind(c.t, c.runAsUser("claviger policy show dev/notes --constraint"), `(POLICY:[0-9a-f]{64})`)
	writeFile(c.t, c.dir+"/image.conf", "measure = --kind nitro-tpm\nallow = guest.yaml\n")
	writeFile(c.t, c.dir+"/files/usr/local/bin/claviger", `#!/bin/sh
case "$1 $2" in 'container '* | 'container-logs '* | 'disk close') exec /usr/bin/claviger "$@" ;; esac
exec /opt/claviger "$@" --sim /opt/world.json --machine vm --image notes --image-version 2 --policy `+policy+"\n")
	c.runScript(`install -Dt files/opt "$(command -v claviger)" claviger-dev/world.json
		sed s/127.0.0.1/10.0.2.2/g claviger-dev/cluster.json >files/opt/cluster.json`)

	// The file has the minimums, so that the approver's build needs no cluster.
	c.runAsUser("claviger cluster status --pin --cluster claviger-dev/cluster.json >cluster.json")
	const build = "claviger guest build --cluster cluster.json --policy "
	printed := c.runBuild(build + "dev/notes" + devApprover)
	c.runAsUser(mustFind(c.t, printed, `(claviger policy allow .*)`))
	putToken := mustFind(c.t, printed, `\n\n  (claviger secret put dev/notes/token .*)\n$`) // the policy has the other secret already
	c.runAsUser(strings.Replace(putToken, "FILE", `<(echo "$DB_PASSWORD")`, 1))

	// An approver has another path, other file modes and times, and empty caches.
	must(c.t, os.RemoveAll(c.packedImages()))
	c.runBuild("umask 077; mkdir ../copy; cp -R compose.* image.conf db web services files ../copy; XDG_CACHE_HOME=$HOME/empty " + build + policy + " ../copy")
	c.runCommand("diff -rs --exclude build.log out ../copy/out")
}

func (c *composeSite) runBuild(command string) string {
	p := c.startScript(c.prelude + command + "; echo succeeded")
	printed := p.waitWithin(buildTimeout, `(?s)^(.*\n)succeeded\n`)[1]
	c.addToTranscript("$ %s\n%s", command, printed)
	return printed
}

func (c *composeSite) bootProduction() {
	wire := c.t.TempDir()
	m := c.bootMachine(hardware{
		name:      composeMachine,
		image:     c.dir + "/out/claviger.raw",
		disks:     []string{c.dir + "/out-dev/data.raw"},
		memoryMiB: 2048,
		args: []string{
			"-nic", "user,id=cluster,model=virtio-net-pci",
			"-object", "filter-dump,id=dump-site,netdev=net,file=" + wire + "/site.pcap",
			"-object", "filter-dump,id=dump-cluster,netdev=cluster,file=" + wire + "/cluster.pcap",
		},
	})
	m.waitFor(`service worker failed.* 42; it has used up its restarts`)
	m.waitFor(`service web started`)
	guest := c.addressOf(composeMachine)
	c.retryScript("timeout 5 bash -c '</dev/tcp/" + guest + "/8443'")
	c.expectNote(5, "--cacert ca.pem --resolve localhost:8443:"+guest+" https://localhost:8443")
	c.expectOpenPorts("8443")
	c.expectNote(6, "http://"+guest+":8081") // through nginx
	m.waitFor(`service www-git (completed|failed)`)
	c.readProductionLogs()
	m.cutPower()

	// The plain HTTP of nginx shows that the search can succeed.
	traffic := readFile(c.t, wire+"/site.pcap") + readFile(c.t, wire+"/cluster.pcap")
	if !strings.Contains(traffic, exampleNote) {
		c.t.Error("the recorded traffic lacks the response of nginx")
	}
	for _, text := range []string{c.password, hookDeclined} {
		if strings.Contains(traffic, text) {
			c.t.Errorf("the host can read the log text %q on the wire", text)
		}
		if strings.Contains(m.readConsole(), text) {
			c.t.Errorf("the host can read the log text %q on the console", text)
		}
	}

	development := readFile(c.t, filepath.Join(c.logFolder(), "first.log"))
	for _, line := range []string{webIsReady, "database system is ready", "Ready to accept connections"} {
		if strings.Contains(m.readConsole(), line) || !strings.Contains(development, line) {
			c.t.Errorf("the log line %q must be on the console of a development image, and only there", line)
		}
	}
}

// readProductionLogs checks that a log reader can see why the worker crashed, and that a hook declined the Git push.
func (c *composeSite) readProductionLogs() {
	flags := " --address " + c.addressOf(composeMachine) + " --policy dev/notes --cluster ../lab/cluster.json --key ../reader"
	c.retryScript("claviger guest ps" + flags)
	mustFind(c.t, c.runCommand("claviger guest ps"+flags), `(worker +failed +1 )`)
	mustFind(c.t, c.runCommand("claviger guest logs worker"+flags), `(worker +\| `+c.password+`)`)
	mustFind(c.t, c.runCommand("claviger guest logs www-git"+flags), "("+hookDeclined+")")
}
