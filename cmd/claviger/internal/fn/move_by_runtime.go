package fn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/redact"
)

// errNeedsScript says that a host is of a release that moves no projects, or that the script has a move open.
var errNeedsScript = errors.New("the runtimes do not support this migration")

// Code names these functions in JavaScript, in Python and in the imports of a module.
var (
	namesCodeKey    = regexp.MustCompile(`getCodeKey|\bcode_key\b`)
	namesKeyVersion = regexp.MustCompile(`getProjectKeyAt|project_key_at|project_key\(\s*[^)\s]`)
)

// ownerClient returns a client for the owner's orders about copies. Its target has only the runtime and the project.
func ownerClient(c *client.Client) *client.Client {
	t := c.Target
	return &client.Client{
		Endpoint: c.Endpoint, HTTP: c.HTTP, Once: c.Once, AskKey: c.AskKey,
		Target: client.Target{Runtime: t.Runtime, RuntimeKey: t.RuntimeKey, KeyVersion: t.KeyVersion, Project: t.Project},
	}
}

// inspect asks both hosts for their copies. Beside an error, the result has what is known.
func (m *move) inspect(ctx context.Context) (*client.Move, error) {
	t := &client.Move{Owner: m.owner, Project: m.project.Project, Step: m.cluster.Timeout}
	from, err := m.connect(ctx, m.from, m.before.Runtime)
	if err != nil {
		return t, err
	}
	to, err := m.connect(ctx, m.project.Host, m.project.Runtime)
	if err != nil {
		return t, err
	}
	t.From, t.To = ownerClient(from), ownerClient(to)
	switch err = t.Inspect(ctx); {
	case t.Old.Role == client.RoleFrozen:
	case t.Old.Role == client.RoleArriving:
		err = errPart
	case t.Old.Role == client.RoleDeleted, errors.Is(err, client.ErrProjectNotFound):
		err = errNotThere
	case t.Old.Role == client.RoleScript, t.New.Role == client.RoleScript, errors.Is(err, client.ErrOutdated):
		err = errNeedsScript
	}
	return t, err
}

// byRuntime lets the runtimes move the project, or goes on with that.
func (m *move) byRuntime(ctx context.Context, s *cli.Streams) error {
	t, err := m.inspect(ctx)
	switch {
	case err != nil:
		return err
	case t.Old.Role != client.RoleFrozen:
		if err := m.freeze(ctx, s, t); err != nil {
			return err
		}
	case !t.Joined():
		return moveRefusal(fmt.Sprintf(string(errFrozenForOther), cli.Plain(t.Old.Host)))
	}
	result := errArrived.Error()
	if t.New.Role == client.RoleArriving {
		if err := t.Finish(ctx); err != nil {
			return err
		}
		result = fmt.Sprintf("migrated %d entries", t.New.Entries)
	}
	if s.JSON {
		return nil
	}
	fmt.Fprintln(s.Err, result)
	if m.before.Runtime != m.project.Runtime {
		fmt.Fprintln(s.Err, "results of asynchronous calls, the owner's log and code keys are not migrated to another runtime")
	}
	fmt.Fprintf(s.Err, "the old host keeps a frozen copy. When the project works here, remove it:\n  %s\n", m.deleteCommand(m.from, m.before.Runtime, t.Old.Name))
	return nil
}

// freeze begins a move. The project stops only after the new host has passed all checks.
func (m *move) freeze(ctx context.Context, s *cli.Streams, t *client.Move) error {
	switch {
	case t.Old.Name == t.New.Name:
		return errSameCopy
	case t.New.Role == client.RoleFrozen:
		return moveRefusal(fmt.Sprintf(string(errFrozenThere), cli.Plain(t.New.Host), m.deleteCommand(m.project.Host, m.project.Runtime, t.New.Name)))
	case t.New.HasData && t.New.Role != client.RoleArriving:
		return moveRefusal(fmt.Sprintf(string(errDataThere), m.deleteCommand(m.project.Host, m.project.Runtime, t.New.Name)))
	}
	source, settings, err := m.quietSource(s)
	if err != nil {
		return notBegun{err}
	}
	if m.before.Runtime != m.project.Runtime && namesCodeKey.Match(source.code) {
		return errCodeKey
	}
	if settings.Data != "" && settings.Data != client.DataProject { // the deployment after the move brings these into force
		settings.Data, settings.Continues, settings.Discards, settings.Schedules = "", nil, nil, nil
	}
	signed, err := settings.Encode()
	if err != nil {
		return notBegun{err}
	}
	arriving, err := client.ParseSettings(signed)
	if err == nil {
		err = t.Begin(ctx, source.code, arriving)
	}
	if err != nil && (t.New.Role != client.RoleArriving || client.OutcomeOf(err) == client.OutcomeNotHappened) {
		if refused, ok := errors.AsType[*client.CallError](err); ok && refused.Code == client.CodeScript {
			err = failedCall(s, &client.CallError{Code: client.CodeScript, Name: refused.Name, Message: refused.Message, Stack: refused.Stack}, source.trace())
		}
		return notBegun{m.allowance(err, settings.Limits)}
	}
	return err
}

// deleteCommand removes one copy, wherever the host's address leads.
func (m *move) deleteCommand(host, runtime, name string) string {
	flags := *m.fnFlags
	flags.host = host
	command := fmt.Sprintf("claviger fn delete %s%s --copy %s", shellWord(m.project.Project), flags.again(), shellWord(name))
	if runtime != m.project.Runtime {
		command += " --runtime " + shellWord(runtime)
	}
	return command
}

// thaw gives up a move of the runtimes. It needs only the old host.
func (m *move) thaw(ctx context.Context, s *cli.Streams) error {
	t, err := m.inspect(ctx)
	if _, refused := errors.AsType[moveRefusal](err); refused || t.Old.Name == "" {
		return err
	}
	if t.Old.Role == client.RoleScript {
		return errNeedsScript
	}
	frozen := t.Old
	if err := t.Back(ctx); err != nil {
		return fmt.Errorf("%w\nNothing is lost: repeat the command", err)
	}
	result := m.wentBack()
	if frozen.Role == client.RoleFrozen && t.New.Role != client.RoleDeleted {
		result.Warning = fmt.Sprintf("%s may serve the project too, and may have newer data. This host lacks all that was stored there, and will run queued calls again", cli.Plain(frozen.Host))
		if t.New.Role == client.RoleArrived {
			result.Warning += ". If you need none of that data, remove it:\n  " + m.deleteCommand(m.project.Host, m.project.Runtime, t.New.Name)
		}
	}
	return result.print(s)
}

// movedBack is the result of --back.
type movedBack struct {
	Project string `json:"project"`
	Runtime string `json:"runtime"`
	Host    string `json:"host"`
	Kept    string `json:"kept_prefix,omitempty"`
	Warning string `json:"warning,omitempty"`
}

func (m *move) wentBack() movedBack {
	return movedBack{Project: m.project.Project, Runtime: m.before.Runtime, Host: redact.URL(m.from)}
}

func (b movedBack) print(s *cli.Streams) error {
	return s.Print(b, func(w io.Writer) {
		if b.Warning != "" {
			fmt.Fprintf(s.Err, "warning: %s\n", b.Warning)
		}
		if b.Kept != "" {
			fmt.Fprintf(w, "Some entries were written again after the migration began. They keep their new values.\nThe earlier values are under keys that begin with %s\n", b.Kept)
		}
		fmt.Fprintf(w, "The data is where it was. Write that runtime and host into %s again, and deploy:\n  runtime: %q\n  host: %s\n", projectFile, b.Runtime, b.Host)
	})
}

const (
	unchanged = "This command has changed nothing"

	errSameCopy  moveRefusal = "--from and " + newHost + " lead to the same data, so there is nothing to migrate. " + unchanged
	errDataThere moveRefusal = "the project has data at " + newHost + ", from an earlier migration or deployment. " + unchanged + "\nIf the project was last in use there, that data is the newest: deploy there, and delete nothing.\n" +
		"If you need none of that data, remove it, and migrate again:\n  %s"
	errFrozenThere moveRefusal = newHost + " has a frozen copy of the project, from a migration to %s. " + unchanged + "\nIf that migration did not complete, this is the only complete copy: " +
		"specify its host with --from, and add --back.\nIf you need none of its data, remove it, and migrate again:\n  %s"
	errFrozenForOther moveRefusal = "the --from host is frozen for a migration that " + newHost + " does not know. " + unchanged + "\nThe migration went to %s: continue there, or specify that host with --from if it has the project.\n" +
		"If that host has lost the data, " + moveAgain
	errCodeKey moveRefusal = "the code uses getCodeKey, and this migration cannot transfer that key. " + unchanged + "\n" +
		"First deploy code that decrypts its data with that key, and encrypts it with getProjectKey. Then deploy code without it, and migrate"
	errKeyVersions moveRefusal = "the code uses getProjectKeyAt, and a host of an earlier software release cannot migrate those keys. " + unchanged + "\nUpdate both function hosts, and migrate again"
)
