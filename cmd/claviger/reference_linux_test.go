package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

const referenceIntroduction = `# Command reference

<!-- Generated from the help texts. To update: CLAVIGER_TRANSCRIPT=1 go test -run TestCommandReference ./cmd/claviger -->

This page contains the help of every command of claviger on Linux. The flags of [claviger](#claviger) itself apply to all commands.
For the daemons, see [Configuration](configuration.md). [The command line](command-line.md) explains how a command finds its cluster.

| Command | Purpose |
|---|---|
`

// TestCommandReference keeps the reference page equal to the help. It runs on Linux, because only that build has the commands for guests.
func TestCommandReference(t *testing.T) {
	t.Parallel()
	const file = "../../docs/reference/commands.md"
	var page strings.Builder
	page.WriteString(referenceIntroduction)
	root := newRootCommand(&cli.Streams{})
	for _, cmd := range root.Commands() {
		if isDocumented(cmd) {
			fmt.Fprintf(&page, "| [%s](#claviger-%[1]s) | %s |\n", cmd.Name(), cmd.Short)
		}
	}
	writeHelpSections(t, &page, root)
	if os.Getenv("CLAVIGER_TRANSCRIPT") != "" {
		if err := os.WriteFile(file, []byte(page.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	saved, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if string(saved) != page.String() {
		t.Errorf("%s is out of date. Run: CLAVIGER_TRANSCRIPT=1 go test -run %s ./cmd/claviger", file, t.Name())
	}
}

// isDocumented reports whether the page describes a command. That includes the rare commands that the help does not list.
func isDocumented(cmd *cobra.Command) bool { return cmd.IsAvailableCommand() || cmd.Hidden }

// writeHelpSections writes a section for a command and for each command below it.
func writeHelpSections(t *testing.T, page *strings.Builder, cmd *cobra.Command) {
	words := strings.Fields(cmd.CommandPath())
	var out strings.Builder
	if code := run(t.Context(), append(words[1:], "--help"), nil, nil, &out, &out); code != 0 {
		t.Fatalf("%s --help: exit code %d\n%s", cmd.CommandPath(), code, &out)
	}
	own, _, _ := strings.Cut(out.String(), "\nGlobal Flags:")
	var help string
	for line := range strings.Lines(own) {
		isGlobalFlag := strings.HasPrefix(line, "  -h, --help ") || strings.HasPrefix(line, "  -v, --version ")
		if !cmd.HasParent() || !isGlobalFlag {
			help += strings.TrimRight(line, " \n") + "\n"
		}
	}
	help = strings.TrimSpace(strings.TrimSuffix(help, "Flags:\n"))
	fmt.Fprintf(page, "\n%s %s\n\n```text\n%s\n```\n", strings.Repeat("#", max(2, len(words))), cmd.CommandPath(), help)
	for _, below := range cmd.Commands() {
		if isDocumented(below) {
			writeHelpSections(t, page, below)
		}
	}
}
