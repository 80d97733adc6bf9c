package clusterspec

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

func TestOperatorsOwnGitAttributesAreKept(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, gitAttributesFile)
	clitest.Write(t, name, "*.sh eol=lf")
	for range 2 {
		if err := WriteGitAttributes(dir); err != nil {
			t.Fatal(err)
		}
	}
	if got := clitest.Read(t, name); got != strings.Join(gitAttributes, "\n")+"\n*.sh eol=lf" {
		t.Errorf("attributes = %q, want the generated lines once, followed by the operator's line", got)
	}
}
