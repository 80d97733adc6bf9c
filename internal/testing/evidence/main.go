// Command evidence assembles and verifies the collection of third-party evidence that package attest/vectortest reads:
//
//	go run ./internal/testing/evidence [-copy URL] [-verify] FOLDER
//
// files.jsonl lists each file with its source and its SHA-256. The command downloads only data, and writes only files
// that have the listed hash. README.md describes the list.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
)

func main() {
	if err := run(context.Background(), os.Args[1:], listedFiles, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "evidence:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, list []byte, stdout io.Writer) error {
	var a assembler
	flags := flag.NewFlagSet("evidence", flag.ExitOnError)
	flags.StringVar(&a.repositoriesURL, "repositories", "https://raw.githubusercontent.com", "`URL` that serves OWNER/NAME/COMMIT/PATH")
	flags.StringVar(&a.copyURL, "copy", "", "`URL` of a copy of the collection, to use instead of the repositories")
	verifyOnly := flags.Bool("verify", false, "only compare the folder with the list")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() != 1 {
		return errors.New("name one folder, after the flags: evidence [-copy URL] [-verify] FOLDER")
	}
	a.dir = flags.Arg(0)
	entries, err := parseList(list)
	if err != nil {
		return err
	}

	failed := 0
	for _, e := range entries {
		err := a.verifyFile(e)
		if err != nil && !*verifyOnly {
			err = a.fetchFile(ctx, e)
		}
		if err != nil {
			failed++
			fmt.Fprintf(stdout, "%s: %v\n", e.File, err)
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d files are missing or wrong: see internal/testing/evidence/README.md", failed, len(entries))
	}
	fmt.Fprintf(stdout, "All %d files have their listed hashes. Set CLAVIGER_VECTORS to the absolute path of %s.\n", len(entries), a.dir)
	return nil
}
