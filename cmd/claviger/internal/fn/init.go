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
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/sim/simworld"
)

func fnInitCommand(s *cli.Streams) *cobra.Command {
	p := newProject{}
	var cluster connect.Flags
	var typescript, worker, inGo, inRust, inPython bool
	cmd := &cobra.Command{
		Use: "init DIR", Short: "Create a project from a sample password manager",
		Long: `Creates DIR with project.yaml, index.js (a small password manager) with tests, a fresh owner key and a .gitignore that keeps
keys out of version control. An existing .gitignore is extended. If any of the other files exists, nothing is written.

Unless you pass --open, the project can be called only with the new ` + developerKeyFile + `. 'claviger fn key' adds callers.

By default the project uses the simulator's runtime. For a real host, ask the approvers of its runtime for their policy, and
pass it as --runtime TEAM/NAME, which the cluster resolves, or as POLICY:<id>.`,
		Example: "  claviger fn init passwords\n  claviger fn init orders --runtime ops/functions --cluster cluster.json --host https://fn.example",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			kinds := []bool{inGo, inPython, inRust, typescript, worker}
			chosenKinds := slices.DeleteFunc(kinds, func(set bool) bool { return !set })
			if len(chosenKinds) > 1 {
				return cli.Usagef("give only one of --go, --python, --rust, --typescript and --worker")
			}
			var err error
			p.runtime, err = resolveRuntime(cmd.Context(), &cluster, p.runtime)
			if err != nil {
				return err
			}
			if userinput.NamesFirmware(p.runtime) {
				fmt.Fprintln(s.Err,
					"warning: --runtime names the firmware of a VM. The provider's next update loses the project's data permanently. Use a host with 'runtime: POLICY:<id>'.")
			}
			if err := checkHostURL("--host", p.host); err != nil {
				return err
			}

			p.files = []files.New{{Name: "index.js", Content: string(simsite.PasswordManager)}, {Name: "index.test.js", Content: firstTests}}
			p.codeSetting = "bundle: index.js                 # one file of JavaScript; exported functions can be called"
			if typescript {
				p.files, err = typescriptProject()
				if err != nil {
					return err
				}
				p.codeSetting = "entry: src/index.ts              # exported functions can be called"
			}
			if worker {
				p.asWorker()
			}
			if inGo || inRust {
				if err := p.asModule(inGo); err != nil { // Go if inGo is set, and otherwise Rust
					return err
				}
			}
			if inPython {
				if err := p.asPython(cmd.Context(), s); err != nil {
					return err
				}
			}
			return fnInit(s, args[0], p)
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().StringVar(&p.runtime, runtimeFlag, simworld.RuntimeImage.Constraint(),
		"`policy` of the function runtime that may run the project: TEAM/NAME, or a constraint")
	cmd.Flags().StringVar(&p.host, "host", fnsettings.DefaultHost, "`URL` of the function host")
	cmd.Flags().StringVar(&p.data, "data", client.DataProject, "`scope` of the code that can read stored data: project, code or sealed")
	cmd.Flags().StringVar(&p.owner, "owner", "",
		"use the existing owner key in this `file` instead of creating one; project.yaml refers to it, and it is not copied")
	cmd.Flags().BoolVar(&p.open, "open", false, "let anybody call the project, including the host; its code must then check permissions")
	cmd.Flags().BoolVar(&typescript, "typescript", false, "create a TypeScript project, which can use npm packages")
	cmd.Flags().BoolVar(&worker, "worker", false, "create a worker, which handles HTTP requests as Hono apps do")
	cmd.Flags().BoolVar(&inGo, "go", false, "create a Go project, compiled to WebAssembly")
	cmd.Flags().BoolVar(&inRust, "rust", false, "create a Rust project, compiled to WebAssembly")
	cmd.Flags().BoolVar(&inPython, "python", false, "create a Python project")
	return cmd
}

// plainPath matches paths that need no quoting in a shell.
var plainPath = lazyregexp.New(`^[A-Za-z0-9_.][A-Za-z0-9_./-]*$`)

// simFlag returns the --sim flag for the commands that 'fn init' suggests. It names the newest simulated world in a
// subdirectory of the working directory, and is empty if commands find a world without the flag. Paths that need
// quoting are skipped, because users paste the flag into a shell, and the directory names are not trusted.
func simFlag(s *cli.Streams) string {
	if s.Getenv(connect.SimVariable) != "" || simworld.FindDev() != "" {
		return ""
	}
	var flag string
	var newest time.Time
	names, _ := filepath.Glob("*/world.json") // Glob fails only for an invalid pattern
	for _, name := range names {
		info, err := os.Stat(name)
		if err == nil && info.ModTime().After(newest) && plainPath.MatchString(filepath.ToSlash(name)) {
			flag = " --sim " + name
			newest = info.ModTime()
		}
	}
	return flag
}

// newProject describes the project that 'fn init' creates.
type newProject struct {
	runtime, host, data string
	owner               string      // the file of an existing owner key; empty to create a key
	open                bool        // anybody may call
	codeSetting         string      // the lines of project.yaml that name the code
	files               []files.New // the sources and tests
	buildCommand        string      // the command that builds the code; empty if claviger builds it
	ignored             string      // additional lines for .gitignore
	firstCall           string      // the suggested first call, with %s for the flags; empty for the sample password manager
}

// chooseOwner returns the owner's public key, the value of 'owner' in project.yaml, and the key file to create, if any.
// dir is absolute.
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
	// If --owner is a relative path, project.yaml gets one too, but relative to the project's directory.
	if relative, err := filepath.Rel(dir, path); err == nil && !filepath.IsAbs(p.owner) {
		path = relative
	}
	return key.Public().(ed25519.PublicKey), fmt.Sprintf("%q", filepath.ToSlash(path)), nil, nil
}

// chooseCallers returns the lines of project.yaml that say who may call, and the key file to create, if any. The lines come last
// in the file, so that the output of 'fn key' can be appended.
func (p newProject) chooseCallers() (setting string, create []files.New) {
	if p.open {
		return "open_to_any_caller: true         # anybody may call, including the host\n", nil
	}
	key, hash := newCallerKey()
	setting = fmt.Sprintf(`callers:                         # nobody else may call; 'claviger fn key' prints further entries
  - name: %-22s # has %s, and alone gets logs and stacks
    key: %s
`, client.Developer, developerKeyFile, hash)
	return setting, []files.New{{Name: developerKeyFile, Content: key, Secret: true}}
}

func fnInit(s *cli.Streams, dir string, p newProject) error {
	// Validate --data before any file is written.
	if _, err := (&fnSettings{Data: p.data}).toSettings("--data"); err != nil {
		return err
	}
	full, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	name := filepath.Base(full)
	if !fnsettings.ProjectName.MatchString(name) {
		return cli.Usagef("the directory name becomes the project's name, and %q is not valid: use up to 64 of a-z, 0-9 and '-'", name)
	}
	public, ownerSetting, keyFile, err := p.chooseOwner(s, full)
	if err != nil {
		return err
	}
	callersSetting, callerKeyFile := p.chooseCallers()

	projectYAML := fmt.Sprintf(`# A project of confidential functions. Paths are relative to this file.
project: %s
%s
owner: %-25s # whoever has this key can deploy; keep it out of version control
%-32s # who reads what is stored. project: all code that you deploy; code: only the version that stored it
runtime: "%s"
host: %s       # relays encrypted messages; not trusted
`, name, p.codeSetting, ownerSetting, "data: "+p.data, p.runtime, p.host)
	ignored := "owner.key\n*.key\n.env\n" + seenFile + "\n" + proxyTokenFile + "\nbuild/\nnode_modules/\n" + p.ignored
	list := slices.Concat(
		[]files.New{{Name: projectFile, Content: projectYAML + callersSetting}},
		keyFile,
		callerKeyFile,
		[]files.New{{Name: files.Ignore, Content: ignored}},
		p.files,
	)
	_, err = files.CreateAll(dir, list)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; specify another folder, or move them away", err)
	}
	if err != nil {
		return err
	}

	written := files.Names(list)
	out := struct {
		Dir     string   `json:"dir"`
		Project string   `json:"project"`
		Owner   string   `json:"owner"`      // public key, hexadecimal
		Key     string   `json:"public_key"` // the same key, under the field name that 'cluster operator-key' uses
		Files   []string `json:"files"`
	}{dir, name, hex.EncodeToString(public), hex.EncodeToString(public), written}
	return s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "Wrote %s to %s. The owner's public key, for a function host that lists its owners:\n\n", strings.Join(written, ", "), dir)
		fmt.Fprintf(w, "  %s\n\nNext:\n\n", out.Owner)
		p.printNextSteps(w, shellWord(dir), simFlag(s))
	})
}

// printNextSteps prints the commands that build, test, deploy and call the new project. dir is already quoted for a shell,
// and sim is the result of simFlag.
func (p newProject) printNextSteps(w io.Writer, dir, sim string) {
	if p.buildCommand != "" {
		fmt.Fprintf(w, "  (cd %s && %s)\n", dir, p.buildCommand)
	}
	fmt.Fprintf(w, "  claviger fn test --dir %s\n", dir)
	fmt.Fprintf(w, "  claviger fn deploy --dir %s%s\n", dir, sim)
	callFormat := cmp.Or(p.firstCall, "call%s add 'my long token' example.org ada hunter2")
	fmt.Fprintf(w, "  claviger fn "+callFormat+"\n", " --dir "+dir+sim)
}
