package guestimage

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// measureForTDX describes a TDX machine whose RTMR0 repeats one digit.
func (s *publishSite) measureForTDX(digit string) {
	clitest.Write(s.t, "OVMF.fd", string(firmwaretest.Image(true)))
	clitest.Write(s.t, "notes/image.conf", "allow = guest.yaml\nmeasure = --kind tdx --firmware ../OVMF.fd --rtmr0 "+strings.Repeat(digit, 96))
}

// A revoked image cannot be published again, even for a machine with a new RTMR0.
func TestPublishRecognisesARevokedImageOnAnotherMachine(t *testing.T) {
	// After an update, publish prints the command that revokes the earlier entries. In the nested calls below, the inner one
	// publishes and returns that command, and the outer one runs it.
	const revocation = `claviger (policy revoke .*)`
	s := newPublishSite(t)
	s.measureForTDX("a")
	s.runAndExpect(0, publishFirst, isPublished)
	for _, digit := range []string{"b", "c"} { // an image that is still allowed can be published for another machine
		s.measureForTDX(digit)
		s.runAndExpect(0, s.runAndExpect(0, publishUpdate, `claviger (policy revoke \S+ \S+ --entry-only.*)`), "applied")
	}
	s.measureForTDX("e") // its former entry stays, so that the next revocation must remove two
	s.runAndExpect(0, publishUpdate, revocation)
	// Version 2 replaces version 1, which is then revoked on all machines.
	s.writeProject("2", "")
	s.runAndExpect(0, s.runAndExpect(0, publishUpdate, revocation), "applied")

	// Try version 1 again, on a machine that the policy has never listed.
	s.writeProject("1", "")
	s.measureForTDX("d")
	s.expectNoChange(1, publishUpdate, "REVOKED this build")
}
