package fn

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions"
)

// The name of a function or of a caller, which others choose, makes no row of its own in a project's log.
func TestTextOfOthersMakesNoRows(t *testing.T) {
	t.Parallel()
	const forged = "verdict         genuine"
	var out bytes.Buffer
	printEntry(&out, &functions.LogEntry{Number: 7, Function: "list\n" + forged, Caller: "acme\n" + forged, Code: functions.CodeFunctionNotFound}, nil)
	if strings.Count(out.String(), forged) != 2 || strings.Contains(out.String(), "\n"+forged) {
		t.Errorf("a row of somebody else's, or none of their text, in\n%s", &out)
	}
}

// Whoever makes a folder beside a new project writes no command for its owner to paste.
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
			t.Fatal(world)
		}
	}
	if flag := simFlag(&cli.Streams{}); flag != " --sim "+filepath.Join("tour", "world.json") {
		t.Errorf("hints end in %q", flag)
	}
}
