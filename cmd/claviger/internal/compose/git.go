package compose

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

func isInGitCheckout(dir string) bool {
	if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
		return true
	}
	parent := filepath.Dir(dir)
	return parent != dir && isInGitCheckout(parent)
}

// listGitFiles returns the selected files of a source, relative to dir, and for each whether Git sees its changes.
func listGitFiles(dir, source string, selection ...string) (map[string]bool, error) {
	var options []string
	if slices.Contains(selection, "--modified") { // only that reads the files
		var err error
		options, err = optionsWithoutFilters(dir)
		if err != nil {
			return nil, err
		}
	}
	out, err := runGit(dir, options, "ls-files", slices.Concat([]string{"-z", "-v"}, selection, []string{"--", source})...)
	if err != nil {
		return nil, err
	}
	files := map[string]bool{}
	for line := range strings.SplitSeq(out, "\x00") {
		// H is cached, and C is changed. Other tags mark files whose changes Git does not see, such as with --assume-unchanged.
		if tag, file, found := strings.Cut(line, " "); found {
			files[file] = tag == "H" || tag == "C"
		}
	}
	return files, nil
}

// emptyVariable serves --config-env, which unlike -c accepts a key with an equals sign.
const emptyVariable = "CLAVIGER_EMPTY"

// optionsWithoutFilters turns off the programs that Git would run to compare a file. Such a file may then count as changed.
func optionsWithoutFilters(dir string) (options []string, err error) {
	keys, err := runGit(dir, nil, "config", "-z", "--name-only", "--get-regexp", `^filter\.`)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 { // there is no such key
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for key := range strings.SplitSeq(strings.TrimSuffix(keys, "\x00"), "\x00") {
		options = append(options, "--config-env="+key+"="+emptyVariable)
	}
	return options, nil
}

// runGit runs a command in the checkout that contains dir. That may come from somebody else, so Git must start no program that
// its configuration names.
func runGit(dir string, options []string, command string, args ...string) (string, error) {
	always := []string{
		"--literal-pathspecs",
		"-c", "core.fsmonitor=false",
		"-c", "safe.bareRepository=explicit", // a tracked folder can look like a repository, with a configuration of its own
	}
	git := exec.Command("git", slices.Concat(always, options, []string{command}, args)...)
	git.Dir = dir
	git.Env = append(slices.DeleteFunc(git.Environ(), selectsRepository),
		"GIT_ALLOW_PROTOCOL=", // a partial clone would fetch a missing file, with the program that its remote names
		emptyVariable+"=",
	)
	var complaint strings.Builder
	git.Stderr = &complaint
	out, err := git.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w %.200s", command, err, complaint.String())
	}
	return string(out), nil
}

// selectsRepository matches the variables that Git sets for a hook. With them, it would take any folder for the top of the
// checkout, and miss the .gitignore files above it.
func selectsRepository(variable string) bool {
	name, _, _ := strings.Cut(variable, "=")
	return slices.Contains([]string{"GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE"}, name)
}
