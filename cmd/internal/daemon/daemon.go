// Package daemon is what the long-running binaries share: one YAML file on the command line, a logger, and a graceful stop
// at the end of the context.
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
	"github.com/claviger/claviger/internal/logqueue"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/redact"
)

// ErrConfig is [platform.ErrConfig].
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
	switch {
	case l.Format == "json", l.Format == "" && s.JSON, l.Format == "text" && s.JSON:
		options.ReplaceAttr = asText
		return logqueue.Limit(slog.NewJSONHandler(s.Err, options)), nil
	case l.Format == "", l.Format == "text":
		return logqueue.Limit(slog.NewTextHandler(s.Err, options)), nil
	}
	return nil, fmt.Errorf("%w: log.format %q: write text or json", ErrConfig, l.Format)
}

// text is a value of a log line that has a form for people, such as an id or an address.
type text struct{ fmt.Stringer }

func (t text) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// asText gives ids and addresses in JSON the form that they have everywhere else, so that a search finds them.
func asText(groups []string, a slog.Attr) slog.Attr {
	if a = redact.Attr(groups, a); a.Value.Kind() != slog.KindAny {
		return a
	}
	switch v := a.Value.Any().(type) {
	case json.Marshaler, encoding.TextMarshaler, error:
	case fmt.Stringer:
		a.Value = slog.AnyValue(text{v})
	}
	return a
}

// Config is a configuration that a daemon can be started with.
type Config interface {
	// Resolve checks the configuration and makes its paths absolute, relative ones starting from dir.
	Resolve(dir string) error
}

// Restricting is a Config with keys that restrict something. An empty value reads like a missing key. Released files may have one, so it is
// a warning.
type Restricting interface {
	RestrictingKeys() []string
}

// ErrEmptyValue is that warning.
var ErrEmptyValue = errors.New("the value is empty, so it restricts nothing; write a value, or leave the key out")

// emptyKeys returns the restricting keys that the file of a configuration has without a value.
func emptyKeys(name string, c any) []string {
	if r, ok := c.(Restricting); ok {
		return config.Empty(name, r.RestrictingKeys()...)
	}
	return nil
}

// Load reads the file strictly, resolves it, and returns the logger that its log section describes. Every fault of the file is wrong
// usage.
func Load[T any, P interface {
	*T
	Config
}](s *cli.Streams, name string, section func(*T) Log) (*T, *slog.Logger, error) {
	c, reread, err := config.Load[T](name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, cli.Usagef("%s does not exist; 'claviger sim init DIR' writes examples", name)
	}
	if err != nil {
		return nil, nil, &cli.UsageError{Err: err}
	}
	s.JSON = s.JSON || section(&c).Format == "json" // the last line, too, which says why the daemon ends
	dir, err := filepath.Abs(filepath.Dir(name))
	if err != nil {
		return nil, nil, err
	}
	if err := P(&c).Resolve(dir); err != nil {
		return nil, nil, cli.Usagef("%s: %w", name, err)
	}
	log, err := section(&c).Logger(s)
	if err != nil {
		return nil, nil, cli.Usagef("%s: %w", name, err)
	}
	for _, r := range reread {
		log.Warn("a string that looks like a number is read literally", "file", name, "value", r.String())
	}
	for _, key := range emptyKeys(name, &c) {
		log.Warn(ErrEmptyValue.Error(), "file", name, "key", key)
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

// Command returns the root command of a daemon: NAME CONFIG. Start blocks until ctx ends or the daemon fails. With --check the command calls
// check instead, which says what start would find wrong: see [Check]. A start that fails has the exit code of a check that fails.
func Command(s *cli.Streams, use, short, long, example string, start func(ctx context.Context, file string) error, check func(s *cli.Streams, file string) error) *cobra.Command {
	checks := false
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long, Example: example, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if checks {
				return check(s, args[0])
			}
			// Logrotate, closed terminals and a log whose reader has ended must not take a node and its keys away.
			signal.Ignore(syscall.SIGHUP, syscall.SIGPIPE)
			defer s.QueueLog()()
			err := start(cmd.Context(), args[0])
			if cmd.Context().Err() != nil {
				err = besidesStopping(err)
			} else if err != nil && check != nil && cli.Describe(err).Exit == cli.ExitFailed {
				err = blameConfig(err, func(quiet *cli.Streams) error { return check(quiet, args[0]) })
			}
			if err == nil {
				return nil
			}
			return ended{err}
		},
	}
	cmd.Flags().BoolVar(&checks, "check", false, "validate the configuration and the files that it names, then exit; uses no network and writes nothing")
	return cmd
}

// startFaults takes the report of a check that only asks what stops a start.
type startFaults struct{ strings.Builder }

// ErrNoCluster says that a binary was built without the id of its cluster.
var ErrNoCluster = errors.New("this binary pins no cluster")

// blameConfig makes err wrong usage if the check finds a fault, too. Another start would fail again, so systemd must not try one.
// The check does not run before the start, because a file may appear while a daemon waits.
func blameConfig(err error, check func(*cli.Streams) error) error {
	if errors.Is(err, enclave.ErrUnsupported) || errors.Is(err, ErrNoCluster) { // no configuration can mend the machine or the binary
		return err
	}
	var faults startFaults
	if !errors.Is(check(&cli.Streams{Out: &faults, Err: io.Discard}), cli.Ended(cli.ExitUsage)) {
		return err
	}
	return cli.Usagef("%w\n--check reports: %s", err, strings.TrimSpace(faults.String()))
}

// ended is why a daemon ends. In JSON it is a line of the log.
type ended struct{ error }

func (e ended) Unwrap() error { return e.error }

// Detail implements cli.Detailed.
func (e ended) Detail(f *cli.Failure) {
	f.Time, f.Level, f.Message = time.Now().Format(time.RFC3339Nano), slog.LevelError.String(), "ended"
}

// joined is the type of what errors.Join makes.
var joined = reflect.TypeOf(errors.Join(context.Canceled))

// besidesStopping returns what has gone wrong with a daemon that was told to stop: what is joined to the end of its context.
func besidesStopping(err error) error {
	if !errors.Is(err, context.Canceled) {
		return err
	}
	if reflect.TypeOf(err) != joined {
		return nil // told to stop, and stopped
	}
	var rest []error
	for _, e := range err.(interface{ Unwrap() []error }).Unwrap() {
		rest = append(rest, besidesStopping(e))
	}
	return errors.Join(rest...)
}
