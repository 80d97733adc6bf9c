package cli

import (
	"slices"

	"github.com/spf13/pflag"
)

const formerName = "claviger_former_name" // an annotation of a flag

// Renamed records the former name of a flag. A command line with that name is refused, and the error names the current one.
func Renamed(flags *pflag.FlagSet, former, current string) {
	if err := flags.SetAnnotation(current, formerName, []string{former}); err != nil {
		panic(err) // there is no such flag
	}
}

// currentName returns the name of the flag that once had the given name, or "".
func currentName(flags *pflag.FlagSet, former string) (current string) {
	flags.VisitAll(func(f *pflag.Flag) {
		if slices.Contains(f.Annotations[formerName], former) {
			current = f.Name
		}
	})
	return current
}
