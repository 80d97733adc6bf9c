// Package daemon contains what the long-running binaries share: a YAML file named on the command line, a logger, --check,
// and a graceful stop when the context ends.
package daemon

import (
	"context"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/logqueue"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
)

// ErrConfig marks a fault in a configuration. It is the same error as [platform.ErrConfig].
var ErrConfig = platform.ErrConfig

// Log is the log section of a configuration.
type Log struct {
	Level  string `yaml:"level"`  // debug, info (the default), warn or error
	Format string `yaml:"format"` // text (the default) or json; --json forces json
}

// Logger returns the logger that the section describes, writing to standard error.
func (l Log) Logger(s *cli.Streams) (*slog.Logger, error) {
	var level slog.Level
	switch l.Level {
	case "", "info":
	case "debug", "warn", "error":
		if err := level.UnmarshalText([]byte(l.Level)); err != nil {
			return nil, err
		}
	default:
		return nil, fmt.Errorf("%w: log.level %q: write debug, info, warn or error", ErrConfig, l.Level)
	}
	options := &slog.HandlerOptions{Level: level, ReplaceAttr: redact.Attr}
	isText := l.Format == "" || l.Format == "text"
	if !isText && l.Format != "json" {
		return nil, fmt.Errorf("%w: log.format %q: write text or json", ErrConfig, l.Format)
	}
	if isText && !s.JSON {
		return logqueue.Limit(slog.NewTextHandler(s.Err, options)), nil
	}
	options.ReplaceAttr = stringersAsText
	return logqueue.Limit(slog.NewJSONHandler(s.Err, options)), nil
}

// stringerText makes the JSON log handler encode a value, such as an id or an address, by its String method.
type stringerText struct{ fmt.Stringer }

func (t stringerText) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// stringersAsText redacts an attribute of a JSON log. It also gives ids and addresses the same text form that they have
// everywhere else, so that a search finds them.
func stringersAsText(groups []string, a slog.Attr) slog.Attr {
	a = redact.Attr(groups, a)
	if a.Value.Kind() != slog.KindAny {
		return a
	}
	switch v := a.Value.Any().(type) {
	case json.Marshaler, encoding.TextMarshaler, error: // these already have a suitable form
	case fmt.Stringer:
		a.Value = slog.AnyValue(stringerText{v})
	}
	return a
}

// Config is a configuration that a daemon can be started with.
type Config interface {
	// Resolve validates the configuration and makes its paths absolute. Relative paths start at dir.
	Resolve(dir string) error
}

// Restricting is a Config with keys that restrict something. An empty value for such a key decodes like a missing key, and
// so restricts nothing. That causes only a warning, because files for earlier software releases may contain such values.
type Restricting interface {
	RestrictingKeys() []string
}

// ErrEmptyValue is the warning about an empty value for a key of a Restricting configuration.
var ErrEmptyValue = errors.New("the value is empty, so it restricts nothing; write a value, or leave the key out")

// emptyKeys returns the keys that appear in the configuration file without a value, out of those that c lists as restricting.
// It returns nil unless c implements Restricting.
func emptyKeys(file string, c any) []string {
	if r, ok := c.(Restricting); ok {
		return config.Empty(file, r.RestrictingKeys()...)
	}
	return nil
}

// Load reads a configuration file strictly into a T, and calls its Resolve method. It also returns a logger, which it builds from
// the Log settings that logSectionOf finds in the configuration. Every fault in the file is a usage error.
func Load[T any, P interface {
	*T
	Config
}](s *cli.Streams, file string, logSectionOf func(*T) Log) (*T, *slog.Logger, error) {
	c, reread, err := config.Load[T](file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, cli.Usagef("%s does not exist; 'claviger sim init DIR' writes examples", file)
	}
	if err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	s.JSON = s.JSON || logSectionOf(&c).Format == "json" // the error with which the daemon exits must be JSON too
	dir, err := filepath.Abs(filepath.Dir(file))
	if err != nil {
		return nil, nil, err
	}
	if err := P(&c).Resolve(dir); err != nil {
		return nil, nil, cli.Usagef("%s: %w", file, err)
	}
	log, err := logSectionOf(&c).Logger(s)
	if err != nil {
		return nil, nil, cli.Usagef("%s: %w", file, err)
	}
	for _, r := range reread {
		log.Warn("a string that looks like a number is read literally", "file", file, "value", r.String())
	}
	for _, key := range emptyKeys(file, &c) {
		log.Warn(ErrEmptyValue.Error(), "file", file, "key", key)
	}
	return &c, log, nil
}

// Path makes a configured path absolute.
func Path(key, path, dir string) (string, error) {
	if path == "" {
		return "", At(key, fmt.Errorf("%w: %s is missing; write a path", ErrConfig, key))
	}
	if filepath.IsAbs(path) {
		return path, nil
	}
	return filepath.Join(dir, path), nil
}

// DataPath is Path for the setting "data". Under EGo, it refuses a directory in the enclave's memory.
func DataPath(path, dir string) (string, error) {
	path, err := Path("data", path, dir)
	if err != nil {
		return "", err
	}
	if err := durable.CheckOnDisk(path); err != nil {
		return "", At("data", fmt.Errorf("%w: data: %w", ErrConfig, err))
	}
	return path, nil
}

// Address checks a configured host:port.
func Address(key, value string) error {
	host, port, err := net.SplitHostPort(value)
	if err != nil || port == "" || len(value) > 256 || strings.ContainsAny(host, " \t") {
		return At(key, fmt.Errorf("%w: %s %q is not host:port", ErrConfig, key, redact.URL(value)))
	}
	if _, err := net.LookupPort("tcp", port); err != nil {
		return At(key, fmt.Errorf("%w: %s %q has an invalid port: write a number up to 65535", ErrConfig, key, redact.URL(value)))
	}
	return nil
}

// Command returns the root command of a daemon, whose only argument is the configuration file. It takes two callbacks:
//   - start runs the daemon, and blocks until ctx ends or the daemon fails.
//   - check validates the configuration; see [Check]. With --check, it runs instead of start. It also runs after start has
//     failed, and if it then finds a fault, the command exits with a usage error.
func Command(
	s *cli.Streams, use, short, long, example string,
	start func(ctx context.Context, file string) error,
	check func(s *cli.Streams, file string) error,
) *cobra.Command {
	checkOnly := false
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long, Example: example, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if checkOnly {
				return check(s, args[0])
			}
			// Logrotate, a closed terminal or a broken log pipe must not kill a node, whose keys are only in memory.
			signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE)
			restoreLog := s.QueueLog()
			defer restoreLog()

			ctx := cmd.Context()
			if !receivesSignals {
				var stopWatching context.CancelFunc
				ctx, stopWatching = withStopFile(ctx, filepath.Join(filepath.Dir(args[0]), stopFileName))
				defer stopWatching()
			}

			err := start(ctx, args[0])
			canCheck := check != nil && !awaitsConfig(cmd, args[0])
			if ctx.Err() != nil {
				err = withoutCancellation(err)
			} else if err != nil && canCheck && cli.Describe(err).Exit == cli.ExitFailed {
				err = blameConfig(err, func(quiet *cli.Streams) error { return check(quiet, args[0]) })
			}
			if err == nil {
				return nil
			}
			return exitError{err}
		},
	}
	cmd.Flags().BoolVar(&checkOnly, "check", false,
		"validate the configuration and the files that it names, then exit; uses no network and writes nothing")
	return cmd
}

// awaitsConfig reports whether a daemon runs with --setup, and has not received its configuration yet. The missing file is
// then no fault.
func awaitsConfig(cmd *cobra.Command, file string) bool {
	setup, _ := cmd.Flags().GetBool("setup") // not every daemon has this flag
	_, err := os.Stat(file)
	return setup && errors.Is(err, fs.ErrNotExist)
}

// A daemon's check runs in two situations: for --check, and after a failed start (see blameConfig). After a failed start, it
// must report only the faults that can make a start fail. The check is a callback that receives only its streams and the
// file, so blameConfig signals that situation by passing a *failedStartOutput as the standard output.

// failedStartOutput collects the report of a check that runs after a failed start.
type failedStartOutput struct{ strings.Builder }

// runsAfterFailedStart reports whether a check with these streams was called by blameConfig, and not for --check.
func runsAfterFailedStart(s *cli.Streams) bool {
	_, marked := s.Out.(*failedStartOutput)
	return marked
}

// ErrNoCluster says that a binary was built without the id of its cluster.
var ErrNoCluster = errors.New("this binary pins no cluster")

// blameConfig turns the error of a failed start into a usage error, if the check also finds a fault in the configuration.
// Another start would fail again, so systemd must not attempt one. The check runs after the start and not before, because
// a missing file may appear while the daemon waits.
func blameConfig(err error, check func(*cli.Streams) error) error {
	if errors.Is(err, enclave.ErrUnsupported) || errors.Is(err, ErrNoCluster) { // the machine or the binary is at fault
		return err
	}
	var output failedStartOutput
	checkErr := check(&cli.Streams{Out: &output, Err: io.Discard})
	foundFaults := errors.Is(checkErr, cli.Ended(cli.ExitUsage)) // Check returns this error after it has printed faults
	if !foundFaults {
		return err
	}
	return cli.Usagef("%w\n--check reports: %s", err, strings.TrimSpace(output.String()))
}

// exitError is the error with which a daemon exits. In JSON, it has the fields of a log line.
type exitError struct{ error }

func (e exitError) Unwrap() error { return e.error }

// Detail implements cli.Detailed.
func (e exitError) Detail(f *cli.Failure) {
	f.Time = time.Now().Format(time.RFC3339Nano)
	f.Level = slog.LevelError.String()
	f.Message = "ended"
}

// joinErrorType is the type of the errors that errors.Join returns.
var joinErrorType = reflect.TypeOf(errors.Join(context.Canceled))

// withoutCancellation removes context.Canceled from the error of a daemon that was told to stop. It keeps any other errors
// that were joined to it.
func withoutCancellation(err error) error {
	if !errors.Is(err, context.Canceled) {
		return err
	}
	if reflect.TypeOf(err) != joinErrorType {
		return nil // a normal shutdown
	}
	var rest []error
	for _, e := range err.(interface{ Unwrap() []error }).Unwrap() {
		rest = append(rest, withoutCancellation(e))
	}
	return errors.Join(rest...)
}
