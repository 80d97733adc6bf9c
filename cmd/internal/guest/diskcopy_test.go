//go:build linux

package guest

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// copySite has a guest of the policy acme/shop, and a directory for its disks.
type copySite struct {
	*testing.T
	cluster *agenttest.Cluster
	guest   diskGuest
	dir     string
	flags   []string // are added to each command that may format
}

func newCopySite(t *testing.T) *copySite {
	if _, err := exec.LookPath("cryptsetup"); err != nil {
		t.Skip("SKIPPED: cryptsetup is not installed")
	}
	s := &copySite{T: t, cluster: agenttest.NewCluster(t), dir: t.TempDir()}
	s.guest = s.newGuest("shop")
	return s
}

// newCopySiteWithoutKernel replaces the device mapper: a disk FILE opens as a link to FILE.plain. Headers and keys are real.
func newCopySiteWithoutKernel(t *testing.T) *copySite {
	testtier.Long(t)
	s := newCopySite(t)
	s.flags = []string{"--no-integrity-unsafe"}
	s.wrapCryptsetup(`for word; do device=$name name=$word; done
case "$*" in
  *' open --type luks2 '*) truncate -s $(($(stat -c %s $device) - (16 << 20))) $device.plain; exec ln -sf $device.plain ` + s.dir + `/$name ;;
  *' close '*) exec rm ` + s.dir + `/$name ;;
esac`)
	usual := MapperDir
	MapperDir = s.dir
	t.Cleanup(func() { MapperDir = usual })
	return s
}

// wrapCryptsetup runs shell code before each call of cryptsetup, whose path it finds in $real.
func (s *copySite) wrapCryptsetup(code string) {
	dir := s.TempDir()
	script := "#!/bin/sh\nreal=" + must(exec.LookPath("cryptsetup"))(s.T) + "\n" + code + "\nexec $real \"$@\"\n"
	must(0, os.WriteFile(filepath.Join(dir, "cryptsetup"), []byte(script), 0o700))(s.T)
	s.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func (s *copySite) newGuest(name string) diskGuest {
	return diskGuest{s.cluster.Nodes(), s.launch(name), s.cluster.Guest(name, "1h").Policy}
}

func (s *copySite) launch(name string) enclave.TEE {
	return must(must(s.cluster.Nodes().World.Machine(name))(s.T).Launch(sim.App(name)))(s.T)
}

func (s *copySite) newDisk(name string, sizeMiB int64) string {
	path := filepath.Join(s.dir, name)
	must(0, os.WriteFile(path, nil, 0o600))(s.T)
	must(0, os.Truncate(path, sizeMiB<<20))(s.T)
	return path
}

// run runs 'claviger disk', and checks its exit code and a part of its output.
func (s *copySite) run(wantCode int, wantText string, args ...string) string {
	s.Helper()
	if args[0] == "format" || args[0] == "open" {
		args = append(args, s.flags...)
	}
	s.guest.cluster = s.cluster.Nodes() // a recovery replaces them
	var out bytes.Buffer
	streams := &cli.Streams{Out: &out, Err: &out}
	code := cli.Run(s.Context(), DiskCommand(streams, func() Source { return s.guest }), streams, args)
	if code != wantCode || !strings.Contains(out.String(), wantText) {
		s.Fatalf("disk %s: exit code %d, want %d and %q:\n%s", strings.Join(args, " "), code, wantCode, wantText, &out)
	}
	return out.String()
}

// boot runs the command of the supplied image. An empty name means that no previous disk is attached.
func (s *copySite) boot(wantCode int, wantText, data, previous string, flags ...string) string {
	s.Helper()
	previous = cmp.Or(previous, filepath.Join(s.dir, "missing"))
	return s.run(wantCode, wantText, append([]string{"open", "--previous=" + previous, "--format-if-empty", data, "data"}, flags...)...)
}

// watch returns a function that fails if one of the files has changed.
func (s *copySite) watch(files ...string) func() {
	sum := func(file string) [32]byte { return sha256.Sum256(must(os.ReadFile(file))(s.T)) }
	before := map[string][32]byte{}
	for _, file := range files {
		before[file] = sum(file)
	}
	return func() {
		s.Helper()
		for file, want := range before {
			if sum(file) != want {
				s.Errorf("%s was written", file)
			}
		}
	}
}

func (s *copySite) sign(kind govern.Kind, counter uint64) {
	s.cluster.Sign("shop", govern.Statement{Kind: kind, Counter: counter})
}

// formatWithVersion makes a disk with the given key version, sectors of 512 bytes and no integrity protection.
func (s *copySite) formatWithVersion(disk string, version api.Version) {
	cluster := must(s.cluster.Nodes().Client(s.guest.tee))(s.T)
	defer cluster.Close()
	key, r, err := cluster.Key(s.Context(), api.KeyRequest{Constraint: s.guest.policy, Name: "disk/data", Purpose: diskPurpose, Version: version})
	must(0, err)(s.T)
	binding := luks.Binding{ClusterID: r.ClusterID, Constraint: r.Constraint, Name: r.Name, Purpose: r.Purpose, Version: r.Version}
	h := must(luks.Format(s.Context(), disk, binding, key, luks.Layout{SectorSize: 512}))(s.T)
	defer h.Close()
	must(0, must(h.Check(s.Context()))(s.T).Finish(s.Context()))(s.T)
}

func TestCopyFollowsARotation(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	old, next := s.newDisk("old", 20), s.newDisk("next", 22)
	s.boot(0, "has no integrity protection", old, s.newDisk("placeholder", 0))
	data := bytes.Repeat([]byte("pear"), 1<<20)
	must(0, os.WriteFile(old+".plain", data, 0o600))(t)
	defer s.watch(old, old+".plain")()
	s.sign(govern.RotateKeys, 2)
	s.boot(0, "has key version 1, but the policy has version 2", old, "")

	s.run(0, "version 1.2", "open", next, "data", "--previous", old)
	if got := must(os.ReadFile(next + ".plain"))(t); !bytes.Equal(got, append(data, make([]byte, 2<<20)...)) {
		t.Error("the new disk does not have the data, followed by zeros")
	}
	defer s.watch(next)()
	s.boot(1, "the disks are swapped", old, next)
	s.sign(govern.DisableKeys, 1)
	s.boot(0, "is not used: detach it", next, old)
	s.run(1, "is disabled", "test", old, "data")
	s.run(2, "only by a copy", "rekey", "--same-policy", next, "data")
}

func TestCopyRefusesWrongDisks(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	format := func(name string, flags ...string) string {
		disk := s.newDisk(name, 18)
		s.run(0, "formatted", append([]string{"format", disk, "data"}, flags...)...)
		return disk
	}
	old, used, logs := format("old"), format("used"), format("logs", "--key", "disk/logs")
	empty, scratch := s.newDisk("empty", 18), filepath.Join(s.dir, "scratch")
	must(0, os.WriteFile(scratch, bytes.Repeat([]byte("x"), 18<<20), 0o600))(t)
	ours := s.guest
	s.guest = s.newGuest("other")
	foreign, otherPolicy := format("foreign"), s.guest.policy
	s.guest = ours

	unchanged := s.watch(old, used, logs, empty, scratch, foreign)
	s.boot(1, "is not a copy of", used, old)
	s.boot(1, "is not a copy of", old, empty)
	s.boot(1, "is not empty", scratch, old)
	s.boot(1, "no LUKS2 volume", empty, scratch)
	s.boot(1, "no LUKS2 volume", empty, empty)
	s.boot(1, "this is another disk", empty, logs)
	s.boot(1, "--from "+otherPolicy, empty, foreign)
	s.boot(1, "belongs to "+otherPolicy, foreign, "", "--from", otherPolicy) // only a copy may come from there
	s.run(2, "does not exist", "format", empty, "data", "--previous", filepath.Join(s.dir, "missing"))
	s.flags = nil
	s.boot(1, "has no integrity protection", empty, old, "--integrity")
	unchanged()
}

func TestCopyToATooSmallDiskStartsAgain(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	old, next := s.newDisk("old", 20), s.newDisk("next", 19)
	s.run(0, "formatted", "format", old, "data")
	s.boot(1, "is too small", next, old)
	s.boot(1, "attach the previous disk again", next, "")
	s.boot(1, "the disks are swapped", old, next)
	must(0, os.Truncate(next, 20<<20))(t)
	s.boot(0, "copying, 100% done", next, old)
}

// A restore may have lost a rotation, so a revoked build may know the newest key.
func TestNoDiskIsCopiedBeforeTheRepair(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	old, next := s.newDisk("old", 18), s.newDisk("next", 18)
	s.run(0, "formatted", "format", old, "data")
	s.cluster.Lose(func() { s.sign(govern.RotateKeys, 2) })
	unchanged := s.watch(next)
	s.boot(1, "claviger repair", next, old, "--timeout", "1m")
	unchanged()
	s.cluster.Confirm()
	s.sign(govern.RotateKeys, 2)
	s.boot(0, "version 2.2", next, old)
}

// A power cut has left the first copy of the metadata marked as unfinished. The second one is damaged after the disk has been used.
func TestDiskInUseIsNotCopiedAgainAfterDamage(t *testing.T) {
	const metadataSize = 16 << 10
	s := newCopySiteWithoutKernel(t)
	old, next, unfinished := s.newDisk("old", 18), s.newDisk("next", 18), filepath.Join(s.dir, "header")
	s.run(0, "formatted", "format", old, "data")
	s.wrapCryptsetup(`case "$*" in *'close -- data.unfinished') cp ` + next + ` ` + unfinished + ` ;; esac`)
	s.run(0, "formatted", "format", next, "data", "--previous", old)
	disk := must(os.OpenFile(next, os.O_WRONLY, 0))(t)
	defer disk.Close()
	must(disk.WriteAt(must(os.ReadFile(unfinished))(t)[:metadataSize], 0))(t)
	s.boot(0, "is not used", next, old)

	must(0, os.WriteFile(next+".plain", []byte("later rows"), 0o600))(t)
	must(disk.WriteAt([]byte("damage"), metadataSize+5000))(t)
	defer s.watch(next)()
	s.boot(0, "is not used", next, old)
	if !bytes.HasPrefix(must(os.ReadFile(next+".plain"))(t), []byte("later rows")) {
		t.Error("the disk has lost its data")
	}
}

// A copy for more space leaves the earlier disk with a valid key. It must still open, because so must its backups.
func TestEarlierDiskSaysThatItWasCopied(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	old, next := s.newDisk("old", 19), s.newDisk("next", 20)
	out := s.boot(0, "open", old, "")
	out += s.boot(1, "is too small", s.newDisk("small", 18), old)
	out += s.boot(0, "copied from", next, old)
	out += s.boot(0, "open", next, "")
	if strings.Contains(out, "OUTDATED") {
		t.Errorf("a current disk is called outdated:\n%s", out)
	}
	elsewhere := filepath.Join(s.dir, "elsewhere")
	must(0, os.Rename(old, elsewhere))(t)
	s.boot(0, "elsewhere may be OUTDATED", elsewhere, "")
	s.boot(0, "elsewhere may be OUTDATED", s.newDisk("again", 20), elsewhere)
}

// Earlier releases formatted under the newest root, although the policy's key version has an older one, which former operators may know.
func TestCopyKeepsANewerRoot(t *testing.T) {
	s := newCopySiteWithoutKernel(t)
	s.cluster.Recover()
	s.run(0, "version 1.1", "format", s.newDisk("fresh", 18), "data")
	old, next := s.newDisk("old", 18), s.newDisk("next", 18)
	s.formatWithVersion(old, api.Version{Generation: 2, Counter: 1})
	s.boot(0, "version 2.1", next, old)
	s.run(0, "its key opens it", "test", next, "data")
}
