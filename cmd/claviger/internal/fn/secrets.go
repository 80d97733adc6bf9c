package fn

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/dotenv"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

func fnSecretCommand(s *cli.Streams) *cobra.Command {
	return cli.Group("secret", "Manage the secrets that a project's functions read as env.NAME",
		secretPutCommand(s), secretListCommand(s), secretDeleteCommand(s))
}

func secretPutCommand(s *cli.Streams) *cobra.Command {
	var file, envFile string
	var values map[string][]byte
	var notes []string
	cmd := ownerCommand(s, &cobra.Command{
		Use: "put [NAME]", Short: "Set one secret from a file or standard input, or all of a .env file",
		Long: `Signs the secrets with the owner's key and encrypts them for the runtime. They are available from the next call on, also
to code that you deploy later. A value can have up to 64 KiB and is stored byte for byte. Other secrets are unchanged.`,
		Example: `  claviger fn secret put API_KEY --file key.txt --dir passwords --sim tour/world.json
  claviger fn secret put --env-file .env --dir passwords --sim tour/world.json`,
		Args: cobra.ArbitraryArgs, // PreRunE checks them, because cobra's errors would quote a secret that was passed as an argument
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			switch {
			case len(args) > 1, len(args) == 1 && strings.Contains(args[0], "="):
				return cli.Usagef(
					"a value never goes on the command line, where other programs and the shell's history see it; give NAME alone, with --file or standard input")
			case envFile != "" && len(args) == 0 && file == "":
				values, notes, err = readEnvFile(s, envFile)
			case envFile == "" && len(args) == 1:
				values, err = readSecret(s, args[0], cmp.Or(file, "-"))
				if dotenv.Resembles(values[args[0]]) {
					notes = []string{args[0] + " looks like a .env file, and is kept as one value; --env-file makes a secret of each line"}
				}
			default:
				return cli.Usagef("give NAME with --file or standard input, or --env-file alone")
			}
			return err
		},
	}, func(ctx context.Context, o *ownerSession, _ []string) error {
		err := o.withTimeout(ctx, func(ctx context.Context) error {
			return o.client.PutSecrets(ctx, o.key, o.project.Project, values)
		})
		if err != nil {
			return withOutcome(o.withAdvice(s, err), err)
		}
		out := changedSecrets{Secrets: slices.Sorted(maps.Keys(values)), Notes: notes}
		for _, name := range out.Secrets {
			for _, warning := range valueWarnings(values[name]) {
				out.Notes = append(out.Notes, name+" "+warning)
			}
			if _, pinned := o.project.Env[name]; pinned {
				out.Notes = append(out.Notes, name+" is hidden by env in "+projectFile+"; remove it there, and deploy")
			}
		}
		return out.print(s, o, "put")
	})
	cmd.Flags().StringVar(&file, "file", "", "read the value from this `file`; default standard input")
	cmd.Flags().StringVar(&envFile, "env-file", "", "read names and values from this .env `file`; - is standard input")
	return cmd
}

// readSecret reads the value of one secret from file, and returns it as a map with one entry.
func readSecret(s *cli.Streams, name, file string) (map[string][]byte, error) {
	if err := client.CheckSecret(name, nil); err != nil { // check only the name
		return nil, cli.Usagef("%s", trimSentinel(err))
	}
	value, err := s.ReadFile(file, client.MaxSecret)
	values := map[string][]byte{name: value}
	if err != nil {
		return values, err
	}
	if len(value) == 0 { // most likely, the command that feeds the pipe has failed
		return values, cli.Usagef("the value of %s is empty; if you mean that, put a line %s= with --env-file", name, name)
	}
	return values, nil
}

// readEnvFile returns the secrets in a .env file, and the parser's notes about them. It returns nothing if file is "".
func readEnvFile(s *cli.Streams, file string) (values map[string][]byte, notes []string, _ error) {
	if file == "" {
		return nil, nil, nil
	}
	raw, err := s.ReadFile(file, dotenv.MaxSize)
	if err != nil {
		return nil, nil, err
	}
	entries, err := dotenv.Parse(raw)
	if err != nil {
		return nil, nil, cli.Usagef("%s: %w", file, err)
	}
	if len(entries) == 0 {
		return nil, nil, cli.Usagef("%s has no line NAME=value", file)
	}
	values = map[string][]byte{}
	for _, e := range entries {
		values[e.Name] = []byte(e.Value)
		if err := client.CheckSecret(e.Name, values[e.Name]); err != nil {
			return nil, nil, cli.Usagef("%s: line %d: %s", file, e.Line, trimSentinel(err))
		}
		for _, note := range e.Notes {
			notes = append(notes, e.Name+" "+note)
		}
	}
	return values, notes, nil
}

// readLocalSecrets reads a .env file for a local run. It prints the notes at once, because the result of such a run has
// no field for them.
func readLocalSecrets(s *cli.Streams, file string) (map[string][]byte, error) {
	values, notes, err := readEnvFile(s, file)
	for _, note := range notes {
		s.Notice("note: " + note)
	}
	return values, err
}

// trimSentinel returns the message of err without the prefix that client.ErrFormat or client.ErrTooLarge adds.
func trimSentinel(err error) string {
	text := strings.TrimPrefix(err.Error(), client.ErrFormat.Error()+": ")
	return strings.TrimPrefix(text, client.ErrTooLarge.Error()+": ")
}

// valueWarnings describes the properties of a secret's value that are probably unintended.
func valueWarnings(value []byte) []string {
	notes := files.Oddities(value)
	if !utf8.Valid(value) {
		notes = append(notes, "is not UTF-8, so functions get bytes instead of a string")
	}
	return notes
}

// changedSecrets is the result of put and delete.
type changedSecrets struct {
	Project string         `json:"project"`
	Outcome client.Outcome `json:"outcome"`
	Secrets []string       `json:"secrets"`
	Notes   []string       `json:"notes,omitempty"`
}

// print prints the result. verb says what was done with the secrets.
func (c changedSecrets) print(s *cli.Streams, o *ownerSession, verb string) error {
	c.Project = o.project.Project
	c.Outcome = client.OutcomeHappened
	return s.Print(c, func(w io.Writer) {
		fmt.Fprintf(w, "%s %s\n", verb, strings.Join(c.Secrets, ", "))
		for _, note := range c.Notes {
			fmt.Fprintf(s.Err, "note: %s\n", note)
		}
	})
}

func secretListCommand(s *cli.Streams) *cobra.Command {
	return ownerCommand(s, &cobra.Command{
		Use: "list", Short: "List the names of a project's secrets, never their values",
		Example: "  claviger fn secret list --dir passwords --sim tour/world.json",
		Args:    noArguments,
	}, func(ctx context.Context, o *ownerSession, _ []string) error {
		var out struct {
			Secrets []client.SecretInfo `json:"secrets"`
		}
		err := o.withTimeout(ctx, func(ctx context.Context) (err error) {
			out.Secrets, err = o.client.Secrets(ctx, o.key, o.project.Project)
			return err
		})
		if err != nil {
			return o.withAdvice(s, err)
		}
		return s.Print(out, func(w io.Writer) {
			for _, secret := range out.Secrets {
				fmt.Fprintf(w, "%-32s %6d bytes  %sZ\n", secret.Name, secret.Bytes, secret.Changed.Format(time.DateTime))
			}
			if len(out.Secrets) == 0 {
				fmt.Fprintln(s.Err, "the project has no secrets")
			}
		})
	})
}

func secretDeleteCommand(s *cli.Streams) *cobra.Command {
	return ownerCommand(s, &cobra.Command{
		Use: "delete NAME...", Short: "Delete secrets of a project",
		Example: "  claviger fn secret delete API_KEY --dir passwords --sim tour/world.json",
		Args:    cobra.MinimumNArgs(1),
	}, func(ctx context.Context, o *ownerSession, names []string) error {
		err := o.withTimeout(ctx, func(ctx context.Context) error {
			return o.client.DeleteSecrets(ctx, o.key, o.project.Project, names...)
		})
		if err != nil {
			return withOutcome(o.withAdvice(s, err), err)
		}
		return changedSecrets{Secrets: names}.print(s, o, "deleted")
	})
}
