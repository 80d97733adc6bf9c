package cli

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// These annotations link a renamed flag and its old spelling. The value of each is the name of the other flag.
const (
	renamedTo   = "claviger_renamed_to"
	renamedFrom = "claviger_renamed_from"
)

// OldSpelling keeps the old name of a renamed flag working, and hides that name from the help. The flag must take a value.
// The command sees only the current name: Run passes the values on, and refuses a command line that has both names.
func OldSpelling(flags *pflag.FlagSet, old, current string) {
	if err := flags.SetAnnotation(current, renamedFrom, []string{old}); err != nil {
		panic(err) // there is no such flag
	}
	flags.StringArray(old, nil, "old spelling of --"+current)
	flag := flags.Lookup(old)
	flag.Hidden = true
	flag.Annotations = map[string][]string{renamedTo: {current}}
}

// IsOldSpelling reports whether OldSpelling has added the flag.
func IsOldSpelling(f *pflag.Flag) bool { return f.Annotations[renamedTo] != nil }

// PortableName returns the name for a flag that earlier software releases also understand: its old spelling, if it has one.
func PortableName(f *pflag.Flag) string {
	if old := f.Annotations[renamedFrom]; old != nil {
		return old[0]
	}
	return f.Name
}

// forwardOldSpellings gives the values of old spellings on the command line to the flags that have replaced them.
func forwardOldSpellings(cmd *cobra.Command) error {
	flags := cmd.Flags()
	var given []*pflag.Flag
	flags.Visit(func(f *pflag.Flag) {
		if IsOldSpelling(f) {
			given = append(given, f)
		}
	})
	for _, old := range given {
		current := old.Annotations[renamedTo][0]
		if flags.Changed(current) {
			return Usagef("--%s is the old spelling of --%s, and both are given; use only --%s", old.Name, current, current)
		}
		for _, value := range old.Value.(pflag.SliceValue).GetSlice() {
			if err := flags.Set(current, value); err != nil {
				return Usagef("invalid argument %q for \"--%s\" flag: %w", value, old.Name, errors.Unwrap(err))
			}
		}
	}
	return nil
}
