// Typecheck checks the types of packages and their dependencies, for the system that GOOS and GOARCH name. That finds nearly all
// errors that the compiler would, in a fraction of its time. It does not notice a function whose assembly is missing.
//
//	GOOS=windows typecheck [-tags LIST] PATTERN...
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"

	"golang.org/x/tools/go/packages"
)

func main() {
	tags := flag.String("tags", "", "comma-separated `list` of build tags")
	flag.Parse()
	count, err := check(&packages.Config{BuildFlags: []string{"-tags=" + *tags}}, flag.Args()...)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Printf("checked the types of %d packages\n", count)
}

// check returns the number of packages that match the patterns, or their errors.
func check(cfg *packages.Config, patterns ...string) (int, error) {
	// With NeedDeps, the dependencies are read from their sources, so nothing is compiled.
	cfg.Mode = packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedTypes | packages.NeedModule
	matched, err := packages.Load(cfg, patterns...)
	if err != nil {
		return 0, err
	}
	if len(matched) == 0 {
		return 0, fmt.Errorf("no package matches %q", patterns)
	}
	var problems []error
	for p := range packages.Postorder(matched) {
		for _, problem := range p.Errors {
			problems = append(problems, problem)
		}
	}
	return len(matched), errors.Join(problems...)
}
