package aws

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const (
	note         = "The safe is behind the painting"
	replaceNodeA = "deploy/aws/hooks/replace a 198.51.100.1 node"
)

// TestRehearsal runs every command of the AWS guide. In between, it makes typical mistakes, and checks that they destroy no machine or
// disk.
func TestRehearsal(t *testing.T) {
	r := newReader(t)
	r.transcribe = true
	r.typeThrough("deploy/aws apply", "--node 198.51.100.1 --node 198.51.100.2 --node 198.51.100.3")
	r.typeThrough("cluster apply", "3 nodes vote")
	r.typeThrough("guests=", `"address" = "198.51.100.4"`)
	r.typeThrough("curl ", note)
	r.expectOnlyOperatorsReachGuest()
	first := maps.Clone(r.machines)

	// A pending change of the VPC must not postpone the module's check.
	vpc := regexp.MustCompile(`vpc-[0-9a-f]{8,}`).FindString(readFile(t, r.home+"/claviger/deploy/aws/terraform.tfstate"))
	r.runAside("aws ec2 create-tags --tags Key=Owner,Value=alice --resources " + vpc)
	r.expectHarmlessFailure("a forgotten variable", `tofu -chdir=deploy/aws apply -var 'operators=["203.0.113.7/32"]'`, "would delete the data disk")
	r.expectHarmlessFailure("a hook without saved settings", replaceNodeA, "No value for required variable")
	page := readPage(t)
	readNote, _, _ := strings.Cut(page[indexOfLine(t, page, "curl ")], " --data ")
	r.updateGuest(readNote)
	r.typeThrough("guest logs", `web +\| Listening on ports`)
	r.expectNewImageOnSameDisk(guestAddress, first[guestAddress].instance)
	r.backUpAndRestore(readNote)
	r.moveToNewDisk(readNote)
	r.updateNodes()
	for _, address := range nodeAddresses {
		r.expectNewImageOnSameDisk(address, first[address].instance)
	}
	r.stopMachine(guestAddress) // it boots again, and must get the key of its new disk from the new nodes
	r.expectNote("after the update of the guest and of all nodes, and a reboot of the guest", readNote)

	r.typeThrough("claviger report", "")
	r.runAside("deploy/aws/hooks/reboot b 198.51.100.2 node")
	if reboots := r.machines[nodeAddresses[1]].Reboots; reboots != 1 {
		t.Errorf("the hook has rebooted node b %d times, want once", reboots)
	}
	r.cleanUp()
	t.Logf("what stood in for what:\n%s", readFile(t, "testdata/stand-ins.txt"))
}

func (r *reader) updateGuest(readNote string) {
	r.typeThrough("log_readers", "")
	must(r.t, os.WriteFile(r.dir+"/refuse-uploads", nil, 0o600))
	r.expectHarmlessFailure("an upload that fails during the update", r.lines[0], "uploading S3 Object")
	r.expectNote("after the failed upload", readNote)
	must(r.t, os.Remove(r.dir+"/refuse-uploads"))

	oldBuild := r.typeThrough("-replace", `(?s)policy revoke acme/notes ([0-9a-f]{16}) .*"outdated" = true.*"outdated" = false`)
	r.expectNote("after the update", readNote)
	r.lines[0] = strings.Replace(r.lines[0], "OLD_BUILD", oldBuild, 1)
	r.typeThrough("policy revoke", "The change has been applied")
}

func (r *reader) updateNodes() {
	r.runAside("echo 2 >~/release")
	r.typeThrough("claviger measure", "")
	r.expectHarmlessFailure("a hook with an image and a disk size that were not applied",
		"TF_CLI_ARGS_plan=-var=data_gib=30 "+replaceNodeA+" 2>&1 | sort", `(?s)aws_ami\.node.*aws_ebs_volume\.data`)
	r.typeThrough("cluster apply", "")
}

func (r *reader) cleanUp() {
	plan := r.runAside(`tofu -chdir=deploy/aws plan -var 'guests={}' -var 'delete_guests=["notes"]'`)
	if !regexp.MustCompile(`0 to add, 0 to change, [1-9]\d* to destroy`).MatchString(plan) {
		r.t.Errorf("delete_guests must let a plan delete the guest, but it gives:\n%s", plan)
	}
	r.typeThrough("delete-snapshot", "--snapshot-id snap-")
	left, err := r.readAccount()
	must(r.t, err)
	if len(left.Billed) > 0 {
		r.t.Errorf("the clean-up has left %q", left.Billed)
	}
	if len(r.lines) > 0 {
		r.t.Errorf("the rehearsal has not typed %q", r.lines)
	}
}

// expectHarmlessFailure runs a line that must fail with a message, and leave each machine running with its disk.
func (r *reader) expectHarmlessFailure(mistake, line, pattern string) {
	r.t.Helper()
	before := maps.Clone(r.machines)
	output, err := r.runLine(line)
	r.t.Logf("check: %s\n$ %s\n%s", mistake, line, output)
	if err == nil || !regexp.MustCompile(pattern).MatchString(output) {
		r.t.Errorf("%s ends with %v, want a failure that says %q", mistake, err, pattern)
	}
	if !maps.Equal(before, r.machines) {
		r.t.Fatalf("%s has stopped a machine, or detached its disk", mistake)
	}
}

func (r *reader) expectNote(when, readNote string) {
	r.t.Helper()
	output := r.runAside(readNote)
	r.t.Logf("check: the response %s\n%s", when, output)
	if !strings.Contains(output, note) {
		r.t.Errorf("%s, the response lacks %q", when, note)
	}
}

func (r *reader) expectNewImageOnSameDisk(address netip.Addr, before instance) {
	after := r.machines[address].instance
	if after.Snapshot == before.Snapshot {
		r.t.Errorf("%s still runs its first image", address)
	}
	if after.Volume != before.Volume {
		r.t.Errorf("%s has the volume %s, want %s", address, after.Volume, before.Volume)
	}
}

func (r *reader) expectOnlyOperatorsReachGuest() {
	a, err := r.readAccount()
	must(r.t, err)
	for _, rule := range a.Cards[guestAddress].Ingress {
		if rule.Network != netip.PrefixFrom(readerAddress, 32) {
			r.t.Errorf("the guest has the ingress rule %+v, want only the operator's address", rule)
		}
	}
}

func TestRehearsalFailsWithABrokenModule(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	for name, c := range map[string]struct{ edit, want string }{
		"the nodes' security group lacks the guest": {`/"api_for_guest"/,/^}/d`, `no ingress rule allows the connection from 198.51.100.4 to 198.51.100.\d:7201`},
		"the AMI lacks TPM support":                 {`/^ *tpm_support /d`, `198.51.100.4 cannot start: its AMI lacks TPM support`},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReader(t)
			r.runAside("sed -i '" + c.edit + "' deploy/aws/guest.tf")
			output, err := r.tryThrough("curl ")
			if !regexp.MustCompile(c.want).MatchString(fmt.Sprint(err)) {
				t.Fatalf("the page ends with %v, want %q. The last output:\n%s", err, c.want, output)
			}
			t.Logf("the page fails, as it must: %v", err)
		})
	}
}

// TestReleasedDeploymentsPlanNoChange follows the guide with a released module, and then plans the same deployment with today's.
func TestReleasedDeploymentsPlanNoChange(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	releases := strings.Fields(readFile(t, checkout+"/integration/compat/data/releases.txt"))
	for name, c := range map[string]struct{ commit, lastApply string }{
		"nodes of 0.11.0, which has no guests":  {"74e410a4", "deploy/aws apply"},
		"nodes and a guest of 0.12.0":           {"b7fe37c9", "guests="},
		"nodes and a guest of the last release": {releases[len(releases)-1], "guests="},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReader(t)
			output, err := exec.Command("git", "-C", checkout, "archive", "--output", r.home+"/released.tar", c.commit, "deploy/aws").CombinedOutput()
			if err != nil {
				t.Fatalf("read the module of %s, which needs the full git history: %v\n%s", c.commit, err, output)
			}
			apply := r.lines[indexOfLine(t, r.lines, c.lastApply)]
			_, variables, _ := strings.Cut(apply, " apply ")
			r.runAside("mv deploy/aws/*.tf ~ && tar -xf ~/released.tar")
			r.typeThrough(c.lastApply, "Apply complete")
			r.runAside("rm deploy/aws/*.tf && mv ~/*.tf deploy/aws")
			t.Log(r.runAside("tofu -chdir=deploy/aws plan -detailed-exitcode " + variables))
		})
	}
}
