//go:build linux

package guest

import (
	"io/fs"
	"testing"
	"testing/fstest"
)

// vmDevices is what a VM sees of its hardware.
type vmDevices struct {
	cards     map[string]string // the MAC addresses, by interface
	bridge    string            // the MAC address of an interface without a device
	disk      string
	attribute string // of the disk
	value     string
	machine   byte
}

func (vm vmDevices) copyID() string {
	sys := fstest.MapFS{
		"class/net/containers/address":                {Data: []byte(vm.bridge + "\n")},
		"class/block/" + vm.disk + "/" + vm.attribute: {Data: []byte(vm.value + "\n")},
	}
	for name, address := range vm.cards {
		sys["class/net/"+name+"/address"] = &fstest.MapFile{Data: []byte(address + "\n")}
		sys["class/net/"+name+"/device"] = &fstest.MapFile{Mode: fs.ModeDir}
	}
	return identifyCopy(sys, "/dev/"+vm.disk, func() [32]byte { return [32]byte{vm.machine} })
}

func TestCopyIDSurvivesRebootsAndDiffersBetweenGuests(t *testing.T) {
	const firstMAC, secondMAC = "52:54:00:71:00:20", "52:54:00:71:00:21"
	card := map[string]string{"eth0": firstMAC}
	nvme := vmDevices{cards: card, disk: "nvme1n1", attribute: "wwid", value: "nvme.1d0f-vol1"}
	scsi := vmDevices{cards: card, disk: "sdb", attribute: "device/wwid", value: "naa.6001"}
	virtio := vmDevices{cards: card, disk: "vdb", attribute: "serial", value: "data"}
	unnamed := vmDevices{cards: card, disk: "vdb", attribute: "serial"}

	otherMachine := func(vm *vmDevices) { vm.machine++ }
	otherName := func(vm *vmDevices) { vm.disk += "x" }
	otherDisk := func(vm *vmDevices) { vm.value += "2" }
	otherCard := func(vm *vmDevices) { vm.cards = map[string]string{"eth0": secondMAC} }
	twinCard := func(vm *vmDevices) { vm.cards = map[string]string{"ens5": firstMAC, "ens6": firstMAC} }
	for name, c := range map[string]struct {
		vm       vmDevices
		change   func(*vmDevices)
		wantSame bool
	}{
		"a cloud moves a VM with NVMe":             {nvme, otherMachine, true},
		"a cloud moves a VM with SCSI":             {scsi, otherMachine, true},
		"the kernel numbers NVMe disks anew":       {nvme, otherName, true},
		"the kernel numbers virtio disks anew":     {virtio, otherName, true},
		"containers start":                         {nvme, func(vm *vmDevices) { vm.bridge = secondMAC }, true},
		"a card with the same address appears":     {scsi, twinCard, true},
		"a volume from a snapshot":                 {nvme, otherDisk, false},
		"a second VM whose disk has the same id":   {nvme, otherCard, false},
		"a second VM on the same server":           {virtio, otherCard, false},
		"the same VM on a second server":           {virtio, otherMachine, false},
		"a second disk without a serial in one VM": {unnamed, otherName, false},
	} {
		changed := c.vm
		c.change(&changed)
		if same := changed.copyID() == c.vm.copyID(); same != c.wantSame {
			t.Errorf("%s: the id stays the same: %v, want %v", name, same, c.wantSame)
		}
	}
}

// With another id, the guests of a later release would leave their holds behind.
func TestCopyIDIsStableAcrossReleases(t *testing.T) {
	vm := vmDevices{cards: map[string]string{"eth0": "52:54:00:71:00:20"}, disk: "vdb", attribute: "serial", value: "data", machine: 1}
	if got, want := vm.copyID(), "0ac7a951"; got != want {
		t.Errorf("id = %s, want %s", got, want)
	}
}
