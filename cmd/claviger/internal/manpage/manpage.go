// Package manpage implements 'claviger man', which writes a man page for each command. The pages depend only on the help
// texts and the version number, so they are reproducible.
package manpage

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildinfo"
)

// SimulatorFlag reports whether a flag of a command applies only to the simulator. Such flags get a section of their own.
type SimulatorFlag func(cmd *cobra.Command, name string) bool

// Command returns 'claviger man'.
func Command(s *cli.Streams, isSimulatorFlag SimulatorFlag) *cobra.Command {
	return &cobra.Command{
		Use: "man DIR", Short: "Write a man page for each command",
		Long:    "Writes a man page for each command into DIR, such as claviger-cluster-apply.1. It creates DIR, and replaces pages of the same name.",
		Example: "  claviger man ~/.local/share/man/man1",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			out := struct {
				Dir   string `json:"dir"`
				Pages int    `json:"pages"`
			}{Dir: args[0]}
			if err := os.MkdirAll(out.Dir, 0o755); err != nil {
				return fmt.Errorf("cannot create the folder for the man pages: %w", err)
			}
			for _, documented := range commandTree(cmd.Root()) {
				file := filepath.Join(out.Dir, pageName(documented)+".1")
				if err := os.WriteFile(file, renderPage(documented, isSimulatorFlag), 0o644); err != nil {
					return fmt.Errorf("cannot write a man page: %w", err)
				}
				out.Pages++
			}
			return s.Print(out, func(w io.Writer) { fmt.Fprintf(w, "Wrote %s to %s.\n", cli.Count(out.Pages, "man page"), out.Dir) })
		},
	}
}

// subcommands returns the commands directly below cmd. It includes rarely used commands, which are hidden from the help.
func subcommands(cmd *cobra.Command) (all []*cobra.Command) {
	for _, sub := range cmd.Commands() {
		isRare := sub.Hidden && sub.Deprecated == ""
		if sub.IsAvailableCommand() || isRare {
			all = append(all, sub)
		}
	}
	return all
}

// commandTree returns cmd and all commands below it.
func commandTree(cmd *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{cmd}
	for _, sub := range subcommands(cmd) {
		all = append(all, commandTree(sub)...)
	}
	return all
}

func pageName(cmd *cobra.Command) string { return strings.ReplaceAll(cmd.CommandPath(), " ", "-") }

func renderPage(cmd *cobra.Command, isSimulatorFlag SimulatorFlag) []byte {
	var p page
	p.header(strings.ToUpper(pageName(cmd)), "Claviger "+buildinfo.Release)
	p.section("NAME")
	p.text(pageName(cmd) + " - " + cmd.Short)
	p.section("SYNOPSIS")
	if cmd.HasSubCommands() {
		p.text(cmd.CommandPath() + " COMMAND [flags]")
	} else {
		p.text(strings.TrimSuffix(cmd.UseLine(), " [flags]") + " [flags]")
	}
	if cmd.Long != "" {
		p.section("DESCRIPTION")
		p.paragraphs(cmd.Long)
	}

	var commands []item
	for _, sub := range subcommands(cmd) {
		commands = append(commands, item{term: pageName(sub) + "(1)", text: sub.Short})
	}
	p.list("COMMANDS", commands)

	var ordinary, simulator, global []item
	visitDocumented(cmd.LocalFlags(), func(f *pflag.Flag) {
		if isSimulatorFlag(cmd, f.Name) {
			simulator = append(simulator, flagItem(f))
		} else {
			ordinary = append(ordinary, flagItem(f))
		}
	})
	visitDocumented(cmd.InheritedFlags(), func(f *pflag.Flag) { global = append(global, flagItem(f)) })
	p.list("OPTIONS", ordinary)
	p.list("SIMULATOR OPTIONS", simulator)
	p.list("GLOBAL OPTIONS", global)

	if cmd.Example != "" {
		p.section("EXAMPLES")
		p.paragraphs(cmd.Example)
	}
	if cmd.HasParent() {
		p.section("SEE ALSO")
		p.text(pageName(cmd.Parent()) + "(1)")
	}
	return p.Bytes()
}

// visitDocumented calls visit for each flag that belongs on a man page. It skips hidden flags, and --help,
// which cobra defines only for the command that is running.
func visitDocumented(flags *pflag.FlagSet, visit func(*pflag.Flag)) {
	flags.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && f.Name != "help" {
			visit(f)
		}
	})
}

// flagItem describes a flag in the words of the help, including its default.
func flagItem(f *pflag.Flag) item {
	single := pflag.NewFlagSet("", pflag.ContinueOnError)
	single.AddFlag(f)
	term, text, _ := strings.Cut(strings.TrimSpace(single.FlagUsages()), "   ") // the gap between the two columns
	return item{term: term, text: strings.Join(strings.Fields(text), " ")}
}
