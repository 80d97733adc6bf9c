package aws

import (
	"fmt"
	"strings"
)

const laterNote = "This was written after the backup"

// backUpAndRestore takes the guide's snapshot, rehearses it in a second guest, and restores it in the first.
func (r *reader) backUpAndRestore(readNote string) {
	snapshot := r.typeThrough("create-snapshot", `snap-[0-9a-f]+`)
	r.runAside(fmt.Sprintf("%s --data %q", readNote, laterNote))
	r.rehearseInSecondGuest(snapshot, readNote)
	if response := r.runAside(readNote); !strings.Contains(response, laterNote) {
		r.t.Errorf("the rehearsal has changed the live guest, which responds:\n%s", response)
	}

	restore := r.lines[indexOfLine(r.t, r.lines, "data_snapshot")]
	mistyped := strings.Replace(restore, "SNAPSHOT", "snap-0123456789abcdef0", 1)
	r.expectHarmlessFailure("a mistyped snapshot", mistyped, `reading EBS Snapshots: couldn't find resource`)
	for i := range indexOfLine(r.t, r.lines, "data_snapshot") + 1 {
		r.lines[i] = strings.Replace(r.lines[i], "SNAPSHOT", snapshot, 1)
	}
	replaced := r.machines[guestAddress].Volume
	r.typeThrough("data_snapshot", "Apply complete")
	r.expectBackup("after the restore", readNote)
	if r.machines[guestAddress].Volume == replaced {
		r.t.Errorf("the guest still has the volume %s", replaced)
	}
	snapshots := r.runAside("aws ec2 describe-snapshots --query 'Snapshots[].VolumeId' --output text")
	if count := strings.Count(snapshots, replaced); count != 2 {
		r.t.Errorf("the replaced disk has %d snapshots, want the backup and a final one", count)
	}

	// The saved settings lack data_snapshot, and must keep the restored disk.
	r.runAside("tofu -chdir=deploy/aws plan -detailed-exitcode")
}

// rehearseInSecondGuest follows "To rehearse a restore" in the module's README.
func (r *reader) rehearseInSecondGuest(snapshot, readNote string) {
	const settings = `image="../../examples/compose/out/claviger.raw",ports=[8443]`
	r.runAside(fmt.Sprintf(`tofu -chdir=deploy/aws apply -var 'guests={notes={%s},rehearsal={%[1]s,data_snapshot=%q,isolated=true}}'`,
		settings, snapshot))
	r.expectBackup("of the second guest", strings.Replace(readNote, guestAddress.String(), secondGuestAddress.String(), 1))
	a, err := r.readAccount()
	must(r.t, err)
	if egress := a.Cards[secondGuestAddress].Egress; egress.allowTCP(readerAddress, 443) {
		r.t.Errorf("the isolated guest can connect outside the cluster: %+v", egress)
	}

	r.runAside(`tofu -chdir=deploy/aws apply -var 'delete_guests=["rehearsal"]'`)
	deleteSnapshots := r.lines[indexOfLine(r.t, r.lines, "delete-snapshot")]
	r.runAside(strings.ReplaceAll(deleteSnapshots, "-notes-", "-rehearsal-"))
}

// expectBackup checks that a guest has the note from before the backup, and not the later one.
func (r *reader) expectBackup(when, readNote string) {
	r.t.Helper()
	response := r.runAside(readNote)
	r.t.Logf("check: the response %s\n%s", when, response)
	if !strings.Contains(response, note) || strings.Contains(response, laterNote) {
		r.t.Errorf("the response %s must have %q, and lack %q", when, note, laterNote)
	}
}
