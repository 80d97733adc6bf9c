package operate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
)

// hookGrace is the time that an interrupted hook gets to clean up, for example to release a lock on OpenTofu's state.
const hookGrace = 20 * time.Second

// runHook restarts a machine by running the hook. Without a hook, it asks the operator to do so. The hook is run directly
// and not through a shell, so names and addresses are never interpreted.
func (a *applier) runHook(ctx context.Context, hook string, m *machine) error {
	if hook == "" {
		a.Streams.Notice(fmt.Sprintf("restart %s at %s now, as the plan says, and keep its data disk. This command waits up to %s", m, m.Host, a.Timeout))
		return nil
	}
	program, err := filepath.Abs(cli.Below(a.Dir, hook))
	if err != nil {
		return err
	}
	kind := manageapi.KindNode
	if m.Functions {
		kind = manageapi.KindFunctions
	}
	ctx, cancel := context.WithTimeout(ctx, a.hookTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, m.Name, m.Host, kind)
	cmd.Dir = a.Dir
	cmd.Env = hookEnvironment(a.Streams.Env)
	cmd.Stdout = a.Streams.Err
	cmd.Stderr = a.Streams.Err
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = min(hookGrace, a.hookTimeout)
	err = cmd.Run()
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("the hook did not finish within %s, and was interrupted. Check with your provider whether the machine is still restarting",
			a.hookTimeout)
	case err != nil && !errors.Is(err, exec.ErrWaitDelay): // a hook may leave a VM running that holds its output open
		return fmt.Errorf("the hook failed: %w", err)
	}
	return nil
}

// hookEnvironment returns env without connect.ClusterVariable. The variable may name a cluster other than the one being
// applied, and a claviger command in the hook would prefer that cluster to the cluster.json in its working directory.
func hookEnvironment(env []string) []string {
	selectsCluster := func(variable string) bool { return strings.HasPrefix(variable, connect.ClusterVariable+"=") }
	return slices.DeleteFunc(slices.Clone(env), selectsCluster)
}

// checkHooks fails if a hook cannot be started. Without this check, the mistake would show only after a node has got its new
// settings.
func (d *desiredState) checkHooks() (err error) {
	for _, hook := range []struct{ key, path string }{{"reboot", d.spec.Hooks.Reboot}, {"replace", d.spec.Hooks.Replace}} {
		if hook.path == "" {
			continue
		}
		if problem := checkHook(d.Dir, hook.path, d.Streams.Env); problem != nil {
			err = errors.Join(err, fmt.Errorf("hooks.%s: %w", hook.key, problem))
		}
	}
	return err
}

// maxFirstLine is how much of a hook is read to find its interpreter.
const maxFirstLine = 512

// checkHook checks a hook without running it. The argument env is the environment that it would run in.
func checkHook(dir, hook string, env []string) error {
	program, err := filepath.Abs(cli.Below(dir, hook))
	if err != nil {
		return err
	}
	_, err = exec.LookPath(program)
	isMissing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, exec.ErrNotFound)
	switch {
	case isMissing && strings.ContainsAny(hook, " \t\n"):
		return fmt.Errorf("there is no program named %q. A hook is a path without arguments, so put the command line into a script", hook)
	case isMissing:
		return fmt.Errorf("%s does not exist. Write the path of a program, relative to the cluster folder, or remove the hook to restart machines by hand",
			program)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%s is not executable. Allow that with 'chmod +x'", program)
	case err != nil:
		return err
	case runtime.GOOS == "windows": // the extension selects the interpreter
		return nil
	}

	start, err := durable.ReadStart(program, maxFirstLine)
	if errors.Is(err, fs.ErrPermission) {
		return nil // a binary need not be readable
	}
	if err != nil {
		return err
	}
	if err := checkInterpreter(start, dir, env); err != nil {
		return fmt.Errorf("%s %w", program, err)
	}
	return nil
}

// checkInterpreter checks the first line of a script. Its error continues a sentence that begins with the script's name.
func checkInterpreter(start []byte, dir string, env []string) error {
	for _, mark := range []string{"\xef\xbb\xbf", "\xff\xfe", "\xfe\xff"} {
		if bytes.HasPrefix(start, []byte(mark)) {
			return errors.New("begins with a byte order mark. Save it as UTF-8 without one")
		}
	}
	firstLine, _, _ := strings.Cut(string(start), "\n")
	command, isScript := strings.CutPrefix(firstLine, "#!")
	if !isScript && bytes.Contains(start, []byte{0}) {
		return nil // a binary
	}
	words := strings.Fields(command)
	if !isScript || len(words) == 0 {
		return errors.New("does not name its interpreter. Begin it with a line such as #!/bin/sh")
	}
	if strings.Contains(command, "\r") {
		return errors.New("has Windows line ends (CRLF). Save it with LF line ends")
	}

	if !isProgram(dir, words[0]) {
		return fmt.Errorf("needs the interpreter %+q, which is not installed. Install it, or correct the first line", words[0])
	}
	// A first line such as "#!/usr/bin/env bash" looks up the interpreter in PATH. Options, assignments and paths after env
	// are not checked.
	searchesPath := filepath.Base(words[0]) == "env" && len(words) > 1 && !strings.HasPrefix(words[1], "-") && !strings.ContainsAny(words[1], "=/")
	if searchesPath && isMissingFromPath(dir, words[1], env) {
		return fmt.Errorf("needs the interpreter %+q, which is not in PATH. Install it, or correct the first line", words[1])
	}
	return nil
}

// isProgram reports whether a path, which may be relative to dir, names an executable file.
func isProgram(dir, path string) bool {
	program, err := filepath.Abs(cli.Below(dir, path))
	if err != nil {
		return false
	}
	_, err = exec.LookPath(program)
	return err == nil
}

// isMissingFromPath reports whether env has a PATH, and none of its directories has the program.
func isMissingFromPath(dir, name string, env []string) bool {
	for _, variable := range slices.Backward(env) {
		if list, isPath := strings.CutPrefix(variable, "PATH="); isPath {
			hasProgram := func(entry string) bool { return isProgram(dir, filepath.Join(entry, name)) }
			return !slices.ContainsFunc(filepath.SplitList(list), hasProgram)
		}
	}
	return false
}
