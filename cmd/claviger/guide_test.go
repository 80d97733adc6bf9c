package main

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/claviger/claviger/internal/testing/markdowntest"
)

// extractGuideScript DOC HEADING OUT [OLD NEW]… writes the shell blocks of a guide's section as one shell script. It replaces each OLD
// by its NEW, for example to use a free port.
func extractGuideScript(ts *testscript.TestScript, _ bool, args []string) {
	raw, err := os.ReadFile(filepath.Join(docs, args[0]))
	ts.Check(err)
	_, section, found := strings.Cut(string(raw), "\n"+args[1]+"\n")
	if !found {
		ts.Fatalf("%s has no heading %q", args[0], args[1])
	}
	section, _, _ = strings.Cut(section, "\n##")
	script := markdowntest.Script(section)
	for pair := args[3:]; len(pair) > 1; pair = pair[2:] {
		if !strings.Contains(script, pair[0]) {
			ts.Fatalf("the guide's commands do not contain %q", pair[0])
		}
		script = strings.ReplaceAll(script, pair[0], pair[1])
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[2]), []byte("set -euo pipefail\n"+script), 0o600))
}

// docs is the folder of the guides. Scripts run elsewhere, so it is absolute.
var docs = func() string {
	dir, err := filepath.Abs(filepath.Join("..", "..", "docs"))
	if err != nil {
		panic(err)
	}
	return dir
}()
