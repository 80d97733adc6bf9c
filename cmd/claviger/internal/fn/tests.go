package fn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// testTimeout is the time limit for one test, including the calls that it makes.
const testTimeout = time.Minute

var testFile = lazyregexp.New(`\.test\.(js|mjs|jsx|ts|mts|tsx)$`)

func fnTestCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var argsFile, caller string
	var logs bool
	cmd := &cobra.Command{
		Use: "test [FUNCTION [JSON...]]", Short: "Run the project's tests, or one function, on this machine",
		Long: `Runs the code in the production engine, with the limits in ` + projectFile + ` and the servers that it lists. It needs neither a
cluster nor a function host. Each test begins without data, and nothing is kept.

The tests are the functions that files called *.test.js or *.test.ts export; one passes unless it throws. Such a file imports the
project's code, or calls it as callers do:

  import { call, equal, rejects } from 'claviger:test';

  export async function anotherTokenIsRefused() {
    await call('add', 'my long token', 'example.org', 'ada', 'hunter2');
    await rejects(call('list', 'another token'), 'wrong token');
  }

In Python, the tests are the functions test... of the files test_*.py and *_test.py, also those in a class Test... or a
unittest.TestCase. They import call from claviger.testing.

With call, the caller has no name. To call as one of the callers in ` + projectFile + `, use callAs('ada', 'add', ...), or call_as in
Python. That needs no key file.`,
		Example: `  claviger fn test --dir passwords
  claviger fn test --dir passwords list '"my long token"'`,
		RunE: func(cmd *cobra.Command, args []string) error {
			f.local = true
			if len(args) > 0 {
				array, err := callArguments(s, args[1:], argsFile)
				if err != nil {
					return err
				}
				return fnRun(cmd.Context(), s, &f, caller, args[0], array)
			}
			if argsFile != "" {
				return cli.Usagef("--args requires the name of a function")
			}
			if caller != "" {
				return cli.Usagef("--caller requires the name of a function; in a test, use callAs, or call_as in Python")
			}
			return fnTest(cmd.Context(), s, &f, logs)
		},
	}
	cmd.Flags().StringVar(&f.dir, "dir", ".", "project `directory`")
	cmd.Flags().StringVar(&argsFile, "args", "", "read the function's arguments as one JSON array from this `file`; - is standard input")
	cmd.Flags().StringVar(&caller, "caller", "", "call the function as the caller with this `name` in "+projectFile)
	cmd.Flags().StringVar(&f.envFile, "env-file", "", "give the functions the secrets of this .env `file`")
	cmd.Flags().BoolVar(&logs, "logs", false, "also print the logs of passing tests")
	return cmd
}

// fnRun calls one function on this machine. An empty caller is anonymous.
func fnRun(ctx context.Context, s *cli.Streams, f *fnFlags, caller, function string, args []byte) (err error) {
	p, source, settings, err := f.loadSource(s)
	if err != nil {
		return err
	}
	local, err := startLocal(ctx, p.Runtime, source, settings)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, local.close()) }()
	local.secrets, err = readLocalSecrets(s, f.envFile)
	if err != nil {
		return err
	}
	deployed, err := local.deployForTests(ctx, p.Project, source.code, settings)
	if err != nil {
		return explainCallError(s, err, source.sourceMap())
	}
	f.hasCallerKey = caller != ""
	result, err := deployed.call(ctx, caller, function, args)
	if err != nil {
		return f.withAdvice(s, explainCallError(s, err, source.sourceMap()))
	}
	return printResult(s, result, source.sourceMap())
}

// testResult is the result of one test.
type testResult struct {
	File         string           `json:"file"`
	Name         string           `json:"name"`
	Passed       bool             `json:"passed"`
	Skipped      string           `json:"skipped,omitempty"` // why the test has not run
	Milliseconds int64            `json:"milliseconds"`
	Error        string           `json:"error,omitempty"`
	Stack        string           `json:"stack,omitempty"`
	Logs         []engine.LogLine `json:"logs,omitempty"`
}

// testReport is the result of 'fn test'.
type testReport struct {
	Tests   []testResult `json:"tests"`
	Passed  int          `json:"passed"`
	Failed  int          `json:"failed"`
	Skipped int          `json:"skipped,omitempty"`
}

func (report *testReport) add(r testResult) {
	report.Tests = append(report.Tests, r)
	switch {
	case r.Passed:
		report.Passed++
	case r.Skipped != "":
		report.Skipped++
	default:
		report.Failed++
	}
}

func (report *testReport) printSummary(w io.Writer) {
	summary := fmt.Sprintf("%d passed, %d failed", report.Passed, report.Failed)
	if report.Skipped > 0 {
		summary += fmt.Sprintf(", %d skipped", report.Skipped)
	}
	fmt.Fprintln(w, summary)
}

// fnTest runs all tests of the project on this machine. With logs, it also prints the logs of passing tests.
func fnTest(ctx context.Context, s *cli.Streams, f *fnFlags, logs bool) (err error) {
	p, source, settings, err := f.loadSource(s)
	if err != nil {
		return err
	}
	var files []string
	if source.python != nil {
		files, err = source.python.testFiles()
	} else {
		files, err = testFiles(f.dir)
	}
	if err != nil {
		return err
	}
	if len(files) == 0 {
		return cli.Usagef("%s has no tests: write functions that throw, export them from a file called index.test.js, and see 'claviger fn test --help'", f.dir)
	}

	t := &tester{dir: f.dir, source: source, trace: source.sourceMap(), settings: settings}
	stop, err := t.startServer()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	t.local, err = startLocal(ctx, p.Runtime, source, settings, t.serverOrigin())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, t.local.close()) }()
	t.local.secrets, err = readLocalSecrets(s, f.envFile)
	if err != nil {
		return err
	}

	var report testReport
	for _, file := range files {
		list, err := t.runFile(ctx, s, file)
		if err != nil {
			return err
		}
		for _, r := range list {
			report.add(r)
			if !s.JSON {
				r.printText(s, logs, source.python)
			}
		}
	}
	if err := s.Print(report, report.printSummary); err != nil {
		return err
	}
	if report.Failed > 0 {
		return fmt.Errorf("%d of %d tests failed", report.Failed, len(report.Tests))
	}
	return nil
}

// printText prints the verdict of a test, and the log and error of one that has failed. With logs, it also prints the
// log of a passing test. py is nil unless the project is in Python.
func (r *testResult) printText(s *cli.Streams, logs bool, py *pythonCode) {
	if r.Skipped != "" {
		fmt.Fprintf(s.Out, "%-6s  %s  %s  %s\n", "SKIP", cli.Plain(r.File), cli.Plain(r.Name), cli.Plain(r.Skipped))
		return
	}
	verdict := "ok"
	if !r.Passed {
		verdict = "FAILED"
	}
	fmt.Fprintf(s.Out, "%-6s  %s  %s  %d ms\n", verdict, cli.Plain(r.File), cli.Plain(r.Name), r.Milliseconds)
	if logs || !r.Passed {
		printLogs(s.Out, r.Logs, false)
	}
	if !r.Passed {
		py.printTraceback(s.Out, r.Stack)
		fmt.Fprintf(s.Out, "%s\n", cli.Plain(r.Error))
	}
}

// testFiles returns the JavaScript and TypeScript test files below dir, as relative paths with forward slashes.
func testFiles(dir string) (names []string, err error) {
	err = filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := d.Name()
		excluded := base == "node_modules" || base == bundle.Folder || strings.HasPrefix(base, ".")
		if d.IsDir() && name != dir && excluded {
			return filepath.SkipDir
		}
		if !d.IsDir() && testFile.MatchString(base) {
			rel, err := filepath.Rel(dir, name)
			if err != nil {
				return err
			}
			names = append(names, filepath.ToSlash(rel))
		}
		return nil
	})
	return names, err
}
