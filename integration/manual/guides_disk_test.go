package manual

import (
	"strings"

	"github.com/claviger/claviger/integration/internal/repo"
)

// This file has the guest's disk of TestGuidesLoseNothing. guides_test.go has the overview and the terms.

// bootCommand returns the command with which the guest's unit opens disk.img, with a stand-in for the device mapper. It makes only one
// attempt. If previous.img exists, it is attached as the previous disk.
func (s *guideSite) bootCommand() string {
	command := s.execStart("claviger-disk@.service", "--format-if-empty --no-integrity-unsafe")
	command = strings.Replace(strings.TrimPrefix(command, "claviger"), " --retry", "", 1)
	return "PREVIOUS=previous.img; PATH=" + repo.FakeMapperDir() + ":$PATH " + repo.ClavigerWithFakeMapper(s.t) + command
}

// diskItem is a guest's encrypted disk, with a text at the start of its data. Reading it boots the guest.
func (s *guideSite) diskItem() guideItem {
	s.mustRun("truncate -s 20M disk.img; %s", s.bootCommand())
	s.mustRun("printf rows | dd of=disk.img bs=1M seek=16 conv=notrunc status=none")
	read := func() (guideReading, guideOutput) {
		output := s.runCommand(s.bootCommand())
		return guideReading{data: s.mustRun("dd if=disk.img bs=4 skip=4M count=1 status=none")}, output
	}
	return guideItem{name: "the disk", hasRecord: true, read: read}
}

// moveToNewDisk boots the guest with an empty disk and its earlier one, and then detaches that.
func (s *guideSite) moveToNewDisk() {
	s.mustRun("mv disk.img previous.img; truncate -s 20M disk.img; %s; rm previous.img", s.bootCommand())
}
