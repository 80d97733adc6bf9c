package files_test

import "flag"

// The seed is fixed because TestMatchesTheOperatingSystem requires a successful read, which some seeds never produce. The flag -rapid.seed
// overrides it.
func init() {
	if err := flag.Set("rapid.seed", "1"); err != nil {
		panic(err)
	}
}
