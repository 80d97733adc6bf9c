package secretadmin

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/claviger/internal/dotenv"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// ValueFlags holds the flags that select where the value of a secret comes from.
type ValueFlags struct {
	file, envFile string
	raw           bool
}

// Register adds --file, --env-file and --raw.
func (f *ValueFlags) Register(flags *pflag.FlagSet) {
	flags.StringVar(&f.file, "file", "", "read the value from this `file`; default standard input. A file named .env, X.env or .env.X is read as by --env-file")
	flags.StringVar(&f.envFile, "env-file", "", "read the lines NAME=value of this `file` as the fields of one secret; - is standard input")
	flags.BoolVar(&f.raw, "raw", false, "store a .env file as one value instead of separate fields")
}

// value is the content of a secret. Its notes are warnings for the user, which never quote the content.
type value struct {
	format string
	bytes  []byte
	notes  []string
}

// readValue reads the secret from the file that the flags name, or from standard input.
func (f *ValueFlags) readValue(s *cli.Streams) (*value, error) {
	file := cmp.Or(f.envFile, f.file, "-")
	if in, ok := s.In.(*os.File); ok && file == "-" {
		if info, err := in.Stat(); err == nil && info.Mode()&fs.ModeCharDevice != 0 { // probably a terminal
			s.Notice("reading the value from standard input; Ctrl-D ends it")
		}
	}
	switch {
	case f.envFile != "" && (f.file != "" || f.raw):
		return nil, cli.Usagef("--env-file cannot be combined with --file or --raw")
	case f.envFile != "":
		return readFields(s, file)
	case hasEnvFileName(file) && !f.raw:
		v, err := readFields(s, file)
		if err != nil {
			return nil, fmt.Errorf("%w; --raw stores the file as it is", err)
		}
		v.notes = append(v.notes, fmt.Sprintf("%s was read as a .env file, so its lines are the secret's fields; --raw stores the file as it is", file))
		return v, nil
	}
	v, err := readBytes(s, file)
	if err == nil && !f.raw && dotenv.Resembles(v.bytes) {
		v.notes = append(v.notes, "the value looks like a .env file, and is kept as one value; --env-file makes a field of each line")
	}
	return v, err
}

func hasEnvFileName(file string) bool {
	base := strings.ToLower(filepath.Base(file))
	return strings.HasSuffix(base, ".env") || strings.HasPrefix(base, ".env.")
}

// sourceOf returns the name by which messages refer to file.
func sourceOf(file string) string {
	if file == "-" {
		return "standard input"
	}
	return file
}

func readBytes(s *cli.Streams, file string) (*value, error) {
	raw, err := s.ReadFile(file, api.MaxSecret)
	switch {
	case errors.Is(err, cli.ErrTooLarge):
		return nil, cli.Usagef("%s is too large: a secret has up to 64 KiB (%d bytes)", sourceOf(file), api.MaxSecret)
	case err != nil:
		return nil, err
	case len(raw) == 0: // most likely, the command that feeds the pipe has failed
		return nil, cli.Usagef("%s is empty, so nothing was stored; 'claviger secret delete' removes a secret", sourceOf(file))
	}
	v := &value{format: api.SecretBytes, bytes: raw}
	for _, oddity := range files.Oddities(raw) {
		v.notes = append(v.notes, "the value "+oddity)
	}
	return v, nil
}

// readFields reads a .env file, and returns its variables as one JSON object.
func readFields(s *cli.Streams, file string) (*value, error) {
	raw, err := s.ReadFile(file, dotenv.MaxSize)
	if err != nil {
		return nil, err
	}
	defer clear(raw)
	entries, err := dotenv.ParseFields(raw)
	if err != nil {
		return nil, cli.Usagef("%s: %w", sourceOf(file), err)
	}
	if len(entries) == 0 {
		return nil, cli.Usagef("%s has no line NAME=value", sourceOf(file))
	}

	v := &value{format: api.SecretFields}
	fields := map[string]string{}
	for _, e := range entries {
		fields[e.Name] = e.Value
		// Notes identify a value by its line, because in a malformed file a name may be part of another value.
		for _, oddity := range append(files.Oddities([]byte(e.Value)), e.Notes...) {
			v.notes = append(v.notes, fmt.Sprintf("the value in line %d %s", e.Line, oddity))
		}
	}

	v.bytes, err = EncodeFields(fields)
	if err != nil {
		return nil, err
	}
	if len(v.bytes) > api.MaxSecret {
		return nil, cli.Usagef("%s is too large: its fields take %d bytes as JSON, and a secret has up to 64 KiB (%d bytes)",
			sourceOf(file), len(v.bytes), api.MaxSecret)
	}
	return v, nil
}

// EncodeFields returns a value in the format api.SecretFields.
func EncodeFields(fields map[string]string) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(fields); err != nil {
		return nil, err
	}
	return bytes.TrimSpace(text.Bytes()), nil
}
