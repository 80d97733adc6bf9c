package fn

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/redact"
)

// moverCode runs on both hosts in place of the project's code while its data is on the way, and stays at the old one. It hands out
// everything, so it begins with a secret that its functions ask for. The hosts see the hash of the code, and not the code.
//
//go:embed mover.js
var moverCode []byte

// pageBytes is what one call moves. In Base64 it fits the results and arguments that every host allows.
const pageBytes = 600_000 // a multiple of three, so that only the end of a value has padding

func fnMoveCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	var from string
	var back bool
	cmd := &cobra.Command{
		Use: "move", Short: "Move a project with its data to another function host, or to a runtime with other keys",
		Long: `Moves what the project's functions have stored, their secrets, and the key that they encrypt with, to the runtime and host in ` + projectFile + `, and
deploys the project there. ` + deploymentFile + ` says which runtime has it now, and --from at which host.

The project's owner does this: data goes through this machine, sealed on both ways. Meanwhile nobody can call the project. If the command
ends early nothing is lost: give it again to go on, or with --back to leave the project where it was. Entries that expire lose their date.
The old host keeps a copy of the data. Remove it with 'claviger fn delete' before the project moves there again.`,
		Example: `  claviger fn move --dir passwords --from http://old.example.org:7401
  claviger fn move --dir passwords --from http://old.example.org:7401 --back`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			m, err := newMove(s, &f, from)
			if err != nil {
				return err
			}
			if back {
				return m.back(cmd.Context(), s)
			}
			if err := m.check(cmd.Context(), s); err != nil {
				return fmt.Errorf("%w\nThis command has changed nothing", err)
			}
			if err = m.run(cmd.Context(), s); err == nil {
				err = m.in(cmd.Context(), func(ctx context.Context) error { return fnDeploy(ctx, s, &f, 0, false) })
			}
			if _, refused := errors.AsType[moveRefusal](err); err == nil || refused {
				return err
			}
			return fmt.Errorf("%w\nNothing is lost: give the same command again to go on, or with --back to leave the project where it was", err)
		},
	}
	f.register(s, cmd)
	cmd.Flags().StringVar(&from, "from", "", "`URL` of the function host that has the project now")
	cmd.Flags().BoolVar(&back, "back", false, "give up: make the data usable again where it was")
	return cmd
}

// move is a project between two runtimes.
type move struct {
	*fnFlags
	project  *fnProject
	before   *fnDeployment
	from     string
	owner    ed25519.PrivateKey
	token    string // which the mover asks for
	last     uint64 // sequence number at the old host
	old, new *functions.Client
}

func newMove(s *cli.Streams, f *fnFlags, from string) (*move, error) {
	if from == "" {
		return nil, cli.Usagef("--from is missing: name the function host that has the project now")
	}
	if err := hostURL("--from", from); err != nil {
		return nil, err
	}
	m := &move{fnFlags: f, from: from, token: rand.Text()}
	var err error
	if m.project, err = f.project(); err != nil {
		return nil, err
	}
	name := filepath.Join(f.dir, deploymentFile)
	if m.before, err = loadDeployment(s, name); err != nil {
		return nil, err
	}
	switch {
	case m.before.Project != m.project.Project:
		return nil, cli.Usagef("%s is of project %s, %s says %s", name, m.before.Project, projectFile, m.project.Project)
	case m.before.Runtime == m.project.Runtime && from == m.project.Host:
		return nil, cli.Usagef("%s names the runtime and the host that have the project: write there where it shall go", projectFile)
	case m.before.Data != "" && m.before.Data != functions.DataProject:
		return nil, fmt.Errorf("what the functions of %s have stored belongs to their code alone: only they can hand it on", m.before.Project)
	}
	m.owner, err = ReadOwner(s, cli.Below(f.dir, m.project.Owner))
	return m, err
}

// in gives one step its time.
func (m *move) in(ctx context.Context, step func(context.Context) error) error {
	ctx, cancel, err := m.cluster.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	return step(ctx)
}

// check refuses a move whose last step, the deployment, lacks code or an interpreter. The project would be down by then.
func (m *move) check(ctx context.Context, s *cli.Streams) error {
	quiet := *s
	quiet.Err = io.Discard // the deployment prints the warnings
	_, source, _, err := m.source(&quiet)
	if err != nil || source.python == nil {
		return err
	}
	// A host looks for the interpreter before it loads code, and code that does not load changes nothing.
	const found = "the interpreter is installed"
	probe := python.Bundle{Interpreter: source.python.Interpreter, Entry: "main.py", Files: map[string][]byte{"main.py": []byte("raise RuntimeError('" + found + "')")}}
	return m.in(ctx, func(ctx context.Context) error {
		c, err := m.clientFor(ctx, m.project.Host, m.project.Runtime, probe.Encode())
		if err == nil {
			_, err = c.Deploy(ctx, m.owner, m.project.Project, probe.Encode(), 1)
		}
		if raised, ok := errors.AsType[*functions.CallError](err); err == nil || ok && raised.Message == found {
			return nil
		}
		return fmt.Errorf("%s: %w", redact.URL(m.project.Host), err)
	})
}

func (m *move) clientFor(ctx context.Context, host, runtime string, code []byte) (*functions.Client, error) {
	id, err := functions.ProjectIDOf(m.owner.Public().(ed25519.PublicKey), m.project.Project)
	if err != nil {
		return nil, err
	}
	return m.client(ctx, host, functions.Target{Runtime: runtime, Project: id, Code: functions.HashCode(code)})
}

// install puts the mover in place of the project's code. Each mover has a code hash of its own.
func (m *move) install(ctx context.Context, host, runtime string) (c *functions.Client, err error) {
	code := fmt.Appendf(nil, "const owner = '%s'; // %s\n%s", m.token, rand.Text(), moverCode)
	err = m.in(ctx, func(ctx context.Context) error {
		if c, err = m.clientFor(ctx, host, runtime, code); err != nil {
			return err
		}
		answer, err := deployNext(ctx, c, m.owner, m.project.Project, code, 0, functions.Settings{})
		if errors.Is(err, functions.ErrElsewhere) && m.last > 0 { // the old host has it, and hands it over
			answer, err = c.DeployAnew(ctx, m.owner, m.project.Project, code, m.last+1, functions.Settings{})
		}
		m.last = answer.Sequence
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w", redact.URL(host), err)
	}
	return c, nil
}

// call calls the mover and reads its result.
func call[T any](ctx context.Context, m *move, c *functions.Client, function string, args ...any) (result T, err error) {
	raw, err := json.Marshal(append([]any{m.token}, args...))
	if err != nil {
		return result, err
	}
	err = m.in(ctx, func(ctx context.Context) error {
		r, err := c.Call(ctx, function, raw)
		if err != nil || len(r.Value) == 0 {
			return err
		}
		return json.Unmarshal(r.Value, &result)
	})
	if err != nil {
		return result, fmt.Errorf("%s: %w", c.Endpoint, err)
	}
	return result, nil
}

// moved is one entry on its way: its key, its value in Base64 or the beginning of it, and the value's size.
type moved struct {
	key, value string
	size       int
}

// UnmarshalJSON implements json.Unmarshaler.
func (e *moved) UnmarshalJSON(raw []byte) error {
	return json.Unmarshal(raw, &[]any{&e.key, &e.value, &e.size})
}

func (m *move) run(ctx context.Context, s *cli.Streams) (err error) {
	if m.old, err = m.install(ctx, m.from, m.before.Runtime); err != nil {
		return err
	}
	if m.new, err = m.install(ctx, m.project.Host, m.project.Runtime); err != nil {
		return err
	}
	key, err := call[[]byte](ctx, m, m.old, "key")
	if errors.Is(err, functions.ErrCodeHashMismatch) { // the second mover has replaced the first
		return errOneSite
	} else if err != nil {
		return err
	}
	if err := m.compareHosts(ctx); err != nil {
		return err
	}
	if err := m.in(ctx, func(ctx context.Context) error { return m.new.Adopt(ctx, m.owner, m.project.Project, key) }); err != nil {
		return fmt.Errorf("%s: %w", redact.URL(m.project.Host), err)
	}
	if err := m.in(ctx, m.history); err != nil {
		return err
	}
	if err := m.secrets(ctx); err != nil {
		return err
	}
	arrived := []string{}
	for total := 0; ; {
		page, err := call[[]moved](ctx, m, m.old, "page", arrived, pageBytes)
		if err != nil {
			return err
		}
		if len(page) == 0 {
			if !s.JSON {
				fmt.Fprintf(s.Err, "moved %d entries\n", total)
			}
			return nil
		}
		if err := m.store(ctx, page); err != nil {
			return err
		}
		arrived = arrived[:0]
		for _, e := range page {
			arrived = append(arrived, e.key)
		}
		total += len(page)
	}
}

// history takes along which states of the data callers may have seen, or they would take the new host's data for older. Runtimes
// that know no states have told nobody.
func (m *move) history(ctx context.Context) error {
	past, err := m.old.History(ctx, m.owner, m.project.Project)
	if err == nil && len(past) > 0 {
		err = m.new.Inherit(ctx, m.owner, m.project.Project, past)
	}
	if errors.Is(err, functions.ErrOutdated) {
		return nil
	}
	return err
}

// store writes a page where it shall be.
func (m *move) store(ctx context.Context, page []moved) error {
	entries := make([][2]string, len(page))
	for i, e := range page {
		entries[i] = [2]string{e.key, e.value}
	}
	if _, err := call[any](ctx, m, m.new, "store", entries); err != nil {
		return err
	}
	for _, e := range page {
		for have := pageBytes; have < e.size; have += pageBytes {
			more, err := call[string](ctx, m, m.old, "part", e.key, have, pageBytes)
			if err != nil {
				return err
			}
			if _, err := call[any](ctx, m, m.new, "append", e.key, more); err != nil {
				return err
			}
		}
	}
	return nil
}

// back renames what has arrived elsewhere.
func (m *move) back(ctx context.Context, s *cli.Streams) (err error) {
	if m.old, err = m.install(ctx, m.from, m.before.Runtime); err != nil {
		return err
	}
	for more := 1; more > 0; {
		if more, err = call[int](ctx, m, m.old, "restore", pageBytes); err != nil {
			return err
		}
	}
	result := struct {
		Project string `json:"project"`
		Runtime string `json:"runtime"`
		Host    string `json:"host"`
	}{m.project.Project, m.before.Runtime, redact.URL(m.from)}
	return s.Print(result, func(w io.Writer) {
		fmt.Fprintf(w, "The data is where it was. Write that runtime and host into %s again, and deploy:\n  runtime: %q\n  host: %s\n", projectFile, m.before.Runtime, redact.URL(m.from))
	})
}
