package dev

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fn"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/sim/simworld"
)

// appFiles is what a new app begins with. NAME stands for its name.
//
//go:embed newapp
var appFiles embed.FS

func InitCommand(s *cli.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use: "init", Short: "Create an app or a guest (for functions, see 'fn init')",
		Long: `Choose the command that fits your workload:

  claviger init guest NAME   an existing service in any language, which runs in a confidential VM
  claviger init app NAME     a new service in Go, with an encrypted store
  claviger fn init NAME      functions in JavaScript, Python or WebAssembly, which run on a function host

Operators create a cluster with 'claviger cluster init'.`,
		Args: cli.NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(initAppCommand(s), initGuestCommand(s))
	return cmd
}

func initAppCommand(s *cli.Streams) *cobra.Command {
	var a newApp
	cmd := &cobra.Command{
		Use: "app NAME", Short: "Create an enclave app in Go from a sample note service",
		Long: `Creates the folder NAME with a sample app that runs on 'claviger dev': main.go, a test, the pinned cluster file, a
README and the EGo configuration. The folder must be new or empty.

A policy determines which builds can read the app's data. On 'claviger dev', the command creates one, with an approver
key next to the cluster file. For another cluster, create a policy first and pass it with --policy. On real hardware,
the app does not start until main.go names a policy.

go.mod requires this command's version of Claviger, or refers to your checkout if the command was built from one.`,
		Example: "  claviger init app notes\n  claviger init app notes --cluster prod/cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			full, err := filepath.Abs(args[0])
			if err != nil {
				return err
			}
			a.dir, a.name = args[0], filepath.Base(full)
			return a.write(cmd.Context(), s)
		},
	}
	a.flags.RegisterOffline(s, cmd.Flags())
	cmd.Flags().StringVar(&a.policy, "policy", "", "`constraint` that the app's data is bound to, such as POLICY:4fe6…")
	cmd.Flags().StringVar(&a.source, "source", "", "`folder` with a checkout of Claviger to build with")
	return cmd
}

type newApp struct {
	dir, name       string
	flags           connect.Flags
	cluster         string // file
	source, version string // of Claviger: a checkout, or else a version of the module, if one is known
	complete        bool   // go.mod and go.sum need no 'go mod tidy'
	pins            []byte // content of the cluster file
	policy          string // constraint; empty if nobody has made one
	approver        string // file with the key that approves builds; empty if it is not ours
	hardware        bool   // the cluster is not simulated
	document        []byte // of a policy that the cluster does not have yet
}

func (a *newApp) write(ctx context.Context, s *cli.Streams) error {
	if !fn.ProjectName.MatchString(a.name) {
		return cli.Usagef("the folder name becomes the app's name, and %q is not valid: use up to 64 of a-z, 0-9 and '-'", a.name)
	}
	pinned, err := a.pinned(s)
	if err != nil {
		return err
	}
	module, err := a.module()
	if err != nil {
		return err
	}
	if there, err := os.ReadDir(a.dir); (err == nil && len(there) > 0 && !(len(there) == 1 && there[0].Name() == "lost+found")) || (err != nil && !errors.Is(err, fs.ErrNotExist)) {
		return errors.Join(fmt.Errorf("%s already exists, and nothing in it was changed: specify a new folder", a.dir), err)
	}
	if err := a.govern(ctx, s, pinned); err != nil {
		return err
	}
	list, err := a.files()
	if err != nil {
		return err
	}
	list = append(list, module...)
	if _, err := files.CreateAll(a.dir, list); err != nil {
		return err
	}
	names := files.Names(list)
	if a.tidy(ctx, s); a.complete && a.source == "" {
		names = append(names, "go.sum")
	}
	out := struct {
		Dir   string   `json:"dir"`
		Name  string   `json:"name"`
		Files []string `json:"files"`
		Bound string   `json:"policy,omitempty"`
	}{Dir: a.dir, Name: a.name, Files: names, Bound: a.policy}
	return s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "Wrote %s to %s.\n", strings.Join(out.Files, ", "), a.dir)
		a.next(w)
	})
}

// next says what to do with the new folder.
func (a *newApp) next(w io.Writer) {
	sim, tidy, elsewhere := "", "", ""
	if world := filepath.Join(filepath.Dir(a.cluster), simworld.WorldFile); !a.hardware && exists(world) {
		if full, err := filepath.Abs(world); err == nil {
			sim = "  export " + connect.SimVariable + "=" + remedy.Path(full) + "\n"
		}
		if findsWorld(a.dir, world) {
			sim, elsewhere = "", "\nIf you move the app out of this folder, name the simulator:\n\n"+sim
		}
	}
	if !a.complete {
		tidy = "  go mod tidy\n"
	}
	if a.source != "" {
		fmt.Fprintln(w, "go.mod names your checkout of Claviger. README.md says how to build with a release instead.")
	}
	file, approver := remedy.Path(filepath.Join(a.dir, policyFile)), remedy.Path(a.approver)
	switch {
	case a.document != nil:
		fmt.Fprintf(w, `
The cluster is not running, so it does not have the app's policy yet. Start 'claviger dev', and create it:

%s  claviger cluster team %s --member %s.pub --key %s
  claviger policy propose %s --key %s
`, sim, policy.DevTeam, approver, remedy.Path(filepath.Join(filepath.Dir(a.cluster), devOperator)), file, approver)
	case a.approver != "":
		fmt.Fprintf(w, "The policy %s allows this build. Approve later builds with the key %s: a new build prints the command when it starts.\n", DevPolicy(a.name), a.approver)
	case a.policy == "":
		why := "Only this exact build will be able to read the app's data."
		if a.hardware {
			why = "The app does not start without a policy, because a new build or a VM's new firmware would lose its data."
		}
		fmt.Fprintf(w, `
%[4]s
Before you store any data, create a policy so that you can allow later builds:

  claviger policy new TEAM/%[1]s --approver KEY.pub >%[2]s
  claviger policy propose %[2]s --cluster %[3]s --key KEY

and write the constraint that this prints into main.go, as Policy.
`, a.name, file, remedy.Path(a.cluster), why)
	}
	fmt.Fprintf(w, `
Next:

  cd %s
%s  go test
%s  go run .

and in another terminal, in the same folder:

%[3]s  claviger app call %s write 'buy milk'
  claviger app call %[4]s read
%[5]s`, remedy.Path(a.dir), tidy, sim, a.name, elsewhere)
}

// findsWorld reports whether commands in a folder find a world file by themselves.
func findsWorld(dir, world string) bool {
	dev := filepath.Dir(world)
	_, outside := files.Outside(filepath.Join(dev, ".."), dir)
	return filepath.Base(dev) == connect.DevDirectory && !outside
}

// pinned is the cluster file.
func (a *newApp) pinned(s *cli.Streams) (*clusterfile.File, error) {
	a.cluster = a.flags.ClusterFile()
	var err error
	if a.pins, err = s.ReadFile(a.cluster, clusterfile.MaxFile); err != nil {
		return nil, fmt.Errorf("the app needs a cluster to pin: %w; start 'claviger dev' here, or specify a cluster file with --cluster", err)
	}
	file, err := clusterfile.Parse(a.pins)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.cluster, err)
	}
	m, err := file.ManifestOf()
	a.hardware = err == nil && !m.Root.Simulated
	if err == nil && !a.flags.Named() {
		if _, err := a.flags.Pinned(); err != nil {
			return nil, err
		}
		connect.DevWorld(s, m) // for its notice
	}
	return file, nil
}

// policyFile has the text of a policy that the cluster does not have yet.
const policyFile = "policy.yaml"

// missingPolicy is no constraint, so an app with it makes no data.
const missingPolicy = "POLICY:<id>"

// files are those of the new folder.
func (a *newApp) files() (list []files.New, err error) {
	bound := a.policy
	if bound == "" && a.hardware {
		bound = missingPolicy
	}
	toolchain, _, _ := strings.Cut(runtime.Version(), " ")
	fill := strings.NewReplacer("NAME", a.name, "BOUND", bound, "GOVERSION", toolchain)
	err = fs.WalkDir(appFiles, "newapp", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := appFiles.ReadFile(name)
		list = append(list, files.New{Name: strings.TrimSuffix(filepath.Base(name), ".txt"), Content: fill.Replace(string(raw))})
		return err
	})
	if a.document != nil {
		list = append(list, files.New{Name: policyFile, Content: string(a.document)})
	}
	return append(list,
		files.New{Name: "cluster.json", Content: string(a.pins)},
		files.New{Name: files.Ignore, Content: "/" + a.name + "\n/" + a.name + ".exe\n/data/\n/go.work*\n/private.pem\n*.sender*\n"},
		files.New{Name: ".gitattributes", Content: "# Line ends stay as they are, so that every clone gives the same build.\n* -text\n"},
	), err
}
