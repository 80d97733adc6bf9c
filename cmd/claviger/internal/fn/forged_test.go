package fn

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// The names of functions and callers are untrusted. A line break in one must not forge a row in a project's printed log.
func TestUntrustedNamesCannotForgeLogRows(t *testing.T) {
	t.Parallel()
	const forged = "verdict         genuine"
	var out bytes.Buffer
	printEntry(&out, &client.LogEntry{Number: 7, Function: "list\n" + forged, Caller: "acme\n" + forged, Code: client.CodeFunctionNotFound}, nil)
	if strings.Count(out.String(), forged) != 2 || strings.Contains(out.String(), "\n"+forged) {
		t.Errorf("want the forged text twice, and never at the start of a line, got:\n%s", &out)
	}
}

// Suggested commands include the path of a nearby simulator. A folder whose name has shell syntax is skipped, even if it is newer,
// because it would inject a command into what the user pastes.
func TestSimFlagSkipsUnsafeDirectoryNames(t *testing.T) {
	t.Chdir(t.TempDir())
	for at, dir := range []string{"tour", "x; touch owned #", "$(touch owned)", "-x"} {
		world := filepath.Join(dir, "world.json")
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(world, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if when := time.Unix(int64(1_700_000_000+at), 0); os.Chtimes(world, when, when) != nil {
			t.Fatalf("cannot set the modification time of %s", world)
		}
	}
	if flag := simFlag(&cli.Streams{}); flag != " --sim "+filepath.Join("tour", "world.json") {
		t.Errorf("simFlag = %q, want the simulator in the folder tour", flag)
	}
}
