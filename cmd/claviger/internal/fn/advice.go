package fn

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/redact"
)

// advise adds to a refusal of a runtime what helps, as somebody types it. The runtime knows neither flags nor files.
func (f *fnFlags) advise(s *cli.Streams, err error) error {
	text := ""
	switch {
	case errors.Is(err, client.ErrProjectNotFound):
		text = "Deploy the project there, or specify the function host that has it with --host"
	case errors.Is(err, engine.ErrNoFunction):
		if here := f.localCode(s); here.code != nil && f.deployed != (client.CodeHash{}) && f.deployed != client.HashCode(here.code) {
			text = fmt.Sprintf(undeployedCode, f.again())
		} else if len(here.exports) > 0 {
			text = "The project here exports " + strings.Join(here.exports, ", ")
		}
	case err != nil && refusedOrigin.MatchString(err.Error()):
		text = f.fetchAdvice(err.Error())
	case errors.Is(err, client.ErrCaller) && !f.keyed:
		text = "Call with --key and the file that the project's owner gave you"
	case errors.Is(err, client.ErrWrongRuntime):
		text = fmt.Sprintf("If you accept the host's runtime, write it into %s and deploy again. Unless the host has migrated its projects to that policy, transfer the data with 'claviger fn move'", projectFile)
	}
	if text == "" {
		return err
	}
	return fmt.Errorf("%w\n%s", err, text)
}

// refusedOrigin matches the runtime's refusal of a server. It arrives only as the text of an exception or of a log line.
var refusedOrigin = regexp.MustCompile("(https?://[^\\s,]+)(, to which \\S+ redirects,)? has no [^\\n]*`fetch\\.(plain|private)`")

// fetchAdvice names the flag of 'claviger dev' that takes the place of an operator's setting, if the text asks for one.
func (f *fnFlags) fetchAdvice(text string) string {
	m := refusedOrigin.FindStringSubmatch(text)
	if m == nil || !f.cluster.Simulated() {
		return ""
	}
	return fmt.Sprintf("On your own machine, start the function host with 'claviger dev --fetch %s'", shellWord(m[1]))
}

// adviseOnLogs is for a function that has caught the refusal of a server, and logged it.
func (f *fnFlags) adviseOnLogs(s *cli.Streams, logs []engine.LogLine) {
	if i := slices.IndexFunc(logs, func(line engine.LogLine) bool { return refusedOrigin.MatchString(line.Text) }); i >= 0 {
		warn(s, f.fetchAdvice(logs[i].Text))
	}
}

// allowance says how 'claviger dev' allows what a project asks for. On other hosts their operators decide.
func (f *fnFlags) allowance(err error, l client.Limits) error {
	if !f.cluster.Simulated() {
		return err
	}
	flags := ""
	switch {
	case errors.Is(err, engine.ErrSnapshot):
		flags = " --snapshot 32MiB"
	case errors.Is(err, client.ErrQuota):
		for _, size := range []struct {
			name  string
			bytes int64
		}{{"memory", l.Memory}, {"bundle", l.Bundle}, {"arguments", l.Arguments}, {"result", l.Result}} {
			if size.bytes > 0 {
				flags += fmt.Sprintf(" --%s %dMiB", size.name, mebibytes(size.bytes))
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

// mebibytes rounds up.
func mebibytes(n int64) int { return int((n + 1<<20 - 1) >> 20) }

// hostURL checks the address of a function host.
func hostURL(where, text string) error {
	u, err := url.Parse(text)
	if err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" {
		return nil
	}
	if text = redact.URL(text); !strings.Contains(text, "://") {
		return cli.Usagef("%s: %.80q is not a valid URL: write http://%s", where, text, strings.TrimLeft(text, "/"))
	}
	return cli.Usagef("%s: %.80q is not a valid URL of a function host: use the form %s", where, text, DefaultHost)
}

// noArguments is for commands about the project in --dir.
func noArguments(cmd *cobra.Command, args []string) error {
	if len(args) == 1 {
		if _, err := os.Stat(filepath.Join(args[0], projectFile)); err == nil {
			return cli.Usagef("specify the project's directory with a flag: --dir %s", shellWord(args[0]))
		}
	}
	return cobra.NoArgs(cmd, args)
}

// DevLimits are flags of 'claviger dev' that have the names and the values of a project's limits.
type DevLimits struct {
	fnLimits
	snapshot, storage string
}

func (l *DevLimits) Register(cmd *cobra.Command) {
	for _, f := range []struct {
		to         *string
		name, text string
	}{
		{&l.Memory, "memory", "maximum for a project's limits.memory, a `size` such as 256MiB"},
		{&l.Time, "time", "maximum for a project's limits.time, a `duration` such as 30s"},
		{&l.Bundle, "bundle", "maximum for a project's limits.bundle, a `size`"},
		{&l.Arguments, "arguments", "maximum for a project's limits.arguments, a `size`"},
		{&l.Result, "result", "maximum for a project's limits.result, a `size`"},
		{&l.snapshot, "snapshot", "`size` that a bundle may leave in memory once it is evaluated; default 24MiB"},
		{&l.storage, "storage", "`size` of one project's data; default 64MiB"},
	} {
		cmd.Flags().StringVar(f.to, f.name, "", f.text)
	}
}

// Parse returns what projects may ask for, and the other two in MiB.
func (l *DevLimits) Parse() (most client.Limits, snapshot, storage int, err error) {
	if most, err = l.fnLimits.parse("claviger dev"); err != nil {
		return most, 0, 0, err
	}
	for _, f := range []struct {
		name, text string
		most       int
		to         *int
	}{{"snapshot", l.snapshot, 64, &snapshot}, {"storage", l.storage, 16 << 10, &storage}} {
		if f.text == "" {
			continue
		}
		n, err := parseSize(f.text)
		if err != nil {
			return most, 0, 0, cli.Usagef("--%s: %w", f.name, err)
		}
		if *f.to = mebibytes(n); *f.to > f.most {
			return most, 0, 0, cli.Usagef("--%s: at most %dMiB", f.name, f.most)
		}
	}
	if _, err := (client.Settings{Limits: most}).Encode(); err != nil {
		return most, 0, 0, cli.Usagef("%s", strings.TrimPrefix(err.Error(), client.ErrFormat.Error()+": "))
	}
	return most, snapshot, storage, nil
}

// missing warns of functions that the settings name and the code does not export: schedules would fail, and nobody would look.
func (c *fnCode) missing(s *cli.Streams, settings client.Settings) {
	warn := func(key, function string) {
		if len(c.exports) > 0 && !s.JSON && !slices.Contains(c.exports, function) {
			fmt.Fprintf(s.Err, "warning: %s: %s names the function %s, and the code exports %s\n", projectFile, key, function, strings.Join(c.exports, ", "))
		}
	}
	for _, schedule := range settings.Schedules {
		warn("schedules", schedule.Function)
	}
	for _, caller := range settings.Callers {
		for _, function := range caller.Functions {
			warn("callers", function)
		}
	}
}
