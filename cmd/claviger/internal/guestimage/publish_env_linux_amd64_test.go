package guestimage

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// publishAnyway returns the exit code and the output of an unattended update with production.env.
func (s *publishSite) publishAnyway() (int, string) {
	var output strings.Builder
	args := strings.Fields(publishUpdate + " --yes --env-file production.env")
	code := clitest.Program(Command)(s.t.Context(), args, s.env, strings.NewReader(""), &output, &output)
	return code, output.String()
}

// The running guest needs PASSWORD at its next restart, and so does a return to the old image.
func TestPublishNamesTheVariablesThatItDrops(t *testing.T) {
	s := newPublishSite(t)
	s.runAndExpect(0, publishFirst, isPublished)
	s.writeProject("2", "")
	clitest.Write(t, "notes/compose.yaml", strings.ReplaceAll(clitest.Read(t, "notes/compose.yaml"), "PASSWORD", "DB_SECRET"))
	clitest.Write(t, "production.env", "DB_SECRET=production")
	if code, output := s.publishAnyway(); !strings.Contains(output, "PASSWORD") {
		t.Errorf("publish exited with %d, and did not name the dropped variable PASSWORD:\n%s", code, output)
	}
}

// Somebody replaces a leaked password. The publisher then adds a line to the old file, as the guide says.
func TestPublishNoticesThatItsFileIsBehindTheSecret(t *testing.T) {
	s := newPublishSite(t)
	s.runAndExpect(0, publishFirst, isPublished)
	clitest.Write(t, "new.env", "PASSWORD=replaced")
	s.runAndExpect(0, "secret put acme/notes/env --env-file new.env --key alice", "is stored")
	s.writeProject("2", "'TOKEN=${TOKEN}'")
	clitest.Write(t, "production.env", "PASSWORD=production\nTOKEN=a\n")
	code, output := s.publishAnyway()
	record := regexp.MustCompile(`(?s)could undo version 2.*delete the record (\S+),.*published: PASSWORD`).FindStringSubmatch(output)
	if code != 1 || record == nil {
		t.Fatalf("publish exited with %d, want a refusal to undo version 2:\n%s", code, output)
	}
	s.expectBuilds(1)
	if err := os.Remove(record[1]); err != nil {
		t.Fatalf("follow the advice: %v", err)
	}
	s.runAndExpect(0, publishUpdate+" --yes --env-file production.env", "stored elsewhere")
}
