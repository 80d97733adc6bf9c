package fn

import (
	"context"
	_ "embed" // the runner of tests
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/python"
)

//go:embed python/claviger_tests.py
var pythonRunner []byte

// pythonRunnerPath is the entry file of a test bundle. It cannot collide with a project's file, because bundles omit
// folders whose names begin with a dot.
const pythonRunnerPath = ".claviger/claviger_tests.py"

// runnerTypings declares for editors what the runner adds to the interpreter's modules. Each text is appended to the file that it is listed under.
var runnerTypings = map[string]string{"typings/claviger/testing.py": `

def call_as(caller: str, function: str, *args: object) -> Any:
    """Works like call, as a caller that project.yaml lists. The function gets that name from caller.name()."""
`}

var (
	// runnerFrames matches the traceback frames of the test runner and of the standard modules that it uses.
	runnerFrames = lazyregexp.New(`(?m)^  File "(\.claviger/|/lib/python[0-9.]+/(unittest/|asyncio/|contextlib\.py)).*\n`)

	// A file was probably meant to hold tests if its name matches almostTestFile but not packageOrAsset, and its content
	// matches testDefinition.
	almostTestFile = lazyregexp.New(`(^|/)(test[^/]*|[^/]*_tests)\.py$`)
	packageOrAsset = lazyregexp.New(`^(packages|assets)/`)
	testDefinition = lazyregexp.New(`(?m)^\s*(async )?def test_`)
)

// testFiles returns the sorted names of the test files. It includes misnamed test files, which runPython reports as
// skipped.
func (c *pythonCode) testFiles() ([]string, error) {
	if len(c.tests) == 0 {
		return nil, cli.Usagef(
			"the project has no file test_*.py or *_test.py: write functions whose names begin with test into test_main.py, and see 'claviger fn test --help'")
	}
	names := slices.Collect(maps.Keys(c.tests))
	for name, source := range c.Files {
		if almostTestFile.MatchString(name) && !packageOrAsset.MatchString(name) && testDefinition.Match(source) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names, nil
}

// runPython runs the tests of one file.
func (t *tester) runPython(ctx context.Context, s *cli.Streams, file string) ([]testResult, error) {
	c := t.source.python
	if _, ok := c.tests[file]; !ok { // a misnamed test file; see testFiles
		return []testResult{{File: file, Name: "*", Skipped: "the file is deployed as code; name it test_*.py or *_test.py"}}, nil
	}

	b := python.Bundle{Interpreter: c.Interpreter, Entry: pythonRunnerPath, Files: maps.Clone(c.Files)}
	maps.Copy(b.Files, c.tests)
	b.Files[pythonRunnerPath] = pythonRunner
	b.Files[".test"] = []byte(file)       // tells the runner which file to test
	b.Files[".functions"] = []byte(t.url) // tells claviger.testing where to send calls
	code := b.Encode()

	t.testCount++
	result, err := t.runInFreshProject(ctx, code, "collect", "[]")
	if err != nil {
		return nil, explainCallError(s, err, nil)
	}
	var found, skipped []testResult
	if err := json.Unmarshal(result.Value, &found); err != nil {
		return nil, fmt.Errorf("the list of the tests in %s: %w", file, err)
	}
	var names []string
	for _, r := range found {
		r.File = file
		if r.Skipped == "" {
			names = append(names, r.Name)
		} else {
			skipped = append(skipped, r)
		}
	}
	if len(names) == 0 {
		return nil, cli.Usagef("%s has no function whose name begins with test: at its top, in a class Test..., or in a unittest.TestCase", file)
	}
	list, err := t.runEach(ctx, s, file, code, names, nil)
	return append(list, skipped...), err
}

// runPythonTest runs one test. If the test skips itself, skipped is the reason.
func (t *tester) runPythonTest(ctx context.Context, code []byte, name string) (result client.Result, skipped string, err error) {
	args, _ := json.Marshal([]string{name}) // encoding a string cannot fail
	result, err = t.runInFreshProject(ctx, code, "run", string(args))
	if err != nil {
		return result, "", err
	}
	err = json.Unmarshal(result.Value, &skipped)
	return result, skipped, err
}
