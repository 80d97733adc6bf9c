package aws

import "fmt"

// moveToNewDisk follows the guide's rotation. Only the step that names the earlier disk may delete it.
func (r *reader) moveToNewDisk(readNote string) {
	const applyWithDisks = `tofu -chdir=deploy/aws apply -var 'guests={notes={image="../../examples/compose/out/claviger.raw",ports=[8443]%s}}'`
	before := r.machines[guestAddress].instance
	r.typeThrough("key rotate", "disks KEEP THEIR KEY")
	r.expectHarmlessFailure("a new disk in place of the earlier one", fmt.Sprintf(applyWithDisks, ",disks={2=20}"), "would delete the data disk")

	r.typeThrough("deploy/aws apply", "Apply complete")
	copying := r.machines[guestAddress].instance
	if copying.ID == before.ID || copying.Volume == before.Volume || copying.Previous != before.Volume {
		r.t.Fatalf("the guest runs as %+v, want a new instance with a new volume, and with %s as the previous one", copying, before.Volume)
	}
	r.expectNote("after the copy", readNote)
	r.expectHarmlessFailure("a forgotten setting after the copy", fmt.Sprintf(applyWithDisks, ""), "would delete the data disk")

	r.typeThrough("key disable", "The change has been applied")
	r.typeThrough("1=10,", "")
	r.expectHarmlessFailure("the removal of a disk without delete_disks", "tofu -chdir=deploy/aws apply", "would delete the data disk")
	r.typeThrough("delete_disks", "0 added, 0 changed, 2 destroyed")
	if m := r.machines[guestAddress]; m == nil || m.instance != copying {
		r.t.Fatalf("the deletion of the earlier disk has stopped the guest")
	}
	r.runAside("tofu -chdir=deploy/aws plan -detailed-exitcode")
}
