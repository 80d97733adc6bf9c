package main

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/commandtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// runWithRareCommands is run with the rare commands visible, because commandtest finds commands through shell completion.
func runWithRareCommands(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	root := newRootCommand(s)
	for _, path := range rareCommands {
		commandAt(root, path).Hidden = false
	}
	return cli.Run(ctx, root, s, args)
}

func TestEmptyFlagsAreRefused(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	commandtest.RefusesEmptyFlags(t, runWithRareCommands, "--image-version")
}

func TestUnwritableOutputFailsTheCommand(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	commandtest.FailsWithoutOutput(t, runWithRareCommands)
}

func TestHelpHasGroups(t *testing.T) {
	t.Parallel()
	for _, cmd := range newRootCommand(&cli.Streams{}).Commands() {
		if cmd.GroupID == "" {
			t.Errorf("the command %s is in no group", cmd.Name())
		}
	}
	for line, wanted := range map[string][]string{
		"--help": {
			"key derivation service and attestation server", "\nAvailable Commands:\n\n Get started",
			"\n Manage policies", "\n Run a cluster", "\n Run functions", "\n Run existing services",
		},
		"init --help": {"claviger fn init"},
	} {
		var out strings.Builder
		code := run(t.Context(), strings.Fields(line), nil, nil, &out, &out)
		for _, want := range wanted {
			if code != 0 || !strings.Contains(out.String(), want) {
				t.Errorf("claviger %s: exit code %d, want %q in:\n%s", line, code, want, &out)
			}
		}
	}
}
