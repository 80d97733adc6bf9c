package main

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"

	"filippo.io/age"
)

// guestDisk is the name below /dev/mapper, where the kernel opens disks.
const guestDisk = "claviger-test"

// guestSite is a cluster with the policy acme/orders, which allows image 1.
type guestSite struct {
	*recoverySite
	clusterFlags []string // flags that name the cluster
	constraint   string   // the policy's constraint
}

func newGuestSite(t *testing.T) *guestSite {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("ssh-keygen"); err != nil {
		t.Skip("SKIPPED: ssh-keygen is not installed")
	}
	s := &guestSite{recoverySite: newRecoverySite(t), clusterFlags: []string{"--sim", "world.json", "--cluster", "cluster.json"}}
	for _, name := range []string{"alice", "bob", "carol"} {
		s.runUnrecorded(0, "cluster", "operator-key", "--out", name+".key")
		id, err := age.GenerateX25519Identity()
		if err != nil {
			t.Fatal(err)
		}
		s.recipients = append(s.recipients, id.Recipient().String())
	}
	s.bootstrapWith()
	s.recordComment("Erin chooses which images obtain the keys of the policy acme/orders.")
	s.generateSSHKeys("erin")
	s.runUnrecorded(0, append([]string{"cluster", "team", "acme", "--member", "erin.pub", "--key", "alice.key", "--key", "bob.key"}, s.clusterFlags...)...)
	s.allowImage("1")
	s.constraint = strings.TrimSpace(s.runForStdout(append([]string{"policy", "show", "acme/orders", "--constraint"}, s.clusterFlags...)...))
	return s
}

// runAsApprover runs a command with the key of the policy's approver.
func (s *guestSite) runAsApprover(code int, args ...string) string {
	s.t.Helper()
	return s.runRecorded(code, slices.Concat(args, []string{"--key", "erin"}, s.clusterFlags)...)
}

func (s *guestSite) allowImage(version string) {
	s.t.Helper()
	s.runUnrecorded(0, "sim", "quote", "--sim", "world.json", "--machine", "builder", "--kind", "tdx", "--image", "orders", "--image-version", version, "--out", "image.bin")
	s.recordCommand("claviger policy new acme/orders --approver erin.pub --from-quote image.bin >orders.yaml    # image %s", version)
	document := s.runForStdout("policy", "new", "acme/orders", "--approver", "erin.pub", "--from-quote", "image.bin")
	if err := os.WriteFile(s.pathOf("orders.yaml"), []byte(document), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.runAsApprover(0, "policy", "propose", "orders.yaml")
}

// Disabling a key version reveals a forgotten workload that still needs it, and loses no data. The expected transcript is testdata/disable.txt.
func TestDisablingAVersionRevealsAnUnknownHolder(t *testing.T) {
	s := newGuestSite(t)
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("SKIPPED: openssl is not installed")
	}
	program := func(code int, machine, key, script string) string {
		t.Helper()
		return s.runRecorded(code, slices.Concat([]string{"run", "--key", key, "--timeout", "30s", "--policy", s.constraint, "--machine", machine, "--image", "orders"}, s.clusterFlags,
			[]string{"--", "sh", script})...)
	}
	wantContains := func(out string, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if !strings.Contains(out, part) {
				t.Errorf("%q is missing in:\n%s", part, out)
			}
		}
	}
	const cipher = "openssl enc -aes-256-ctr -pbkdf2 -pass file:$CLAVIGER_KEYS/k"
	for name, script := range map[string]string{"write.sh": "echo 4 apples, 2 pears | " + cipher + " -out archive", "read.sh": cipher + " -d -in archive"} {
		if err := os.WriteFile(s.pathOf(name), []byte(script), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s.recordComment("A job on machine 2 encrypts an archive once a year, with version 1.1 of the key db.")
	program(0, "m2", "db=k,format=hex,version=1.1", "write.sh")
	s.recordComment("Erin rotates. She has forgotten the job, and says that all data of the key has moved. So the cluster knows no holder of version 1.")
	s.runAsApprover(0, "key", "rotate", "acme/orders")
	s.runAsApprover(0, "key", "moved", "acme/orders", "named:db", "--key-version", "2")
	if out := s.runAsApprover(0, "key", "inventory", "acme/orders"); strings.Contains(out, "named:db, version 1") {
		t.Errorf("the inventory still lists version 1 after 'key moved':\n%s", out)
	}
	s.recordComment("A retirement would lose the archive now. She disables the version instead.")
	wantContains(s.runAsApprover(1, "key", "retire", "acme/orders", "--key-version", "1"), "Only disabled versions")
	wantContains(s.runAsApprover(2, "key", "disable", "acme/orders", "--key-version", "2"), "must stay available")
	s.runAsApprover(0, "key", "disable", "acme/orders", "--key-version", "1")
	s.recordComment("The job runs again, and is refused.")
	wantContains(program(1, "m2", "db=k,format=hex,version=1.1", "read.sh"), "version 1 of the keys is disabled", "claviger key enable acme/orders")
	wantContains(s.runAsApprover(0, "key", "inventory", "acme/orders"), "disabled", "REFUSED to asked:db@", "on machine")
	wantContains(s.runAsApprover(1, "key", "retire", "acme/orders", "--key-version", "1"), "needed by asked:db@")
	s.recordComment("Erin enables the version again, and the job has its data.")
	s.runAsApprover(0, "key", "enable", "acme/orders")
	wantContains(s.runAsApprover(0, "key", "enable", "acme/orders"), "no version of acme/orders is disabled")
	wantContains(program(0, "m2", "db=k,format=hex,version=1.1", "read.sh"), "4 apples, 2 pears")
	wantContains(s.runRecorded(0, append([]string{"policy", "history", "acme/orders"}, s.clusterFlags...)...), "disable-keys", "enable-keys")
	s.recordLogLine("a", "approvers have disabled keys")
	s.recordLogLine("a", "approvers have enabled keys")
	s.checkTranscript("testdata/disable.txt")
}

// TestGuest follows the encrypted disk of a simulated TDX guest through its first start, a move to another machine, an update and a key
// rotation. The host tries another image, and the earlier disk. The expected transcript is testdata/guest.txt.
func TestGuest(t *testing.T) {
	s := newGuestSite(t)
	if why := withoutDisks(); why != "" {
		t.Skip(why)
	}
	t.Log(howDisksOpen())
	on, bound, allow := s.clusterFlags, s.constraint, s.allowImage
	file := "disk.img"
	disk := func(code int, machine, version, command string, more ...string) string {
		t.Helper()
		args := append([]string{"disk", command, file, guestDisk}, more...)
		return s.runRecorded(code, append(append(args, "--policy", bound, "--machine", machine, "--image", "orders", "--image-version", version), on...)...)
	}
	closeDisk := func() { t.Helper(); s.runRecorded(0, "disk", "close", guestDisk) }
	t.Cleanup(func() {
		if hasDeviceMapper() {
			_ = exec.Command("cryptsetup", "close", guestDisk).Run()
		}
	})

	s.recordComment("The guest starts for the first time, on machine 1, with an empty disk.")
	s.recordCommand("truncate -s 24M disk.img")
	if err := os.WriteFile(s.pathOf("disk.img"), make([]byte, 24<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	disk(0, "m1", "1", "open", "--format-if-empty", "--no-integrity-unsafe")
	data := []byte("4 apples, 2 pears")
	s.writeToDisk(data)
	closeDisk()
	if raw, err := os.ReadFile(s.pathOf("disk.img")); err != nil || bytes.Contains(raw, data) {
		t.Errorf("the host can read the data (%v)", err)
	}

	s.recordComment("The machine is dead. Its disk is restored on machine 2, and opens.")
	disk(0, "m2", "1", "open", "--format-if-empty")
	s.wantOnDisk(data)
	closeDisk()

	s.recordComment("The host starts another image with the disk. Erin has not allowed it.")
	if out := disk(1, "m2", "2", "open"); !strings.Contains(out, "RTMR2") {
		t.Errorf("the refusal does not say which register differs: %s", out)
	}
	s.recordComment("She allows it and revokes the old image, so only the update can read the data.")
	allow("2")
	disk(0, "m2", "2", "open")
	s.wantOnDisk(data)
	closeDisk()
	disk(1, "m1", "1", "open")

	s.recordComment("The key is rotated, and the guest copies its disk to a new one. The host keeps the earlier disk.")
	s.runAsApprover(0, "key", "rotate", "acme/orders")
	s.recordCommand("truncate -s 24M new.img")
	if err := os.WriteFile(s.pathOf("new.img"), make([]byte, 24<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	file = "new.img"
	disk(0, "m2", "2", "format", "--previous", "disk.img", "--no-integrity-unsafe")
	if out := s.runAsApprover(0, "key", "disable", "acme/orders", "--key-version", "1"); !strings.Contains(out, "STOPS disk:disk/"+guestDisk) {
		t.Errorf("the command does not name the earlier disk: %s", out)
	}
	s.recordComment("The host attaches the earlier disk, but its key is no longer released.")
	file = "disk.img"
	disk(1, "m2", "2", "open", "--timeout", "1m")
	file = "new.img"
	disk(0, "m2", "2", "open")
	s.wantOnDisk(data)
	closeDisk()
	s.checkTranscript("testdata/guest.txt")
}

// writeToDisk writes to the open disk, and records an equivalent shell command in the transcript.
func (s *recoverySite) writeToDisk(data []byte) {
	s.t.Helper()
	s.recordCommand("printf '%s' >/dev/mapper/%s", data, guestDisk)
	f, err := os.OpenFile(mappedPath(s.dir, guestDisk), os.O_WRONLY, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.Write(data); err != nil {
		s.t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		s.t.Fatal(err)
	}
}

// wantOnDisk checks that the open disk begins with the given data.
func (s *recoverySite) wantOnDisk(want []byte) {
	s.t.Helper()
	s.recordCommand("head -c %d /dev/mapper/%s", len(want), guestDisk)
	f, err := os.Open(mappedPath(s.dir, guestDisk))
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	got := make([]byte, len(want))
	if _, err := f.Read(got); err != nil || !bytes.Equal(got, want) {
		s.t.Errorf("the disk has %q (%v), want %q", got, err, want)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.transcript.Write(append(got, '\n'))
}
