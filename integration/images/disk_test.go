//go:build linux

package images

import (
	"encoding/base64"
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/imagetest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var diskParts = flag.String("disk.parts", "", "the parts of TestDiskCopy to run; without the first, it continues from the last run")

const (
	releaseWithoutIntegrity = "6db7048e" // 0.14.0
	dataDisk                = "out-dev/data.raw"
	previousDisk            = "out-dev/previous.raw"
	oneProcessor            = " --vcpus 1" // on a busy host, two emulated processors mostly wait for each other
	servicesAreUp           = `all services are up`
	diskIsCopied            = `copied from \S+, which you can now detach`
)

// diskSite runs only the database of examples/compose. Whatever a later part needs is in its folder.
type diskSite struct {
	*composeSite
	running *machine // the guest that the last two parts share
}

// TestDiskCopy follows the guide from a disk of 0.14.0 to a larger one with integrity, and cuts the power three times on the way.
// The emulator's cache is the host's, so a cut interrupts writes, but loses none that the disk has acknowledged.
func TestDiskCopy(t *testing.T) {
	testtier.Release(t)
	d := &diskSite{composeSite: &composeSite{site: newSite(t)}}
	d.enterWorkFolder()
	for _, part := range []struct {
		name string
		run  func()
	}{
		{"folder", d.describeDatabase},
		{"earlier", d.useEarlierRelease},
		{"rotate", d.prepareCopy},
		{"format", d.interruptFormat},
		{"copy", d.interruptCopy},
		{"load", d.interruptLoad},
		{"keys", d.disableEarlierKey},
		{"check", d.checkNewDisk},
		{"measure", d.measureCosts},
	} {
		if runsDiskPart(part.name) {
			d.runTimed(part.name, part.run)
		}
	}
	if d.running != nil {
		d.running.powerOff()
	}
}

func runsDiskPart(name string) bool {
	return *diskParts == "" || slices.Contains(strings.Split(*diskParts, ","), name)
}

func (d *diskSite) enterWorkFolder() {
	work := filepath.Join(cacheFolder(d.t), "work", d.t.Name())
	if runsDiskPart("folder") {
		must(d.t, os.RemoveAll(work))
	}
	d.dir = filepath.Join(work, "notes")
	must(d.t, os.MkdirAll(d.dir, 0o755))
	// A killed 'guest up' cannot remove its temporary files.
	d.prelude = d.buildPrelude() + fmt.Sprintf("export XDG_CACHE_HOME=%q/cache TMPDIR=$HOME DB_PASSWORD=hunter2\n", work)
	d.startScript(onDev + "exec claviger dev").waitFor(`Interrupt to stop`)
}

// startUntil runs 'claviger guest up', and returns as soon as the console has all lines. Each has a time limit of its own.
func (d *diskSite) startUntil(occasion, command string, lines ...string) *machine {
	m := d.startGuest(occasion, d.prelude+"exec "+command)
	for _, line := range lines {
		found := m.waitFor(line)[0]
		d.addToTranscript("# after %v: %s", m.timeSinceBoot(), found)
	}
	return m
}

// bootDatabase waits for any earlier lines and for PostgreSQL, and installs testdata/disk/checks as the command check.
func (d *diskSite) bootDatabase(occasion, command string, earlierLines ...string) *machine {
	m := d.startUntil(occasion, command, append(earlierLines, servicesAreUp)...)
	m.installScript("check", "testdata/disk/checks")
	return m
}

func (m *machine) installScript(name, file string) {
	text := base64.StdEncoding.EncodeToString([]byte(readFile(m.t, file)))
	m.typeIn(fmt.Sprintf("echo %s | base64 -d >/run/%s; %[2]s() { bash /run/%[2]s \"$@\"; }\n", text, name))
}

func (d *diskSite) describeDatabase() {
	registry := d.serveInSite(imagetest.NewRegistry())
	d.pushImage(registry, "postgres:17", "1")
	d.runScript(fmt.Sprintf(`cp -RT %q/examples/compose .
		sed -i '/^  web:/,/^$/d; /^  cache:/,/^$/d; /^  visits:/d; s,image: ,&%s/,' compose.yaml`, cachedRelease(d.t, releaseWithoutIntegrity), registry))
}

// useEarlierRelease fills a database on a disk of 0.14.0, where the host can change a row.
func (d *diskSite) useEarlierRelease() {
	m := d.bootDatabase("earlier-release", cachedRelease(d.t, releaseWithoutIntegrity)+"/claviger guest up --disk-size 1"+oneProcessor)
	m.expectInShell("claviger version | grep -cF 'revision "+releaseWithoutIntegrity+"'", "1")
	m.expectInShell("check fill_database", "")
	mustFind(d.t, d.readWithFlippedBit(m), `(page verification failed.* wrong row)$`)
	m.powerOff()
	d.runScript("sha256sum <" + dataDisk + " >../earlier.sha256")
	writeFile(d.t, d.dir+"/../earlier.key", string(d.dumpVolumeKey(dataDisk, 1)))
}

// readWithFlippedBit returns what PostgreSQL answers while one bit of a row is inverted on the disk.
func (d *diskSite) readWithFlippedBit(m *machine) string {
	block, err := strconv.ParseInt(m.runInShell("check locate_canary"), 10, 64)
	must(d.t, err)
	disk := openRawDisk(d.t, filepath.Join(d.dir, dataDisk))
	m.expectInShell("check read_canary", "right row")
	disk.flipBit(block)
	d.addToTranscript("# the host flips a bit of block %d", block)
	answer := m.runInShell("check read_canary")
	disk.flipBit(block)
	m.expectInShell("check read_canary", "right row")
	return answer
}

// dumpVolumeKey obtains a disk's volume key as its guest could. Version n of the image has version n of the key.
func (d *diskSite) dumpVolumeKey(disk string, version int) []byte {
	const derive = "claviger key derive --kind tdx --machine vm --image notes --image-version %d --key-version %[1]d" +
		" --policy dev/notes --name disk/data --purpose raw/32"
	passphrase, err := hex.DecodeString(mustFind(d.t, d.runScript(onDev+fmt.Sprintf(derive, version)), `(?m)^key +([0-9a-f]{64})$`))
	must(d.t, err)
	folder := d.t.TempDir()
	writeFile(d.t, folder+"/passphrase", string(passphrase))
	d.runScript(fmt.Sprintf("cryptsetup luksDump --batch-mode --dump-volume-key --key-file %q/passphrase --volume-key-file %[1]q/key %s", folder, disk))
	return []byte(readFile(d.t, folder+"/key"))
}

// upCommand is the guide's command for the copy, with the new build and a disk of twice the size.
func (d *diskSite) upCommand() string {
	return strings.Replace(d.copyCommand("claviger guest up "), "--disk-size 5", "--disk-size 2", 1) + " --image-version 2" + oneProcessor
}

func (d *diskSite) prepareCopy() {
	d.revokeAndRotate(d.upCommand())
	d.runCommand(d.copyCommand("mv "))
}

// interruptFormat cuts the power when cryptsetup has written the superblock of the tags, which it does before the disk has its header.
func (d *diskSite) interruptFormat() {
	m := d.startGuest("cut-while-formatting", d.prelude+"exec "+d.upCommand())
	booted := time.Now()
	for string(readAt(d.t, filepath.Join(d.dir, dataDisk), luksHeaderSize, len(integrityMagic))) != integrityMagic {
		if !m.Lives() || time.Since(booted) > waitTimeout {
			d.t.Fatalf("the guest formats no disk; the consoles are in %s", d.logFolder())
		}
		time.Sleep(20 * time.Millisecond)
	}
	d.cutPowerBefore(m, `copying, [1-9]`)
}

// interruptCopy cuts the power in the first half of the new disk, which gets the data.
func (d *diskSite) interruptCopy() {
	d.cutPowerBefore(d.startUntil("cut-while-copying", d.upCommand(), `copying, [1-9]\d% done`), `copying, [5-9]\d%`)
}

func (d *diskSite) cutPowerBefore(m *machine, line string) {
	m.cutPower()
	d.addToTranscript("# the power is cut after %v", m.timeSinceBoot())
	if regexp.MustCompile(line).MatchString(m.readConsole()) {
		d.t.Fatalf("the cut has come too late, after %q; the consoles are in %s", line, d.logFolder())
	}
}

// interruptLoad lets the copy finish, and cuts the power while the guest writes.
func (d *diskSite) interruptLoad() {
	m := d.bootDatabase("cut-under-load", d.upCommand(), `copying, 0% done`, `copying, 5\d% done`, diskIsCopied)
	m.expectInShell("check count_notes; df --output=size --block-size=100M /srv | tail -n 1", "20000 20")
	m.typeIn("check write_forever &\n")
	m.waitFor(`committed\[\d+\]: 300\s`)
	m.cutPower()
	committed := regexp.MustCompile(`committed\[\d+\]: (\d+)\s`).FindAllStringSubmatch(m.readConsole(), -1)
	writeFile(d.t, d.dir+"/../committed", committed[len(committed)-1][1])
}

// disableEarlierKey tries the earlier volume key on each sector of the new disk, and disables its key version.
func (d *diskSite) disableEarlierKey() {
	earlierKey := []byte(readFile(d.t, d.dir+"/../earlier.key"))
	earlier := openRawDisk(d.t, filepath.Join(d.dir, previousDisk))
	disk := openRawDisk(d.t, filepath.Join(d.dir, dataDisk))
	content := disk.decryptWith(d.dumpVolumeKey(dataDisk, 2))

	// The first comparison shows that both keys and both layouts are right.
	copied := countEqualBlocks(earlier.blocks, content, earlier.decryptWith(earlierKey))
	readable := countEqualBlocks(disk.blocks, content, disk.decryptWith(earlierKey))
	d.addToTranscript("# %d of %d earlier sectors have the same content; the earlier key decrypts %d of %d new ones", copied, earlier.blocks, readable, disk.blocks)
	if copied < earlier.blocks/2 {
		d.t.Error("the two disks have little in common, so the test of the earlier key proves nothing")
	}
	if readable != 0 {
		d.t.Error("the earlier volume key decrypts sectors of the new disk")
	}

	mustFind(d.t, d.runAsUser(d.copyCommand("claviger key inventory ")), `(disk:\S+\+integrity, version 2)`)
	if stopped := d.runAsUser(d.copyCommand("claviger key disable ")); strings.Contains(stopped, "+integrity") {
		d.t.Error("'key disable' names the new disk among those that it stops")
	}
}

// checkNewDisk boots with the earlier disk still attached, although its key version is disabled.
func (d *diskSite) checkNewDisk() {
	m := d.bootDatabase("after-the-cuts", d.upCommand()+d.scratchDisks())
	d.running = m
	mustFind(d.t, m.readConsole(), `(was copied from \S+ earlier)`)
	committed := readFile(d.t, d.dir+"/../committed")
	m.expectInShell("check count_notes; check count_ledger "+committed+"; check check_balances", "20000 "+committed+" t")
	m.expectInShell("check read_whole_disk", "readable")
	m.expectInShell("systemctl --failed --no-legend", "")
	mustFind(d.t, d.readWithFlippedBit(m), `^(ERROR: could not read block.*: Input/output error)$`)
	d.runCommand("sha256sum <" + previousDisk + " | cmp - ../earlier.sha256")
}
