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
	"sync"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/interrupt"
	"github.com/claviger/claviger/internal/redact"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Exit codes of every binary.
const (
	ExitDone   = 0
	ExitFailed = 1 // refused, or failed while doing it
	ExitUsage  = 2 // the command line or a configuration file is wrong; nothing was attempted
	ExitFinal  = 3 // of a daemon: it must not start again before people have decided something
)

// Streams is the world a command sees: nothing in the tree reads os.Stdin, os.Args or the environment itself.
type Streams struct {
	Env  []string
	In   io.Reader
	Out  io.Writer
	Err  io.Writer
	JSON bool // set by --json

	noticed *sync.Map // texts of Notice; set by Run
}

// Getenv returns a variable of the environment; one that is not set is empty.
func (s *Streams) Getenv(name string) string {
	for _, pair := range slices.Backward(s.Env) {
		if value, found := strings.CutPrefix(pair, name+"="); found {
			return value
		}
	}
	return ""
}

// UsageError marks an error as the caller's: exit code 2.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }
func (e *UsageError) Unwrap() error { return e.Err }

// FinalError marks an error that no other start of the same daemon mends: exit code 3.
type FinalError struct{ Err error }

func (e *FinalError) Error() string { return e.Err.Error() }
func (e *FinalError) Unwrap() error { return e.Err }

// Usagef makes a UsageError. The sentence says what to do.
func Usagef(format string, args ...any) error { return &UsageError{fmt.Errorf(format, args...)} }

// Ended is the exit code of a program that a command has run. It is no error of the command, so nothing is said about it.
type Ended int

func (e Ended) Error() string { return fmt.Sprintf("the program ended with exit code %d", int(e)) }

// Main runs a binary with the world of its process until SIGINT, SIGTERM or SIGHUP, and exits with its code.
func Main(run func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int) {
	stops := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as nohup has it
		stops = append(stops, syscall.SIGHUP)
	}
	ctx, stop := interrupt.Context(func() { fmt.Fprintln(os.Stderr, interrupt.Notice) }, stops...)
	code := run(ctx, os.Args[1:], os.Environ(), os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// Run executes the command tree below root with args and returns the exit code. It adds the flags --json and --version, reports the
// error if there is one, and treats everything that is refused before a command starts as wrong usage.
func Run(ctx context.Context, root *cobra.Command, s *Streams, args []string) int {
	started := false
	s.noticed = new(sync.Map)
	out := &result{w: s.Out}
	s.Out, s.Err = out, &shared{w: s.Err}
	root.SilenceErrors, root.SilenceUsage = true, true
	root.PersistentFlags().BoolVar(&s.JSON, "json", false, "print results and errors as JSON")
	root.PersistentPreRun = func(cmd *cobra.Command, _ []string) {
		started = true
		cmd.Flags().Visit(func(f *pflag.Flag) {
			if v, ok := f.Value.(*overridable); ok && v.overridden {
				s.Notice("warning: --" + f.Name + " is given more than once, and only its last value is used")
			}
			if IsStdout(f.Value.String()) { // the file has standard output to itself
				out.w = s.Err
			}
		})
	}
	root.SetFlagErrorFunc(flagError)
	root.SetArgs(args)
	root.SetIn(s.In)
	root.SetOut(s.Out)
	root.SetErr(s.Err)
	strict(root)
	if len(args) > 0 && strings.HasPrefix(args[0], cobra.ShellCompRequestCmd) { // the shell asks, and nobody else needs it
		completed(root)
	}
	versioned(root, slices.Contains(args, "--json"))
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil && !cmd.Runnable() { // as in 'completion bsh', for which cobra prints the help
		err = NoCommand(cmd, cmd.Flags().Args())
	}
	if err == nil && cmd != root && cmd.Flags().Changed("version") && slices.Contains(args, "-v") {
		s.Notice("warning: -v means --version, so the command has not run")
	}
	if _, usage := errors.AsType[*UsageError](err); out.err != nil && (err == nil || !started) {
		err = out.err
	} else if err != nil && !started && !usage {
		err = &UsageError{err}
	}
	if err == nil {
		return ExitDone
	}
	if code, ok := errors.AsType[Ended](err); ok {
		return int(code)
	}
	s.JSON = s.JSON || (!started && slices.Contains(args, "--json")) // it may stand behind the fault
	return s.report(cmd, redact.Error(err, values(args)...))
}

// IsStdout reports whether a file name stands for standard output.
func IsStdout(name string) bool {
	return name == "/dev/stdout" || name == "/dev/fd/1" || name == "/proc/self/fd/1"
}

// values returns the arguments that may be URLs, without the flag in --flag=value.
func values(args []string) (list []string) {
	for _, arg := range args {
		if strings.HasPrefix(arg, "-") {
			_, arg, _ = strings.Cut(arg, "=")
		}
		if !json.Valid([]byte(arg)) {
			list = append(list, arg)
		}
	}
	return list
}

// Group is a command that only holds others: alone it prints its help, with an unknown word it is wrong usage.
func Group(use, short string, commands ...*cobra.Command) *cobra.Command {
	group := &cobra.Command{Use: use, Short: short, Args: NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	group.AddCommand(commands...)
	return group
}

// NoCommand refuses the arguments of a command that has others below it: none of them was meant.
func NoCommand(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	var names []string
	for _, below := range cmd.Commands() {
		if below.IsAvailableCommand() {
			names = append(names, below.Name())
		}
	}
	return &UsageError{Suggest(fmt.Errorf("unknown command %q; '%s --help' lists the commands", args[0], cmd.CommandPath()), "", args[0], names)}
}

// Failure is the JSON form of an error.
type Failure struct {
	Error    string        `json:"error"`
	Exit     int           `json:"exit"`
	Code     api.Code      `json:"code,omitempty"`   // when a service refused
	Stage    string        `json:"stage,omitempty"`  // when evidence was refused
	Reason   string        `json:"reason,omitempty"` // when the error has a name: see Reasoned
	Failures []api.Failure `json:"failures,omitempty"`

	// Outcome says whether a request to a function host has happened.
	Outcome string `json:"outcome,omitempty"`

	// What a function had to say that failed.
	Stack     string `json:"stack,omitempty"`
	Logs      any    `json:"logs,omitempty"`
	Truncated bool   `json:"logs_truncated,omitempty"`

	// What is wrong with the sources of a function, place by place.
	Messages any `json:"messages,omitempty"`

	// What every line of a log has, for the last one of a daemon.
	Time    string `json:"time,omitempty"`
	Level   string `json:"level,omitempty"`
	Message string `json:"msg,omitempty"`
}

// Detailed is an error that knows more than its text.
type Detailed interface {
	error
	Detail(*Failure)
}

// Reasoned is an error with a name for programs, which stays the same when its text changes.
type Reasoned interface {
	error
	Reason() string // lower case, words joined by underscores
}

// Describe sorts err into its JSON form: stage and failed clauses are there when the error carries them.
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
		f.Code, f.Stage, f.Failures = p.Code, p.Stage, p.Failures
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

func (s *Streams) report(cmd *cobra.Command, err error) int {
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
	fmt.Fprintf(s.Err, "%s: %s\n", cmd.CommandPath(), Plain(f.lines()))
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
