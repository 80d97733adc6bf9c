package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// ignoredFlags lists harmless combinations in which a flag has no effect. Released scripts may contain them, so they only cause a
// warning. A new command refuses such a flag with cli.Unused.
var ignoredFlags = []struct {
	command string // the rule also applies to its subcommands that collect signatures, that is, those with a --with flag
	except  string // a subcommand that has its own rule
	flags   string // the flags that may have no effect, separated by spaces
	with    string // they have no effect if any of these flags is given
	without string // they have no effect if none of these flags is given
}{
	{command: "cluster", except: "cluster recover return", flags: "out", without: "key with"},
	{command: "cluster recover return", flags: "out", without: "with share share-key"}, // --key signs nothing here
	{command: "key handover", flags: "out expires reject", without: "offer"},
	{command: "policy history", flags: "document", with: "constraint"},
	{command: "policy registers", flags: "expires", without: "confirm accept accept-all"},
	{command: "policy show", flags: "document", with: "constraint"},
	{command: "policy show", flags: "history", with: "constraint document"},
}

// warnOfIgnoredFlags prints a warning for each flag of cmd that had no effect. It runs after the command has succeeded.
func warnOfIgnoredFlags(s *cli.Streams, cmd *cobra.Command) {
	_, path, _ := strings.Cut(cmd.CommandPath(), " ")
	given := func(names string) []string {
		return slices.DeleteFunc(strings.Fields(names), func(name string) bool {
			return !cmd.Flags().Changed(name) || cmd.Flag(name).Value.String() == "false"
		})
	}
	for _, rule := range ignoredFlags {
		isSubcommand := strings.HasPrefix(path, rule.command+" ") && cmd.Flag("with") != nil && path != rule.except
		if path != rule.command && !isSubcommand {
			continue
		}
		needed := slices.DeleteFunc(strings.Fields(rule.without), func(name string) bool { return cmd.Flag(name) == nil })
		for _, name := range given(rule.flags) {
			if others := given(rule.with); len(others) > 0 {
				s.Notice(fmt.Sprintf("warning: --%s has no effect with --%s", name, others[0]))
			} else if len(needed) > 0 && len(given(rule.without)) == 0 {
				s.Notice(fmt.Sprintf("warning: --%s has no effect without --%s", name, strings.Join(needed, " or --")))
			}
		}
	}
}
