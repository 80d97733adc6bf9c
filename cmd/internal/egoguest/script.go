//go:build ego

package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/engine"
)

// scriptCommand runs the JavaScript engine alone. Its first line says whether the engine is translated. Then it calls the function that
// each line of input names, and prints a line with the result or the error.
func scriptCommand(s *cli.Streams) *cobra.Command {
	config := engine.Config{Mode: engine.Interpreter}
	compile := false
	cmd := &cobra.Command{
		Use: "script SOURCE", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if compile {
				config.Mode = engine.Compiler
			}
			return runScript(cmd.Context(), s, config, args[0])
		},
	}
	cmd.Flags().BoolVar(&compile, "compile", false, "use wazero's compiler")
	cmd.Flags().DurationVar(&config.Limits.Deadline, "deadline", 10*time.Minute, "time limit of a call")
	return cmd
}

func runScript(ctx context.Context, s *cli.Streams, config engine.Config, source string) error {
	e, err := engine.New(ctx, config)
	if err != nil {
		return err
	}
	defer e.Close(ctx)
	program, err := e.Load(ctx, engine.Bundle{Code: []byte(source)})
	if err != nil {
		return err
	}
	fmt.Fprintln(s.Out, "translated:", e.Translated())
	lines := bufio.NewScanner(s.In)
	for lines.Scan() {
		if result, err := program.Call(ctx, lines.Text(), []byte("[]"), scriptHost{s}); err != nil {
			fmt.Fprintf(s.Out, "error: %q\n", err)
		} else {
			fmt.Fprintf(s.Out, "%s\n", result.Value)
		}
	}
	return lines.Err()
}

// scriptHost has no store and no keys. kv.delete starts a garbage collection, which prints a line when it has ended.
type scriptHost struct{ s *cli.Streams }

func (h scriptHost) KVDelete(context.Context, string) error {
	go func() {
		runtime.GC()
		fmt.Fprintln(h.s.Out, "collected")
	}()
	return nil
}

func (scriptHost) KVGet(context.Context, string) ([]byte, bool, error)   { return nil, false, nil }
func (scriptHost) KVPut(context.Context, string, []byte) error           { return errors.ErrUnsupported }
func (scriptHost) KVList(context.Context, string, int) ([]string, error) { return nil, nil }
func (scriptHost) ProjectKey(context.Context) ([]byte, error)            { return nil, errors.ErrUnsupported }
func (scriptHost) Random(p []byte) error                                 { _, err := rand.Read(p); return err }
func (scriptHost) Now() time.Time                                        { return time.Now() }
