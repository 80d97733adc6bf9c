package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// The commands themselves do not run here, so the test needs no cluster.
func TestNoFlagIsSilentlyIgnored(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		line string
		exit int
		want string
	}{
		{"cluster stop --out f", 0, "--out has no effect without --key or --with"},
		{"cluster recover return --out f", 0, "--out has no effect without --with or --share"},
		{"cluster recover return --out f --share-key k", 0, ""},
		{"cluster stop --out f --key k", 0, ""},
		{"cluster operator-key --out f", 0, ""},
		{"key handover a/b --reject", 0, "--reject has no effect without --offer"},
		{"policy registers a/b --expires 2030-01-01", 0, "--expires has no effect"},
		{"policy show a/b --document --constraint", 0, "--document has no effect"},
		{"policy show a/b --document --history", 0, "--history has no effect"},
		{"key disable a/b --key-version 1 --key-version 2", 0, "--key-version is given more than once"},
		{"key disable a/b --key-version 1 --key-version 1 --key a --key b", 0, ""},
		{"key derive --name db --version=1", 2, "--key-version"},
		{"fn deploy --dir shop -v", 2, "--version prints"},
		{"fn deploy -v", 0, "has not run"},
		{"fn deploy --version --json", 0, ""},
	} {
		var out, stderr strings.Builder
		s := &cli.Streams{Out: &out, Err: &stderr}
		root, args := newRootCommand(s), strings.Fields(c.line)
		cmd, _, err := root.Find(args)
		if err != nil {
			t.Fatal(err)
		}
		cmd.PreRunE, cmd.RunE = nil, func(*cobra.Command, []string) error { return nil }
		exit := cli.Run(t.Context(), root, s, args)
		unexpectedMessage := c.want == "" && stderr.Len() > 0
		if exit != c.exit || !strings.Contains(stderr.String(), c.want) || unexpectedMessage {
			t.Errorf("%s: exit code %d with %q, want %d with %q", c.line, exit, &stderr, c.exit, c.want)
		}
	}
}

// cobra accepts any arguments unless a command says otherwise.
func TestNoArgumentIsSilentlyIgnored(t *testing.T) {
	t.Parallel()
	for pending := []*cobra.Command{newRootCommand(&cli.Streams{})}; len(pending) > 0; pending = pending[1:] {
		cmd := pending[0]
		pending = append(pending, cmd.Commands()...)
		// Commands for secrets count their arguments later, so that no error quotes a value. 'policy allow' and 'revoke' join them.
		if path := cmd.CommandPath(); strings.Contains(cmd.Use, "...") || strings.Contains(path, " secret ") || path == "claviger policy allow" || path == "claviger policy revoke" {
			continue
		}
		if tooMany := strings.Fields(cmd.Use); !cmd.Runnable() || cmd.ValidateArgs(tooMany) == nil {
			t.Errorf("%s accepts %d arguments", cmd.CommandPath(), len(tooMany))
		}
	}
}
