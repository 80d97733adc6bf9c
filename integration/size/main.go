// Size prints how large the product and the key node are, in code lines and in tokens. Run it in the root of a checkout:
//
//	go run ./integration/size
//
// A code line has more than comments and space. Package clauses, imports, semicolons and generated files do not count.
// The figures have no limit.
package main

import (
	"fmt"
	"io"
	"os"
)

func main() {
	if err := run(os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "size:", err)
		os.Exit(1)
	}
}

func run(out io.Writer) error {
	if _, err := os.Stat("cmd/clavigerd"); err != nil {
		return fmt.Errorf("run this in the root of a checkout: %w", err)
	}
	files, err := readSources(os.DirFS("."))
	if err != nil {
		return err
	}
	keyNode, err := linkedSize("./cmd/clavigerd", files)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "product   %s\nkey node  %s\n", productSize(files), keyNode)
	return nil
}

// size is an amount of code.
type size struct{ lines, tokens int }

func (s size) plus(other size) size { return size{s.lines + other.lines, s.tokens + other.tokens} }

func (s size) String() string { return fmt.Sprintf("%7d code lines, %8d tokens", s.lines, s.tokens) }

func productSize(files map[string]*source) size {
	var total size
	for _, f := range files {
		total = total.plus(f.sizeWithout(nil))
	}
	return total
}
