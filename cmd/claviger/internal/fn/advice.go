package fn

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/redact"
)

// withAdvice appends a remedy to an error from the runtime. The CLI adds it, because the runtime does not know about
// command-line flags or project files. Other errors, and nil, are returned unchanged.
func (f *fnFlags) withAdvice(s *cli.Streams, err error) error {
	text := ""
	switch {
	case errors.Is(err, client.ErrProjectNotFound):
		text = "Deploy the project there, or specify the function host that has it with --host"
	case errors.Is(err, engine.ErrNoFunction):
		local := f.localCode(s)
		canCompare := local.code != nil && f.deployedHash != (client.CodeHash{})
		if canCompare && f.deployedHash != client.HashCode(local.code) {
			text = fmt.Sprintf(undeployedCode, f.repeatFlags())
		} else if len(local.exports) > 0 {
			text = "The project here exports " + strings.Join(local.exports, ", ")
		}
	case err != nil && refusedOrigin.MatchString(err.Error()):
		text = f.fetchAdvice(err.Error())
	case errors.Is(err, client.ErrCaller) && !f.hasCallerKey:
		text = "Call with --key and the file that the project's owner gave you"
	case errors.Is(err, client.ErrWrongRuntime):
		text = fmt.Sprintf(
			"Do not take a runtime from the host: whoever approves its policy can read the project. Ask approvers whom you trust for the policy's name, "+
				"and write the output of 'claviger policy show TEAM/NAME --constraint' into %s.\n"+
				"Then deploy again. Unless the host has migrated its projects to that policy, transfer the data with 'claviger fn move'",
			projectFile)
	}
	if text == "" {
		return err
	}
	return fmt.Errorf("%w\n%s", err, text)
}

// refusedOrigin matches the message with which the runtime blocks a function's request to a server. It must be
// recognised by its text, because it reaches the CLI only inside an exception or a log line.
var refusedOrigin = lazyregexp.New("(https?://[^\\s,]+)(, to which \\S+ redirects,)? has no [^\\n]*`fetch\\.(plain|private)`")

// fetchAdvice looks in an error message or log line for an origin that the runtime has blocked, and returns the 'claviger dev'
// flag that allows it. It returns "" if there is none, or if the cluster is not simulated, because on a real host the
// operator must allow the origin.
func (f *fnFlags) fetchAdvice(text string) string {
	match := refusedOrigin.FindStringSubmatch(text)
	if match == nil || !f.cluster.Simulated() {
		return ""
	}
	origin := match[1]
	return fmt.Sprintf("On your own machine, start the function host with 'claviger dev --fetch %s'", shellWord(origin))
}

// adviseOnLogs prints the result of fetchAdvice if a function has caught the error for a blocked origin and logged it.
func (f *fnFlags) adviseOnLogs(s *cli.Streams, logs []engine.LogLine) {
	if i := slices.IndexFunc(logs, func(line engine.LogLine) bool { return refusedOrigin.MatchString(line.Text) }); i >= 0 {
		warn(s, f.fetchAdvice(logs[i].Text))
	}
}

// withDevLimitAdvice appends the 'claviger dev' flags that would allow the limits that a project requests. It does so
// only for a simulated cluster, because on other hosts the operator sets the maximum limits.
func (f *fnFlags) withDevLimitAdvice(err error, l client.Limits) error {
	if !f.cluster.Simulated() {
		return err
	}
	flags := ""
	switch {
	case errors.Is(err, engine.ErrSnapshot):
		flags = " --snapshot 32MiB"
	case errors.Is(err, client.ErrQuota):
		sizes := []struct {
			name  string
			bytes int64
		}{
			{"memory", l.Memory},
			{"bundle", l.Bundle},
			{"arguments", l.Arguments},
			{"result", l.Result},
		}
		for _, size := range sizes {
			if size.bytes > 0 {
				flags += fmt.Sprintf(" --%s %dMiB", size.name, fnsettings.CeilMebibytes(size.bytes))
			}
		}
		if l.Time > 0 {
			flags += " --time " + l.Time.String()
		}
	}
	if flags == "" {
		return err
	}
	return fmt.Errorf("%w\nOn your own machine, start the function host with 'claviger dev%s'", err, flags)
}

// checkHostURL checks that text is a valid URL for a function host. The error begins with where, the name of the flag or
// setting.
func checkHostURL(where, text string) error {
	if isHTTPURL(text) {
		return nil
	}
	text = redact.URL(text)
	if !strings.Contains(text, "://") {
		return cli.Usagef("%s: %.80q is not a valid URL: write http://%s", where, text, strings.TrimLeft(text, "/"))
	}
	return cli.Usagef("%s: %.80q is not a valid URL of a function host: use the form %s", where, text, fnsettings.DefaultHost)
}

// isHTTPURL reports whether text is an http or https URL with a host.
func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != ""
}

// noArguments rejects positional arguments. If the only argument is a project directory, the error suggests --dir.
func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) == 1 {
		if _, err := os.Stat(filepath.Join(args[0], projectFile)); err == nil {
			return cli.Usagef("specify the project's directory with a flag: --dir %s", shellWord(args[0]))
		}
	}
	return cobra.NoArgs(cmd, args)
}

// warnOfMissingFunctions prints a warning for each function that the settings name but the code does not export.
// Without it, a scheduled call of such a function would fail unnoticed.
func (c *fnCode) warnOfMissingFunctions(s *cli.Streams, settings client.Settings) {
	warnIfMissing := func(key, function string) {
		if len(c.exports) > 0 && !s.JSON && !slices.Contains(c.exports, function) {
			fmt.Fprintf(s.Err, "warning: %s: %s names the function %s, and the code exports %s\n", projectFile, key, function, strings.Join(c.exports, ", "))
		}
	}
	for _, schedule := range settings.Schedules {
		warnIfMissing("schedules", schedule.Function)
	}
	for _, caller := range settings.Callers {
		for _, function := range caller.Functions {
			warnIfMissing("callers", function)
		}
	}
}
