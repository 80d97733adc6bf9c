package guestimage

import (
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
	const publish = publishUpdate + " --yes --env-file production.env"
	s.expectNoChange(1, publish, `(?s)could undo version 2.*add --replace-secrets`)
	s.expectBuilds(1)
	s.runAndExpect(0, publish+" --replace-secrets", "stored elsewhere")
}

// A CI job starts with an empty cache, and still has the files from before the passwords were replaced.
func TestPublishWithoutItsRecordReplacesNoSecret(t *testing.T) {
	s := newPublishSite(t)
	clitest.Write(t, "token.txt", "leaked")
	s.runAndExpect(0, publishFirst+" --secret token=token.txt", isPublished)
	clitest.Write(t, "new.env", "PASSWORD=replaced")
	clitest.Write(t, "new.txt", "replaced")
	s.runAndExpect(0, "secret put acme/notes/env --env-file new.env --key alice", "is stored")
	s.runAndExpect(0, "secret put acme/notes/token --file new.txt --key alice", "is stored")
	t.Setenv("XDG_CACHE_HOME", t.TempDir())

	const job = publishUpdate + " --yes"
	s.expectNoChange(1, job+" --env-file production.env", "could undo version 2 of the secret acme/notes/env")
	s.expectNoChange(1, job+" --secret token=token.txt", "could undo version 2 of the secret acme/notes/token")
	s.expectNoChange(0, job, isPublished)
	s.runAndExpect(0, job+" --secret token=new.txt --replace-secrets", "REPLACES all of version 2")
}
