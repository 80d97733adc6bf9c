package fn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/strictjson"
)

// callResult is the result of fn call.
type callResult struct {
	Value     json.RawMessage  `json:"value"`
	Outcome   client.Outcome   `json:"outcome"`
	Logs      []engine.LogLine `json:"logs,omitempty"`
	Truncated bool             `json:"logs_truncated,omitempty"`
}

func fnCallCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var seen seenState
	var argsFile, keyFile string
	var async, deploy bool
	cmd := &cobra.Command{
		Use: "call FUNCTION [JSON...]", Short: "Call a function with end-to-end encryption",
		Long: `Encrypts the arguments for the runtime and decrypts the response. The call is refused unless the deployed code matches
` + deploymentFile + `. Each argument is a JSON value, and anything else is a string: ada is "ada", 42 is a number and '"42"' is a string.
--args reads the arguments from a file as one JSON array, which keeps them out of the shell history.

The return value goes to standard output and the function's log, if you call with ` + developerKeyFile + `, to standard error.
With --async, the runtime queues the call, and the command prints an id for 'claviger fn result'.

` + seenFile + ` in the project's directory records the latest state of the data that you have seen. If the host has rolled the data
back, the call is refused before it runs.`,
		Example: `  claviger fn call --dir passwords list 'my long token'
  echo '["my long token","example.org"]' | claviger fn call --dir passwords get --args -`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			array, err := callArguments(s, args[1:], argsFile)
			if err != nil {
				return err
			}
			if deploy {
				f.downloadForDev(cmd.Context(), s)
			}
			ctx, cancel, err := f.cluster.Limited(cmd.Context())
			if err != nil {
				return err
			}
			defer cancel()
			if deploy {
				// Standard output is reserved for the function's return value.
				toStderr := &cli.Streams{Env: s.Env, In: s.In, Out: s.Err, Err: s.Err, JSON: s.JSON}
				if err := fnDeploy(ctx, toStderr, &f, nextSequence, keepData); err != nil {
					return err
				}
			}

			c, trace, err := f.newCallClient(ctx, s, keyFile, &seen)
			if err != nil {
				return err
			}
			defer seen.saveFrom(s, c)
			if async {
				id, err := c.Start(ctx, args[0], array)
				printErr := printStarted(s, id, err)
				// printErr is the error to report, but the outcome depends only on err, the error of Start.
				return withOutcome(f.withAdvice(s, seen.withRollbackAdvice(printErr)), err)
			}
			result, err := c.Call(ctx, args[0], array)
			if err != nil {
				return f.reportFailedCall(s, err, trace, &seen)
			}
			defer f.adviseOnLogs(s, result.Logs)
			return withOutcome(printResult(s, result, trace), nil)
		},
	}
	cmd.ValidArgsFunction = func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return f.localCode(s).exports, cobra.ShellCompDirectiveNoFileComp
	}
	f.registerFlags(s, cmd)
	seen.registerFlag(cmd)
	cmd.Flags().StringVar(&argsFile, "args", "", "read the arguments as one JSON array from this `file`; - is standard input")
	cmd.Flags().StringVar(&keyFile, "key", "", callerKeyUsage)
	cmd.Flags().BoolVar(&f.registered, "registered", false, "read the rollback register for each call, even if deployment.json has data: none")
	cmd.Flags().BoolVar(&deploy, "deploy", false, "deploy the project first, as 'claviger fn deploy' does")
	cmd.Flags().BoolVar(&async, "async", false, "do not wait for the result")
	return cmd
}

// localCode returns the code of the project in --dir. The result is empty if the code is missing or cannot be built.
func (f *fnFlags) localCode(s *cli.Streams) *fnCode {
	p, err := f.loadProject()
	if err != nil {
		return &fnCode{}
	}
	source, err := f.loadCode(s, p)
	if err != nil {
		return &fnCode{}
	}
	return source
}

// callArguments returns the arguments of a call as one JSON array. They come from the file of --args if there is one, and
// otherwise from the command line.
func callArguments(s *cli.Streams, args []string, file string) ([]byte, error) {
	if file != "" {
		if len(args) > 0 {
			return nil, cli.Usagef("give the arguments either on the command line or with --args")
		}
		return readArgumentsFile(s, file)
	}
	array := make([]json.RawMessage, len(args))
	for i, text := range args {
		value, err := parseArgument(text)
		if err != nil {
			return nil, cli.Usagef("argument %d, %.40q, %w", i+1, text, err)
		}
		array[i] = value
	}
	return json.Marshal(array)
}

// readArgumentsFile reads the JSON array in the file of --args.
func readArgumentsFile(s *cli.Streams, file string) ([]byte, error) {
	raw, err := s.ReadText(file, client.MostArgs)
	if errors.Is(err, cli.ErrTooLarge) {
		return nil, fmt.Errorf("%w\nNo setting of limits.arguments allows more. Send the data in several calls", err)
	}
	if err != nil {
		return nil, err
	}
	var array []json.RawMessage
	if err := json.Unmarshal(raw, &array); err != nil {
		return nil, cli.Usagef("%s does not hold one JSON array: %w", file, strictjson.Explain(raw, err))
	}
	if array == nil {
		return nil, cli.Usagef("%s does not hold one JSON array", file)
	}
	return json.Marshal(array)
}

// parseArgument converts a command-line argument to JSON. Valid JSON is used as it is, and any other text becomes a
// string. The exception is text that begins like an object, an array or a quoted string: it is probably mistyped JSON,
// and is rejected.
func parseArgument(word string) (json.RawMessage, error) {
	switch {
	case !utf8.ValidString(word):
		return nil, errors.New("is not UTF-8; write it in base64, and decode it in the function")
	case json.Valid([]byte(word)):
		return json.RawMessage(word), nil
	case strings.IndexAny(strings.TrimSpace(word), `{["`) == 0:
		return nil, errors.New(`begins like JSON, and is not JSON; correct it, or write a string with its quotes, as in '"[text"'`)
	}
	return json.Marshal(word)
}

// newCallClient returns a client for the project that deployment.json names, and the source map of the deployed code,
// if there is one. It loads the last seen state into the client, for rollback protection.
func (f *fnFlags) newCallClient(ctx context.Context, s *cli.Streams, keyFile string, seen *seenState) (*client.Client, *bundle.Trace, error) {
	to, err := readTarget(s, filepath.Join(f.dir, deploymentFile))
	if err != nil {
		return nil, nil, err
	}
	to.Registered = f.registered
	f.deployedHash = to.Code
	f.warnOfUndeployed(s)
	f.hasCallerKey = keyFile != ""
	keyFile = cmp.Or(keyFile, defaultCallerKey(f.dir))
	if keyFile != "" {
		to.Key, err = readCallerKey(s, keyFile)
		if err != nil {
			return nil, nil, err
		}
	}

	host, err := f.hostToCall()
	if err != nil {
		return nil, nil, err
	}
	c, err := f.newClient(ctx, host, to)
	if err != nil {
		return nil, nil, err
	}
	trace := f.findSourceMap(s, to.Code)
	return c, trace, seen.loadInto(s, f.dir, c)
}

// reportFailedCall prints the log of a failed call, and returns err with source locations, advice and the call's outcome.
func (f *fnFlags) reportFailedCall(s *cli.Streams, err error, trace *bundle.Trace, seen *seenState) error {
	explained := explainCallError(s, err, trace)
	explained = seen.withRollbackAdvice(explained)
	explained = f.withAdvice(s, explained)
	return withOutcome(explained, err)
}

func printResult(s *cli.Streams, result client.Result, t *bundle.Trace) error {
	out := callResult{Value: result.Value, Outcome: client.OutcomeHappened, Logs: tracedLogs(t, result.Logs), Truncated: result.LogsTruncated}
	if !s.JSON {
		printLogs(s.Err, out.Logs, out.Truncated)
	}
	return s.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s\n", out.Value) })
}

// callFailure is the runtime's error for a failed call, with the function's log and stack mapped to the sources.
type callFailure struct {
	*client.CallError
	location string // where in the sources the call failed; empty if only the location in the bundle is known
}

func (e callFailure) Error() string {
	if e.location == "" {
		return e.CallError.Error()
	}
	return e.CallError.Error() + " (" + e.location + ")"
}

// Unwrap returns the runtime's error.
func (e callFailure) Unwrap() error { return e.CallError }

// Detail implements cli.Detailed.
func (e callFailure) Detail(f *cli.Failure) {
	f.Reason = string(e.Code)
	f.Stack = e.Stack
	if len(e.Logs) > 0 {
		f.Logs = e.Logs
	}
}

// explainCallError prints the log of a failed call or deployment, and returns its error with source locations. An error
// that does not come from the runtime is returned unchanged.
func explainCallError(s *cli.Streams, err error, t *bundle.Trace) error {
	original, ok := errors.AsType[*client.CallError](err)
	if !ok {
		return err
	}
	traced := *original
	traced.Stack = t.Stack(traced.Stack)
	traced.Logs = tracedLogs(t, traced.Logs)
	if !s.JSON {
		printLogs(s.Err, traced.Logs, false)
	}
	return callFailure{&traced, cmp.Or(t.Place(original.Stack), pythonLocation(original.Stack))}
}

// tracedLogs returns a copy of the log lines in which locations in the bundle are replaced by locations in the sources.
func tracedLogs(t *bundle.Trace, lines []engine.LogLine) []engine.LogLine {
	out := slices.Clone(lines)
	for i := range out {
		out[i].Text = t.Stack(t.Text(out[i].Text))
	}
	return out
}

// unicodeEscape matches an escape sequence of the form \uXXXX. cli.Plain writes terminal control characters in this
// form, but a log line can also contain such text literally.
var unicodeEscape = lazyregexp.New(`\\(u[0-9a-fA-F]{4})`)

// printLogs prints log lines unambiguously. In the output, \uXXXX always stands for one character, so the backslash of
// a literal \uXXXX is itself escaped. Continuation lines are indented, so that they cannot pass for separate log lines.
func printLogs(w io.Writer, lines []engine.LogLine, truncated bool) {
	for _, l := range lines {
		text := cli.Plain(unicodeEscape.ReplaceAllString(l.Text, `\u005c$1`))
		indent := strings.Repeat(" ", len(l.Level)+2) // as wide as the level and the ": " after it
		fmt.Fprintf(w, "%s: %s\n", l.Level, strings.ReplaceAll(text, "\n", "\n"+indent))
	}
	if truncated {
		fmt.Fprintln(w, "the log was truncated, because it has too many lines or overlong lines")
	}
}
