package fn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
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
	var seen fnSeen
	var argsFile, keyFile string
	var later, deploy bool
	cmd := &cobra.Command{
		Use: "call FUNCTION [JSON...]", Short: "Call a function with end-to-end encryption",
		Long: `Encrypts the arguments for the runtime and decrypts the response. The call is refused unless the deployed code matches
` + deploymentFile + `. Each argument is a JSON value, and anything else is a string: ada is "ada", 42 is a number and '"42"' is a string.
--args reads the arguments from a file as one JSON array, which keeps them out of the shell history.

The return value goes to standard output and the function's log to standard error. With --async, the runtime queues the
call, and the command prints an id for 'claviger fn result'.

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
			if deploy { // standard output is for the function's value
				if err := fnDeploy(ctx, &cli.Streams{Env: s.Env, In: s.In, Out: s.Err, Err: s.Err, JSON: s.JSON}, &f, 0, false); err != nil {
					return err
				}
			}
			c, trace, err := f.caller(ctx, s, keyFile, &seen)
			if err != nil {
				return err
			}
			defer seen.keep(s, c)
			if later {
				id, err := c.Start(ctx, args[0], array)
				return withOutcome(f.advise(s, seen.explain(printStarted(s, id, err))), err)
			}
			result, err := c.Call(ctx, args[0], array)
			if err != nil {
				return withOutcome(f.advise(s, seen.explain(failedCall(s, err, trace))), err)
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
	f.register(s, cmd)
	seen.register(cmd)
	cmd.Flags().StringVar(&argsFile, "args", "", "read the arguments as one JSON array from this `file`; - is standard input")
	cmd.Flags().StringVar(&keyFile, "key", "", "`file` with the key that the project's owner gave you, if its callers need one")
	cmd.Flags().BoolVar(&f.registered, "registered", false, "refuse a host that does not protect the project with a rollback register")
	cmd.Flags().BoolVar(&deploy, "deploy", false, "deploy the project first, as 'claviger fn deploy' does")
	cmd.Flags().BoolVar(&later, "async", false, "do not wait for the result")
	return cmd
}

// localCode returns the code of the project here. It is empty if the code is missing or broken.
func (f *fnFlags) localCode(s *cli.Streams) *fnCode {
	p, err := f.project()
	if err != nil {
		return &fnCode{}
	}
	source, err := f.code(s, p)
	if err != nil {
		return &fnCode{}
	}
	return source
}

// callArguments returns one JSON array.
func callArguments(s *cli.Streams, args []string, file string) ([]byte, error) {
	if file != "" {
		if len(args) > 0 {
			return nil, cli.Usagef("give the arguments either on the command line or with --args")
		}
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
	array := make([]json.RawMessage, len(args))
	for i, text := range args {
		var err error
		if array[i], err = argument(text); err != nil {
			return nil, cli.Usagef("argument %d, %.40q, %w", i+1, text, err)
		}
	}
	return json.Marshal(array)
}

// argument reads a word of the command line: JSON, or else a string. A mistyped object, array or quoted string does not become a string.
func argument(word string) (json.RawMessage, error) {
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

// caller returns a client for the project that deployment.json names, which knows what was seen, and what places in its code mean.
func (f *fnFlags) caller(ctx context.Context, s *cli.Streams, keyFile string, seen *fnSeen) (*client.Client, *bundle.Trace, error) {
	to, err := readDeployment(s, filepath.Join(f.dir, deploymentFile))
	if err != nil {
		return nil, nil, err
	}
	to.Registered, f.deployed = f.registered, to.Code
	f.warnOfUndeployed(s)
	if f.keyed = keyFile != ""; f.keyed {
		if to.Key, err = readCallerKey(s, keyFile); err != nil {
			return nil, nil, err
		}
	}
	host, err := f.callee()
	if err != nil {
		return nil, nil, err
	}
	c, err := f.client(ctx, host, to)
	if err != nil {
		return nil, nil, err
	}
	return c, f.trace(s, to.Code), seen.recall(s, f.dir, c)
}

func printResult(s *cli.Streams, result client.Result, t *bundle.Trace) error {
	out := callResult{Value: result.Value, Outcome: client.OutcomeHappened, Logs: tracedLogs(t, result.Logs), Truncated: result.LogsTruncated}
	if !s.JSON {
		printLogs(s.Err, out.Logs, out.Truncated)
	}
	return s.Print(out, func(w io.Writer) { fmt.Fprintf(w, "%s\n", out.Value) })
}

// callFailure is the enclave's refusal with what the function had to say.
type callFailure struct {
	*client.CallError
	at string // the place in the sources; empty where the error names the bundle's
}

func (e callFailure) Error() string {
	if e.at == "" {
		return e.CallError.Error()
	}
	return e.CallError.Error() + " (" + e.at + ")"
}

// Unwrap gives the refusal itself.
func (e callFailure) Unwrap() error { return e.CallError }

// Detail implements cli.Detailed.
func (e callFailure) Detail(f *cli.Failure) {
	f.Reason, f.Stack = string(e.Code), e.Stack
	if len(e.Logs) > 0 {
		f.Logs = e.Logs
	}
}

// failedCall shows what a failed call or deployment has logged, with its places in the sources.
func failedCall(s *cli.Streams, err error, t *bundle.Trace) error {
	refused, ok := errors.AsType[*client.CallError](err)
	if !ok {
		return err
	}
	failed := *refused
	failed.Stack, failed.Logs = t.Stack(failed.Stack), tracedLogs(t, failed.Logs)
	if !s.JSON {
		printLogs(s.Err, failed.Logs, false)
	}
	return callFailure{&failed, cmp.Or(t.Place(refused.Stack), pythonPlace(refused.Stack))}
}

// tracedLogs returns log lines with the places in the sources where the runtime names one.
func tracedLogs(t *bundle.Trace, lines []engine.LogLine) []engine.LogLine {
	out := slices.Clone(lines)
	for i := range out {
		out[i].Text = t.Stack(t.Text(out[i].Text))
	}
	return out
}

// escape is what a log line may hold by itself and what cli.Plain writes for an order to the terminal.
var escape = regexp.MustCompile(`\\(u[0-9a-fA-F]{4})`)

// printLogs prints log lines so that they can be read back: \u and four digits are one character, and everything else is itself. The
// further lines of a text are indented: none passes for a log line of its own.
func printLogs(w io.Writer, lines []engine.LogLine, truncated bool) {
	for _, l := range lines {
		text := cli.Plain(escape.ReplaceAllString(l.Text, `\u005c$1`))
		fmt.Fprintf(w, "%s: %s\n", l.Level, strings.ReplaceAll(text, "\n", "\n"+strings.Repeat(" ", len(l.Level)+2)))
	}
	if truncated {
		fmt.Fprintln(w, "the log was truncated, because it has too many lines or overlong lines")
	}
}
