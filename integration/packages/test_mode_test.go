//go:build linux

package packages

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// project is a user's folder with both packages. Its processes work in dir, and have tmp as their temporary folder.
type project struct {
	*site
	dir, tmp string
}

func newProject(t testing.TB) *project {
	p := &project{dir: t.TempDir(), tmp: t.TempDir()}
	p.site = &site{t: t, env: append(userEnvironment(t), "TMPDIR="+p.tmp, "PROJECT="+p.dir, "CHECKOUT="+harness.Checkout())}
	p.run(`mkdir "$PROJECT/node_modules" && ln -s "$CHECKOUT/clients/node" "$PROJECT/node_modules/claviger"`)
	return p
}

// leftovers returns an error that names the project's processes and temporary clusters.
func (p *project) leftovers() error {
	found, _ := filepath.Glob(p.tmp + "/claviger-*") // the patterns are valid
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		if dir, _ := os.Readlink(process + "/cwd"); dir == p.dir {
			command, _ := os.ReadFile(process + "/cmdline")
			found = append(found, string(bytes.ReplaceAll(command, []byte{0}, []byte{' '})))
		}
	}
	if len(found) > 0 {
		return fmt.Errorf("left behind: %q", found)
	}
	return nil
}

// These tests use the same state twice. With $HANG, they then wait to be killed.
const (
	pythonTests = `import os, time, pytest, claviger.testing
@pytest.mark.parametrize("run", [1, 2])
def test_counter(tmp_path, run):
    keys = claviger.testing.keys()
    assert keys.update_state("counter", claviger.File(tmp_path / "state"), lambda old: old + b"x") == b"x"
    if "HANG" in os.environ:
        open("hanging", "w").close()
        time.sleep(600)
`
	nodeTests = `import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { file } from 'claviger';
import * as testing from 'claviger/testing';
for (const run of [1, 2]) test('counter', async () => {
	const keys = await testing.keys();
	assert.equal(String(await keys.updateState('counter', file(keys.name), (old) => old + 'x')), 'x');
	if (process.env.HANG) await new Promise((resolve) => { writeFileSync('hanging', ''); setTimeout(resolve, 600_000); });
});
`
)

func newProjectWithTests(t *testing.T) *project {
	p := newProject(t)
	writeFile(t, p.dir+"/test_main.py", pythonTests)
	writeFile(t, p.dir+"/main.test.mjs", nodeTests)
	return p
}

var runners = map[string]string{
	"pytest":    debianPython + " -m pytest -q",
	"node":      "node --test",
	"under dev": "claviger dev -- node --test",
}

func TestNothingOutlivesTheTests(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for name, runner := range runners {
		t.Run(name, func(t *testing.T) {
			p := newProjectWithTests(t)
			// The variables of another agent, which could be a real one, must not be used.
			p.with("CLAVIGER_AGENT=http://"+harness.Address(t), "CLAVIGER_CLUSTER=missing").run(`cd "$PROJECT"; ` + runner)
			if err := p.leftovers(); err != nil {
				t.Errorf("after a normal end: %v", err)
			}

			cmd := p.with("HANG=1").command(`cd "$PROJECT"; exec ` + runner)
			cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
			tests := harness.Start(t, name, cmd)
			harness.Eventually(t, func() error { _, err := os.Stat(p.dir + "/hanging"); return err })
			if p.leftovers() == nil {
				t.Fatal("control: the running tests are not found")
			}
			tests.Kill()
			harness.Eventually(t, p.leftovers)
		})
	}
}

func TestDevCommand(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := newProject(t)
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"-- sh -c 'echo out; exit 7'", 7, "out"},
		{"-- no-such-program", 2, "cannot be run"},
		{"true", 2, "write -- before"},
		{"--", 2, "is missing"},
		{"--fresh -- true", 2, "--fresh has no effect"},
	} {
		cmd := p.command(`cd "$PROJECT"; claviger dev ` + c.args)
		out, _ := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), c.says) {
			t.Errorf("dev %s: exit code %d, output %q; want %d and %q", c.args, cmd.ProcessState.ExitCode(), out, c.code, c.says)
		}
		if err := p.leftovers(); err != nil {
			t.Errorf("dev %s: %v", c.args, err)
		}
	}
}

func TestTestsWithoutTheProgram(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := newProjectWithTests(t)
	for _, runner := range []string{runners["pytest"], must(exec.LookPath("node"))(t) + " --test"} {
		out, err := p.with("PATH=" + p.tmp).command(`cd "$PROJECT"; ` + runner).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "unavailable: tests need the program claviger") {
			t.Errorf("%s ends with %v:\n%s", runner, err, out)
		}
	}
}

// The service and the function each have a test_main.py, and import their own module claviger. The function's packages have the other one too.
func TestProjectWithAServiceAndAFunction(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	p := newProjectWithTests(t)
	p.site = p.with("CLAVIGER_PYTHON="+pythontest.Folder(t), "PYTHONPATH="+p.dir+"/notes/packages")
	p.run(`cd "$PROJECT"; claviger fn init notes --python
		` + debianPython + ` -m pip install --quiet --no-index --no-compile --target notes/packages "$CHECKOUT/clients/python"`)
	for _, runner := range []string{runners["pytest"], "claviger fn test --dir notes"} {
		if out := p.run(`cd "$PROJECT"; ` + runner); !strings.Contains(out, "2 passed") {
			t.Errorf("%s: want 2 passed tests, got:\n%s", runner, out)
		}
	}
}
