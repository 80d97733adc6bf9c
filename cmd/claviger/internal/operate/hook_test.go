//go:build unix

package operate

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
)

func TestHookThatCannotStartIsNamedWithoutRunningIt(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		hook, content string
		mode          os.FileMode
		want          string
	}{
		{"./my hook", "#!/bin/sh\n", 0o700, ""},
		{"my hook", "#! /usr/bin/env sh\n", 0o700, ""},
		{"my hook", "#!/usr/bin/env -S sh -e\n", 0o700, ""},
		{"/bin/sh", "", 0o700, ""},
		{"./other", "", 0o700, "does not exist"},
		{"./my hook --zone one", "#!/bin/sh\n", 0o700, "without arguments"},
		{".", "", 0o700, "directory"},
		{"my hook", "#!/bin/sh\n", 0o600, "chmod +x"},
		{"my hook", "#!/bin/sh\r\ntrue\r\n", 0o700, "CRLF"},
		{"my hook", "\ufeff#!/bin/sh\n", 0o700, "byte order mark"},
		{"my hook", "true\n", 0o700, "#!/bin/sh"},
		{"my hook", "", 0o700, "#!/bin/sh"},
		{"my hook", "#!/no/such/shell\n", 0o700, "/no/such/shell"},
		{"my hook", "#!/usr/bin/env no-such-shell\n", 0o700, "not in PATH"},
	} {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "my hook"), []byte(c.content), c.mode))
		err := checkHook(dir, c.hook, []string{"PATH=/usr/bin:/bin"})
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s with %q: got %v, want %q", c.hook, c.content, err, c.want)
		}
	}
}

func TestHookDoesNotInheritAnotherCluster(t *testing.T) {
	t.Parallel()
	var output strings.Builder
	a := &applier{hookTimeout: defaultHookTimeout}
	a.Dir = t.TempDir()
	a.Streams = &cli.Streams{Env: []string{"CLAVIGER_CLUSTER=production", "ZONE=one"}, Err: &output}
	// The hook is the shell, and the machine's name is its script. Executing a new file could fail while another test forks.
	m := &machine{}
	m.Name = "hook.sh"
	must(t, os.WriteFile(a.path(m.Name), []byte(`echo "${CLAVIGER_CLUSTER-unset} $ZONE"`), 0o600))

	must(t, a.runHook(t.Context(), "/bin/sh", m))
	if got := output.String(); got != "unset one\n" {
		t.Errorf("the hook has printed %q, want 'unset one'", got)
	}
}
