//go:build linux

package images

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	guestGuide  = "how-to/guest-packages.md"
	exampleNote = "The safe is behind the painting"
	onDev       = "unset CLAVIGER_SIM\n" // the commands find 'claviger dev' by themselves
	devApprover = " --key claviger-dev/dev-approver"
)

// fakeTimeServer answers NTP requests with this machine's time.
const fakeTimeServer = `exec perl -MIO::Socket -e '$s = IO::Socket::INET->new(LocalAddr => "127.0.0.1:123", Proto => "udp") or die;
	$s->send(pack "C4 x20 a8 N4", 0x24, 1, 6, 236, substr($q, 40, 8), (time + 2208988800, 1 << 31) x 2) while $s->recv($q, 48)'`

// buildExample builds a copy of examples/postgres, after a script has changed it. It returns what the build has printed.
func (s *site) buildExample(name, change, options string) string {
	buildCommand(s.t, "claviger-guest")
	return runOnHost(s.t, exec.Command("bash", "-ec", fmt.Sprintf(`cd %s; mkdir -p "$0/files/etc/claviger"; cp -RT examples/postgres "$0"; (cd "$0"; %s)
		deploy/image/build --programs "$1" --tools "$2" %s "$0"`, checkout, change, options),
		filepath.Join(s.dir, name), filepath.Dir(buildCommand(s.t, "claviger")), toolsFolder(s.t)))
}

func (s *site) bootExample(occasion, qemu string) *machine {
	boot, err := filepath.Abs(checkout + "/deploy/image/boot")
	must(s.t, err)
	return s.startGuest(occasion, fmt.Sprintf("%sexec %q notes --port 8443:443 -- %s", onDev, boot, qemu))
}

// startGuest runs a script that boots a guest on its terminal.
func (s *site) startGuest(occasion, script string) *machine {
	cmd := s.newCommand("bash", "-c", script)
	keyboard, err := cmd.StdinPipe()
	must(s.t, err)
	s.addToTranscript("# %s", occasion)
	m := &machine{site: s, keyboard: keyboard, began: time.Now()}
	m.process = startProcess(s.t, cmd, filepath.Join(s.logFolder(), occasion+".log"))
	s.addToTranscript("%s", m.waitWithin(buildTimeout, `(?s)^.*?Booting with .*?\n`)[0])
	return m
}

// buildPrelude returns a prelude with which 'claviger guest' can build in the site.
func (s *site) buildPrelude() string {
	return onDev + fmt.Sprintf("export CLAVIGER_IMAGE_TOOLS=%q http_proxy=http://%s no_proxy=localhost,127.0.0.1\n", toolsFolder(s.t), s.serveDebian())
}

// requestNote runs a curl command of the guide. Command 0 inserts the note, and command 1 reads it.
func (m *machine) requestNote(command int) {
	m.waitFor(`Finished claviger-disk@data`) // a format or a copy takes minutes, so it has a time limit of its own
	m.waitFor(`Started postgresql`)
	m.waitFor(`Started nginx`)
	mustFind(m.t, m.site.runCommand(commandsOf(m.t, guestGuide, "4. Store a note")[command]), "^("+exampleNote+")\n$")
}

// TestExampleGuest follows the guide, and reads a row back after a reboot, an image update and a copy to a new key.
func TestExampleGuest(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	t.Parallel()
	s.startScript(fakeTimeServer)
	s.startScript(onDev + "exec claviger dev").waitFor(`Interrupt to stop`)
	policy := mustFind(t, s.runAfter(onDev, strings.Join(commandsOf(t, guestGuide, "2. Start a development cluster"), "\n")), `(POLICY:[0-9a-f]{64})`)
	if out := s.buildExample("notes", ":", "--dev"); strings.Contains(out, "Measurements") || strings.Contains(out, "image.conf") {
		t.Errorf("the development build has printed measurements or warnings:\n%s", out)
	}
	s.bootDevelopmentImage()

	// The update is a production image, with the simulator added as one of the user's files.
	s.buildExample("update", `printf 'time_servers = 10.0.2.2\nallow = guest.yaml\n' >>image.conf; cd files
		echo policy: `+policy+` >etc/claviger/guest.yaml
		cp "$1/claviger" ../../claviger-dev/world.json etc/claviger
		sed s/127.0.0.1/10.0.2.2/g ../../claviger-dev/cluster.json >etc/claviger/cluster.json
		printf '#!/bin/sh\nexec /etc/claviger/claviger "$@" --sim /etc/claviger/world.json --machine vm --image notes --image-version 2 --policy `+policy+`' |
			install /dev/stdin usr/local/bin/claviger
		printf '[Service]\nExecStartPre=-claviger disk test disk private-log/\nExecStart=cat /private-log\n[Install]\nWantedBy=multi-user.target\n' >etc/systemd/system/broken.service`, "--with norandmaps")
	s.runScript("mv update/out/claviger.raw notes/out-dev")
	s.runAfter(onDev, "claviger key rotate dev/notes"+devApprover)
	s.runCommand("cd notes/out-dev; mv data.raw previous.raw") // the script makes a new disk of the same size
	m := s.bootExample("update", "")
	s.runAfter(onDev, m.waitFor(`(claviger policy allow .*) --key KEY`)[1]+devApprover)
	m.requestNote(1)
	m.waitFor(`Contacted time server 10.0.2.2`)
	m.waitFor(`broken.service: Main process exited, code=exited, status=1`)
	m.waitFor(diskIsCopied)
	m.cutPower()
	if strings.Contains(m.readConsole(), "private-log") {
		t.Error("a service's log is on the console of a production image")
	}

	s.runAfter(onDev, "claviger key disable dev/notes --key-version 1"+devApprover)
	s.runCommand("rm notes/out-dev/previous.raw")
	m = s.bootExample("rotation", "")
	m.requestNote(1)
	m.cutPower()
	s.runCommand(fmt.Sprintf("grep -rlF %q . %q/*.log && exit 1; [ $? = 1 ]", exampleNote, s.logFolder()))
}

// bootDevelopmentImage inserts the note, and uses the shell to look at the guest.
func (s *site) bootDevelopmentImage() {
	m := s.bootExample("first", "-chardev socket,id=tpm,path="+startTPM(s.t, s.private, "sha256").socket+
		" -tpmdev emulator,id=tpm,chardev=tpm -device tpm-crb,tpmdev=tpm -blockdev null-co,node-name=a -device nvme,drive=a,serial=vol01"+
		" -blockdev null-co,node-name=g -device virtio-scsi -device scsi-hd,drive=g,vendor=Google,serial=logs")
	m.requestNote(0)
	mustFind(s.t, s.runCommand("curl -si --cacert ca.pem --user notes:wrong https://localhost:8443"), `(403 Forbidden)`)
	m.typeIn("fallocate -l 1G /srv/full; systemctl restart claviger-space\n")
	m.waitFor(`/srv is 100% full`)
	m.typeIn("rm /srv/full; echo drivers=$(find /dev /usr/lib/modules -name 'tpm*[0-9]' -o -name '???-guest.ko*' -o -name 'nsm.ko*' | wc -l) " +
		"$(findmnt -no OPTIONS /var/lib/postgresql) /dev/disk/by-id/* | systemd-cat; poweroff\n")
	m.waitFor(`drivers=0 \S*noexec.*/google-logs .*/nvme-Amazon_Elastic_Block_Store_vol01 `)
	m.waitFor(`reboot: Power down`)
	m.cutPower()

	// 'claviger guest up' takes over the disk that the scripts have made.
	up := commandsOf(s.t, guestGuide, "3. Build and boot a development image")[0]
	m = s.startGuest("reboot", s.buildPrelude()+up)
	m.requestNote(1)
	// The next image must cope with files whose owner has another number.
	m.typeIn("systemctl stop postgresql; chown -R 4242:4242 /var/lib/postgresql; poweroff\n")
	m.waitFor(`reboot: Power down`)
	m.cutPower()
}

// TestProductionExample builds the example twice, searches it for the simulator and a login, and boots it on unsuitable machines.
func TestProductionExample(t *testing.T) {
	testtier.Release(t)
	s := newSite(t)
	t.Parallel()
	const configure = "printf 'policy: POLICY:%064d\n' 1 >files/etc/claviger/guest.yaml; echo 'allow = guest.yaml' >>image.conf"
	s.addToTranscript("%s", mustFind(t, s.buildExample("one", configure, ""), `(?s)(\w+  claviger.raw\n.*NITROTPM:.*allow:.*)`))
	s.buildExample("two", configure+`; chmod -R go= .; sed -i '1s/^/\xef\xbb\xbf/; s/$/ \r/' image.conf`, "")
	if readFile(t, filepath.Join(s.dir, "one/out/claviger.packages")) != readFile(t, filepath.Join(s.dir, "two/out/claviger.packages")) {
		t.Log("Debian has updated a package between the two builds, so the first one is repeated")
		must(t, os.RemoveAll(filepath.Join(s.dir, "one")))
		s.buildExample("one", configure, "")
	}
	s.runCommand("diff -rs --exclude build.log one/out two/out")

	raw := filepath.Join(s.dir, "one/out/claviger.raw")
	s.runScript(fmt.Sprintf("tail -c +%d %s >root.erofs; fsck.erofs --extract=root root.erofs", partitionStart(t, raw, 1)+1, raw))
	if found := s.runCommand(`grep -qF claviger/enclave/sim. "$(command -v claviger)" # the search can succeed
		cmp root/usr/bin/claviger "$(command -v claviger-guest)"
		grep -rlF claviger/enclave/sim. root || true
		grep -rlE '^StandardInput=tty|^ExecStart=.*(getty|sulogin)' root/{etc,usr/lib}/systemd || true
		grep -v '^[^:]*:[*!]' root/etc/shadow || true
		find root -name sshd -o -name 'claviger-dev*' -o -name '*getty-generator' -o -name '*debug-generator'`); found != "" {
		t.Errorf("the production image has a simulator or a login:\n%s", found)
	}
	for cpu, message := range map[string]string{"Nehalem": "the processor has no AES", "Westmere": "waiting for the disk /dev/disk/by-id/virtio-data"} {
		m := s.bootMachine(hardware{name: "notes", image: raw, args: []string{"-cpu", cpu + ",+rdrand"}})
		s.addToTranscript("# %s", m.waitFor(message + `.*\n`)[0])
		m.cutPower()
	}
}

// TestGuestContents runs the build's check on small trees, without and with the setting that its message suggests.
func TestGuestContents(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, c := range []struct{ file, text, setting, value string }{
		{"etc/tls.key", "-----BEGIN EC PRIVATE KEY-----\r\n", "allow", "/etc/tls.key"},
		{"etc/account.json", `"-----BEGIN PRIVATE KEY-----\n` + strings.Repeat("A", 64), "allow", "/etc/account.json"},
		{"usr/sbin/sshd", "#!", "allow", "sshd"},
		{"usr/bin/cloud-init", "#!", "allow", "cloud-init"},
		{"var/lib/redis/dump", "", "persist", "/var/lib/redis"},
		{"etc/systemd/system/a.service", "DynamicUser=yes\nStateDirectory=a\n", "ephemeral", "/var/lib/private/a"},
		{"usr/local/lib/systemd/system/a@.service", "StateDirectory = a/%i\n", "persist", "/var/lib/a"},
	} {
		root := t.TempDir()
		writeFile(t, filepath.Join(root, c.file), c.text)
		for _, accepted := range []bool{false, true} {
			cmd := exec.Command("sh", "-ec", checkout+`/deploy/image/guest.check; find "$OUTPUTDIR" -type f -exec cat {} +`)
			cmd.Env = append(os.Environ(), "BUILDROOT="+root, "OUTPUTDIR="+t.TempDir())
			out, err := cmd.CombinedOutput()
			suggestsSetting := strings.Contains(string(out), c.setting+" = "+c.value+"'")
			wantSuccess := accepted || c.setting != "allow" // the other findings are only warnings
			if suggestsSetting == accepted || (err == nil) != wantSuccess {
				t.Errorf("guest.check with %s: %v; want the file accepted = %v, and the setting suggested otherwise:\n%s", c.file, err, accepted, out)
			}
			writeFile(t, filepath.Join(root, "usr/lib/claviger/settings", c.setting), c.value+"\n")
		}
	}
}
