package fn

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/enclave/functions/client"
)

// fnCaller is an entry of the list "callers" in project.yaml. It allows the holder of one key to call the project.
type fnCaller struct {
	Name      string   `yaml:"name"`
	Key       string   `yaml:"key"`        // the hash of the caller's key, as 'claviger fn key' prints it; not secret
	Functions []string `yaml:"functions"`  // the functions that the caller may call; all if omitted
	PerMinute int      `yaml:"per_minute"` // the maximum number of calls per minute
	AtOnce    int      `yaml:"at_once"`    // the maximum number of concurrent calls
	Until     string   `yaml:"until"`      // the expiry: an RFC 3339 time, or a date, which means the end of that day in UTC
}

func (c *fnCaller) parse(where string) (out client.Caller, err error) {
	out = client.Caller{Name: c.Name, Functions: c.Functions, PerMinute: c.PerMinute, AtOnce: c.AtOnce}
	key, err := hex.DecodeString(strings.TrimSpace(c.Key))
	if err != nil || len(key) != len(out.Key) {
		return out, cli.Usagef("%s: %q: key has 64 hex digits, as 'claviger fn key' prints them", where, c.Name)
	}
	copy(out.Key[:], key)

	until := strings.TrimSpace(c.Until)
	if until == "" {
		return out, nil
	}
	if day, err := time.Parse(time.DateOnly, until); err == nil {
		out.Until = day.AddDate(0, 0, 1) // the end of that day
		return out, nil
	}
	out.Until, err = time.Parse(time.RFC3339, until)
	if err != nil {
		return out, cli.Usagef("%s: %q: until is a day or an instant, as in 2027-06-30 or 2027-06-30T18:00:00Z", where, c.Name)
	}
	return out, nil
}

func fnKeyCommand(s *cli.Streams) *cobra.Command {
	dir := "."
	cmd := &cobra.Command{
		Use: "key NAME", Short: "Generate a key for a caller of a project",
		Long: `Writes a new caller key to NAME.key, and prints the lines to add to ` + projectFile + `. They take effect with the next deployment.
Only the caller named ` + client.Developer + ` gets logs and stacks, and commands use its key if it is in the project's directory.`,
		Example: "  claviger fn key acme --dir passwords",
		Args:    cobra.ExactArgs(1),
		RunE:    func(_ *cobra.Command, args []string) error { return fnKey(s, dir, args[0]) },
	}
	cmd.Flags().StringVar(&dir, "dir", dir, "`directory` for the file")
	return cmd
}

func fnKey(s *cli.Streams, dir, name string) error {
	if !fnsettings.ProjectName.MatchString(name) {
		return cli.Usagef("%q is not a valid name for a key: use up to 64 of a-z, 0-9 and '-'", name)
	}
	key, hash := newCallerKey()
	file := filepath.Join(dir, name+".key")
	err := files.WriteNew(file, []byte(key))
	if errors.Is(err, fs.ErrExist) {
		return cli.Usagef("%s exists: choose another name, or delete the file if nobody calls with it", file)
	}
	if err != nil {
		return err
	}
	out := struct {
		Name string `json:"name"`
		Key  string `json:"key"` // the hash of the key, for project.yaml
		File string `json:"file"`
	}{name, hash, file}
	return s.Print(out, func(w io.Writer) {
		if config.Lines(filepath.Join(dir, projectFile))["callers"] == 0 { // otherwise the entry continues the file's list
			fmt.Fprintln(w, "callers:")
		}
		fmt.Fprintf(w, "  - name: %s\n    key: %s # of %s, which goes to the caller and nobody else\n", out.Name, out.Key, file)
	})
}

// newCallerKey returns the content of a new key file, and the key's hash for project.yaml.
func newCallerKey() (content, hash string) {
	key := make([]byte, client.CallerKeySize)
	_, _ = rand.Read(key) // never fails
	sum := client.HashCallerKey(key)
	return hex.EncodeToString(key) + "\n", hex.EncodeToString(sum[:])
}

// developerKeyFile is the caller key that 'fn init' creates.
const developerKeyFile = client.Developer + ".key"

// callerKeyUsage describes the flag --key.
const callerKeyUsage = "`file` with the key that the project's owner gave you; default " + developerKeyFile + " in the project's directory"

// defaultCallerKey returns the path of the developer's key in dir, or "" if there is none. It ignores a symbolic link, with
// which somebody else's project could have any of the user's keys sent to a runtime of their choice.
func defaultCallerKey(dir string) string {
	name := filepath.Join(dir, developerKeyFile)
	if info, err := os.Lstat(name); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	return name
}

// readCallerKey reads a key file that 'claviger fn key' has written.
func readCallerKey(s *cli.Streams, name string) ([]byte, error) {
	return files.ReadKey(s, name, "%s is not a valid caller's key: want 64 hex digits, as 'claviger fn key' writes them")
}
