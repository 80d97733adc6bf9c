package fn

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fnCaller is somebody who may call.
type fnCaller struct {
	Name      string   `yaml:"name"`
	Key       string   `yaml:"key"`        // what 'claviger fn key' prints: a hash, which opens nothing
	Functions []string `yaml:"functions"`  // all if it is left out
	PerMinute int      `yaml:"per_minute"` // calls
	AtOnce    int      `yaml:"at_once"`    // calls
	Until     string   `yaml:"until"`      // a day, its end in UTC, or an instant
}

func (c *fnCaller) parse(where string) (out client.Caller, err error) {
	out = client.Caller{Name: c.Name, Functions: c.Functions, PerMinute: c.PerMinute, AtOnce: c.AtOnce}
	key, err := hex.DecodeString(strings.TrimSpace(c.Key))
	if err != nil || len(key) != len(out.Key) {
		return out, cli.Usagef("%s: %q: key has 64 hex digits, as 'claviger fn key' prints them", where, c.Name)
	}
	copy(out.Key[:], key)
	if text := strings.TrimSpace(c.Until); text != "" {
		if out.Until, err = time.Parse(time.DateOnly, text); err == nil {
			out.Until = out.Until.AddDate(0, 0, 1)
		} else if out.Until, err = time.Parse(time.RFC3339, text); err != nil {
			return out, cli.Usagef("%s: %q: until is a day or an instant, as in 2027-06-30 or 2027-06-30T18:00:00Z", where, c.Name)
		}
	}
	return out, nil
}

func fnKeyCommand(s *cli.Streams) *cobra.Command {
	dir := "."
	cmd := &cobra.Command{
		Use: "key NAME", Short: "Generate a key for a caller of a project",
		Long: `Writes a new caller key to NAME.key, and prints the lines to add to ` + projectFile + `. They take effect with the next deployment.
Once a project lists callers, nobody else can call it.`,
		Example: "  claviger fn key acme --dir passwords",
		Args:    cobra.ExactArgs(1),
		RunE:    func(_ *cobra.Command, args []string) error { return fnKey(s, dir, args[0]) },
	}
	cmd.Flags().StringVar(&dir, "dir", dir, "`directory` for the file")
	return cmd
}

func fnKey(s *cli.Streams, dir, name string) error {
	if !ProjectName.MatchString(name) {
		return cli.Usagef("%q is not a valid name for a key: use up to 64 of a-z, 0-9 and '-'", name)
	}
	key := make([]byte, client.CallerKeySize)
	if _, err := rand.Read(key); err != nil {
		return err
	}
	file := filepath.Join(dir, name+".key")
	err := files.WriteNew(file, []byte(hex.EncodeToString(key)+"\n"))
	if errors.Is(err, fs.ErrExist) {
		return cli.Usagef("%s exists: choose another name, or delete the file if nobody calls with it", file)
	}
	if err != nil {
		return err
	}
	hash := client.HashCallerKey(key)
	out := struct {
		Name string `json:"name"`
		Key  string `json:"key"` // as in project.yaml
		File string `json:"file"`
	}{name, hex.EncodeToString(hash[:]), file}
	return s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "callers:\n  - name: %s\n    key: %s # of %s, which goes to the caller and nobody else\n", out.Name, out.Key, file)
	})
}

// readCallerKey reads what fn key writes.
func readCallerKey(s *cli.Streams, name string) ([]byte, error) {
	return files.ReadKey(s, name, "%s is not a valid caller's key: want 64 hex digits, as 'claviger fn key' writes them")
}
