package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/interrupt"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Exit codes of every binary.
const (
	ExitDone    = 0
	ExitFailed  = 1 // the operation was refused, or failed
	ExitUsage   = 2 // the command line or a configuration file is wrong; nothing was attempted
	ExitFinal   = 3 // a daemon must not be restarted until an operator has intervened
	ExitPending = 4 // a change is planned, or others must sign it
)

// Streams contains a command's environment and standard streams. Commands use it instead of reading os.Stdin, os.Args or
// the process's environment themselves.
type Streams struct {
	Env  []string
	In   io.Reader
	Out  io.Writer
	Err  io.Writer
	JSON bool // set by --json

	noticed *textSet   // the texts that Notice has printed; set by Run
	piped   *pipedKeys // what ReadKeyText has taken from pipes; set by Run
}

// Getenv returns the value of an environment variable, or "" if it is not set.
func (s *Streams) Getenv(name string) string {
	value, _ := s.LookupEnv(name)
	return value
}

// LookupEnv is like Getenv, but tells an empty variable from one that is not set.
func (s *Streams) LookupEnv(name string) (string, bool) {
	for _, pair := range slices.Backward(s.Env) {
		if value, found := strings.CutPrefix(pair, name+"="); found {
			return value, true
		}
	}
	return "", false
}

// UsageError marks an error as a mistake in the command line or the configuration. It causes exit code 2.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }
func (e *UsageError) Unwrap() error { return e.Err }

// FinalError marks an error that restarting the daemon will not fix. It causes exit code 3.
type FinalError struct{ Err error }

func (e *FinalError) Error() string { return e.Err.Error() }
func (e *FinalError) Unwrap() error { return e.Err }

// Usagef returns a UsageError. Its message should tell the user what to do.
func Usagef(format string, args ...any) error { return &UsageError{fmt.Errorf(format, args...)} }

// Ended is an error that makes the command exit with the given code, without printing a message. A command uses it to pass
// on the exit code of a program that it has run.
type Ended int

func (e Ended) Error() string { return fmt.Sprintf("the program ended with exit code %d", int(e)) }

// Main calls run with the process's arguments, environment and streams, and exits with the code that run returns. SIGINT,
// SIGTERM and SIGHUP cancel the context.
func Main(run func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int) {
	stops := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // under nohup, SIGHUP stays ignored
		stops = append(stops, syscall.SIGHUP)
	}
	ctx, stop := interrupt.Context(func() { fmt.Fprintln(os.Stderr, interrupt.Notice) }, stops...)
	code := run(ctx, os.Args[1:], os.Environ(), os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// Run executes the command tree below root with args, prints the error if there is one, and returns the exit code. It adds
// the flags --json and --version. Any error that occurs before a command starts counts as wrong usage.
func Run(ctx context.Context, root *cobra.Command, s *Streams, args []string) int {
	started := false // set once the command line is parsed and the command is about to run
	s.noticed = &textSet{texts: map[string]bool{}}
	s.piped = &pipedKeys{texts: map[string][]byte{}}
	out := &resultWriter{w: s.Out}
	s.Out = out
	s.Err = &lockedWriter{w: s.Err}

	root.SilenceErrors = true
	root.SilenceUsage = true
	root.PersistentFlags().BoolVar(&s.JSON, "json", false, "print results and errors as JSON")
	root.PersistentPreRun = func(cmd *cobra.Command, _ []string) {
		started = true
		cmd.Flags().Visit(func(f *pflag.Flag) {
			if v, ok := f.Value.(*overridableValue); ok && v.overridden {
				s.Notice("warning: --" + f.Name + " is given more than once, and only its last value is used")
			}
			// If a flag directs a file to standard output, print the result on standard error, so that they do not mix.
			if IsStdout(f.Value.String()) {
				out.w = s.Err
			}
		})
	}
	root.SetFlagErrorFunc(flagError)
	root.SetArgs(args)
	root.SetIn(s.In)
	root.SetOut(s.Out)
	root.SetErr(s.Err)
	addStrictChecks(root)
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // the shell is asking for completions
		addCompletions(root)
	}
	addVersionSupport(root, slices.Contains(args, "--json"))

	cmd, err := executeCommand(ctx, root, s, args)
	_, isUsage := errors.AsType[*UsageError](err)
	if out.err != nil && (err == nil || !started) {
		err = out.err // the result or the help text could not be written
	} else if err != nil && !started && !isUsage {
		err = &UsageError{err}
	}
	if err == nil {
		return ExitDone
	}
	if code, ok := errors.AsType[Ended](err); ok {
		return int(code)
	}
	s.JSON = s.JSON || (!started && slices.Contains(args, "--json")) // parsing may have failed before it reached --json
	return s.reportError(cmd, redact.Error(err, possibleURLs(args)...))
}

// executeCommand runs the command that args select. It also handles two cases in which cobra reports success without having
// run a command.
func executeCommand(ctx context.Context, root *cobra.Command, s *Streams, args []string) (*cobra.Command, error) {
	cmd, err := root.ExecuteContextC(ctx)
	if err != nil {
		return cmd, err
	}
	if !cmd.Runnable() { // for a mistyped subcommand such as 'completion bsh', cobra only prints the help
		if err := NoCommand(cmd, cmd.Flags().Args()); err != nil {
			return cmd, err
		}
	}
	if cmd != root && cmd.Flags().Changed("version") && slices.Contains(args, "-v") {
		s.Notice("warning: -v means --version, so the command has not run")
	}
	return cmd, nil
}

// IsStdout reports whether a file name stands for standard output.
func IsStdout(name string) bool {
	return name == "/dev/stdout" || name == "/dev/fd/1" || name == "/proc/self/fd/1"
}

// holderName matches the holders of 'key inventory' that commands take, and that look like USER:PASSWORD@HOST.
var holderName = lazyregexp.New(`^(disk:\S+@[0-9a-f-]{36}(/[0-9a-f]{8}(\+integrity)?|/was-copied)?|asked:\S+@[0-9a-f]{8})$`)

// possibleURLs returns the arguments that may be URLs, whose credentials must be redacted from errors. Of an argument
// --flag=value, it returns only the value.
func possibleURLs(args []string) (list []string) {
	for _, arg := range args {
		if strings.HasPrefix(arg, "-") {
			_, arg, _ = strings.Cut(arg, "=")
		}
		if !json.Valid([]byte(arg)) && !holderName.MatchString(arg) { // neither is a URL
			list = append(list, arg)
		}
	}
	return list
}

// Group returns a command that only contains subcommands. Without arguments it prints its help. An unknown subcommand is
// wrong usage.
func Group(use, short string, commands ...*cobra.Command) *cobra.Command {
	group := &cobra.Command{Use: use, Short: short, Args: NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	group.AddCommand(commands...)
	return group
}

// NoCommand is the argument check of a command with subcommands. Any argument that reaches it is an unknown subcommand, so
// it returns a usage error that suggests similar names.
func NoCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var names []string
	for _, sub := range cmd.Commands() {
		if sub.IsAvailableCommand() {
			names = append(names, sub.Name())
		}
	}
	const noPrefix = ""
	unknown := fmt.Errorf("unknown command %q; '%s --help' lists the commands", args[0], cmd.CommandPath())
	return &UsageError{Suggest(unknown, noPrefix, args[0], names)}
}

// Failure is the JSON form of an error.
type Failure struct {
	Error    string        `json:"error"`
	Exit     int           `json:"exit"`
	Code     api.Code      `json:"code,omitempty"`   // when a service refused
	Stage    string        `json:"stage,omitempty"`  // when evidence was refused
	Reason   string        `json:"reason,omitempty"` // when the error has a name: see Reasoned
	Failures []api.Failure `json:"failures,omitempty"`

	// Outcome says whether a failed request to a function host has taken effect.
	Outcome string `json:"outcome,omitempty"`

	// The stack trace and the log of a function that has failed.
	Stack     string `json:"stack,omitempty"`
	Logs      any    `json:"logs,omitempty"`
	Truncated bool   `json:"logs_truncated,omitempty"`

	// The errors in a function's source code, each with its position.
	Messages any `json:"messages,omitempty"`

	// The standard fields of a log line. They are set for the error with which a daemon exits, which ends its log.
	Time    string `json:"time,omitempty"`
	Level   string `json:"level,omitempty"`
	Message string `json:"msg,omitempty"`
}

// Detailed is an error that adds further fields to its Failure.
type Detailed interface {
	error
	Detail(*Failure)
}

// Reasoned is an error with a machine-readable name, which stays the same when its text changes.
type Reasoned interface {
	error
	Reason() string // lower case, words joined by underscores
}

// Describe converts err to its JSON form. It includes the stage and the failed clauses if the error carries them.
func Describe(err error) Failure {
	f := Failure{Error: err.Error(), Exit: ExitFailed}
	if _, ok := errors.AsType[*UsageError](err); ok || errors.Is(err, durable.ErrDash) {
		f.Exit = ExitUsage
	}
	if _, ok := errors.AsType[*FinalError](err); ok {
		f.Exit = ExitFinal
	}
	if e, ok := errors.AsType[*attest.Error](err); ok {
		f.Stage = string(e.Stage)
	}
	if r, ok := errors.AsType[Reasoned](err); ok {
		f.Reason = r.Reason()
	}
	if d, ok := errors.AsType[*policy.Denied](err); ok {
		f.Failures = Clauses(d)
	}
	if p, ok := errors.AsType[*api.Problem](err); ok {
		f.Code = p.Code
		f.Stage = p.Stage
		f.Failures = p.Failures
	}
	if d, ok := errors.AsType[Detailed](err); ok {
		d.Detail(&f)
	}
	return f
}

// Clauses returns the failed clauses of a denial in their JSON form.
func Clauses(d *policy.Denied) []api.Failure {
	out := make([]api.Failure, len(d.Failures))
	for i, f := range d.Failures {
		out[i] = api.Failure(f)
	}
	return out
}

// reportError prints err on standard error, and returns the exit code for it.
func (s *Streams) reportError(cmd *cobra.Command, err error) int {
	if IsAddressInUse(err) {
		err = fmt.Errorf("%w; another process listens there, perhaps an earlier run of this one: stop it, or choose another address", err)
	}
	f := Describe(err)
	if s.JSON {
		if writeJSON(s.Err, f) != nil {
			return ExitFailed
		}
		return f.Exit
	}
	fmt.Fprintf(s.Err, "%s: %s\n", cmd.CommandPath(), Plain(f.formatText()))
	for line := range strings.Lines(f.Stack) {
		fmt.Fprintf(s.Err, "    %s\n", Plain(strings.TrimSpace(line)))
	}
	if f.Outcome != "" {
		fmt.Fprintf(s.Err, "outcome: %s\n", f.Outcome)
	}
	if f.Exit == ExitUsage {
		fmt.Fprintf(s.Err, "See '%s --help'.\n", cmd.CommandPath())
	}
	return f.Exit
}
