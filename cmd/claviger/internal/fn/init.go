package fn

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/sim/simworld"
)

var ProjectName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,63}$`)

// namesFirmware matches a canonical constraint with the measurement of a VM's firmware.
var namesFirmware = regexp.MustCompile(`(^| )(TD|SNP):`)

func fnInitCommand(s *cli.Streams) *cobra.Command {
	p := newProject{}
	var typescript, worker, inGo, inRust, inPython bool
	cmd := &cobra.Command{
		Use: "init DIR", Short: "Create a project from a sample password manager",
		Long: `Creates DIR with project.yaml, index.js (a small password manager) with tests, a fresh owner key and a .gitignore that keeps
the key out of version control. An existing .gitignore is extended. If any of the other files exists, nothing is written.

By default the project uses the simulator's runtime. For a real host, pass its policy as --runtime POLICY:<id>. With any
other constraint, a host in a VM loses its projects' data at the provider's next firmware update.`,
		Example: "  claviger fn init passwords\n  claviger fn init orders --runtime \"POLICY:$ID\" --host https://fn.example",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if chosen := slices.DeleteFunc([]bool{inGo, inPython, inRust, typescript, worker}, func(set bool) bool { return !set }); len(chosen) > 1 {
				return cli.Usagef("give only one of --go, --python, --rust, --typescript and --worker")
			}
			c, err := userinput.ParseConstraint("--runtime", p.runtime)
			if err != nil {
				return err
			}
			if p.runtime = c.String(); namesFirmware.MatchString(p.runtime) {
				fmt.Fprintln(s.Err, "warning: --runtime names the firmware of a VM. The provider's next update loses the project's data permanently. Use a host with 'runtime: POLICY:<id>'.")
			}
			if err := hostURL("--host", p.host); err != nil {
				return err
			}
			p.files = []files.New{{Name: "index.js", Content: string(simsite.PasswordManager)}, {Name: "index.test.js", Content: firstTests}}
			p.code = "bundle: index.js                 # one file of JavaScript; exported functions can be called"
			if typescript {
				if p.files, err = typescriptProject(); err != nil {
					return err
				}
				p.code = "entry: src/index.ts              # exported functions can be called"
			}
			if worker {
				p.asWorker()
			}
			if inGo || inRust {
				if err := p.asModule(inGo); err != nil {
					return err
				}
			}
			if inPython {
				if err := p.inPython(cmd.Context(), s); err != nil {
					return err
				}
			}
			return fnInit(s, args[0], p)
		},
	}
	cmd.Flags().StringVar(&p.runtime, "runtime", simworld.RuntimeImage.Constraint(), "`constraint` of the function runtime that may run the project")
	cmd.Flags().StringVar(&p.host, "host", DefaultHost, "`URL` of the function host")
	cmd.Flags().StringVar(&p.data, "data", client.DataProject, "`scope` of the code that can read stored data: project, code or sealed")
	cmd.Flags().StringVar(&p.owner, "owner", "", "use the existing owner key in this `file` instead of creating one; project.yaml refers to it, and it is not copied")
	cmd.Flags().BoolVar(&typescript, "typescript", false, "create a TypeScript project, which can use npm packages")
	cmd.Flags().BoolVar(&worker, "worker", false, "create a worker, which handles HTTP requests as Hono apps do")
	cmd.Flags().BoolVar(&inGo, "go", false, "create a Go project, compiled to WebAssembly")
	cmd.Flags().BoolVar(&inRust, "rust", false, "create a Rust project, compiled to WebAssembly")
	cmd.Flags().BoolVar(&inPython, "python", false, "create a Python project")
	return cmd
}

// DefaultHost is where 'claviger dev' and 'claviger sim init' have their function host.
const DefaultHost = "http://127.0.0.1:7401"

// plainPath matches names that a shell takes as they stand.
var plainPath = regexp.MustCompile(`^[A-Za-z0-9_.][A-Za-z0-9_./-]*$`)

// simFlag is the flag for the simulated world that somebody at work here means: the newest one below this directory, unless commands
// find one by themselves. People paste it into a shell, and anybody may have made the directories.
func simFlag(s *cli.Streams) string {
	if s.Getenv(connect.SimVariable) != "" || simworld.FindDev() != "" {
		return ""
	}
	flag, newest := "", time.Time{}
	names, _ := filepath.Glob("*/world.json") // a good pattern
	for _, name := range names {
		if at, err := os.Stat(name); err == nil && at.ModTime().After(newest) && plainPath.MatchString(filepath.ToSlash(name)) {
			flag, newest = " --sim "+name, at.ModTime()
		}
	}
	return flag
}

// newProject is what fn init writes.
type newProject struct {
	runtime, host, data string
	owner               string // the file of an existing owner key; empty to create a key
	code                string // the line of project.yaml that names it
	files               []files.New
	build, ignored      string // the command that builds the code, if claviger does not, and its lines for .gitignore
	first               string // the first call, with %s for the flags, if the code is no password manager
}

// chooseOwner returns the owner's public key, the value of 'owner' in project.yaml, and the key file to create, if any. dir is absolute.
func (p newProject) chooseOwner(s *cli.Streams, dir string) (public ed25519.PublicKey, setting string, create []files.New, err error) {
	if p.owner == "" {
		public, key, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			return nil, "", nil, err
		}
		return public, "owner.key", []files.New{{Name: "owner.key", Content: hex.EncodeToString(key.Seed()) + "\n", Secret: true}}, nil
	}
	path, err := filepath.Abs(p.owner)
	if err != nil {
		return nil, "", nil, err
	}
	key, err := ReadOwner(s, path)
	if err != nil {
		return nil, "", nil, fmt.Errorf("--owner: %w", err)
	}
	if relative, err := filepath.Rel(dir, path); err == nil && !filepath.IsAbs(p.owner) {
		path = relative
	}
	return key.Public().(ed25519.PublicKey), fmt.Sprintf("%q", filepath.ToSlash(path)), nil, nil
}

func fnInit(s *cli.Streams, dir string, p newProject) error {
	if _, err := (&fnSettings{Data: p.data}).signed("--data"); err != nil {
		return err
	}
	full, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	name := filepath.Base(full)
	if !ProjectName.MatchString(name) {
		return cli.Usagef("the directory name becomes the project's name, and %q is not valid: use up to 64 of a-z, 0-9 and '-'", name)
	}
	public, owner, keyFile, err := p.chooseOwner(s, full)
	if err != nil {
		return err
	}
	list := slices.Concat([]files.New{
		{Name: projectFile, Content: fmt.Sprintf(`# A project of confidential functions. Paths are relative to this file.
project: %s
%s
owner: %-25s # whoever has this key can deploy; keep it out of version control
%-32s # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "%s"
host: %s       # relays encrypted messages; not trusted
`, name, p.code, owner, "data: "+p.data, p.runtime, p.host)},
	}, keyFile, []files.New{
		{Name: files.Ignore, Content: "owner.key\n*.key\n.env\n" + seenFile + "\n" + proxyTokenFile + "\nbuild/\nnode_modules/\n" + p.ignored},
	}, p.files)
	if _, err := files.CreateAll(dir, list); errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; specify another folder, or move them away", err)
	} else if err != nil {
		return err
	}
	written := files.Names(list)
	out := struct {
		Dir     string   `json:"dir"`
		Project string   `json:"project"`
		Owner   string   `json:"owner"`      // public key, hexadecimal
		Key     string   `json:"public_key"` // the same, as 'cluster operator-key' calls it
		Files   []string `json:"files"`
	}{dir, name, hex.EncodeToString(public), hex.EncodeToString(public), written}
	return s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "Wrote %s to %s. The owner's public key, for a function host that lists its owners:\n\n", strings.Join(written, ", "), dir)
		fmt.Fprintf(w, "  %s\n\nNext:\n\n", out.Owner)
		dir, sim := shellWord(dir), simFlag(s)
		if p.build != "" {
			fmt.Fprintf(w, "  (cd %s && %s)\n", dir, p.build)
		}
		fmt.Fprintf(w, "  claviger fn test --dir %s\n", dir)
		fmt.Fprintf(w, "  claviger fn deploy --dir %s%s\n", dir, sim)
		fmt.Fprintf(w, "  claviger fn "+cmp.Or(p.first, "call%s add 'my long token' example.org ada hunter2")+"\n", " --dir "+dir+sim)
	})
}
