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
	"regexp"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	filescmd "github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fn"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/clusterfile"
	"github.com/claviger/claviger/internal/durable"
)

// appFiles is what a new app begins with. NAME stands for its name.
//
//go:embed newapp
var appFiles embed.FS

const (
	ownModule = "github.com/claviger/claviger"
	goVersion = "1.26.0" // that the module needs
)

func InitCommand(s *cli.Streams) *cobra.Command {
	cmd := &cobra.Command{Use: "init", Short: "Start a project", Args: cli.NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(initAppCommand(s))
	return cmd
}

func initAppCommand(s *cli.Streams) *cobra.Command {
	var cluster, source, policy string
	cmd := &cobra.Command{
		Use: "app NAME", Short: "Start an enclave app in Go: notes that only its clients read",
		Long: `Makes the folder NAME with an app that builds, runs on 'claviger dev' and has a test: main.go, main_test.go, the cluster file that it
pins, a README, and what EGo needs to know. A folder that has anything in it is left alone.

A policy says which builds have the app's data. For the cluster of 'claviger dev' one is created, with a key beside the cluster file that
approves the next builds. For another cluster create one first, and name it with --policy. Without it, an app for a cluster on
hardware does not start until you write the policy into main.go.

An app is built with the release of Claviger that this command is of, or with the checkout that it was built from.`,
		Example: "  claviger init app notes\n  claviger init app notes --cluster prod/cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			a := newApp{dir: args[0], name: filepath.Base(filepath.Clean(args[0])), cluster: cluster, source: source, policy: policy}
			return a.write(cmd.Context(), s)
		},
	}
	cmd.Flags().StringVar(&cluster, "cluster", "", "cluster `file` to compile in; default that of 'claviger dev' in this folder")
	cmd.Flags().StringVar(&policy, "policy", "", "`constraint` that the app's data is bound to, such as POLICY:4fe6…")
	cmd.Flags().StringVar(&source, "source", "", "`folder` with a checkout of Claviger to build with")
	return cmd
}

type newApp struct {
	dir, name       string
	cluster, source string
	pins            []byte // content of the cluster file
	policy          string // constraint; empty if nobody has made one
	approver        string // file with the key that approves builds; empty if it is not ours
	hardware        bool   // the cluster is not simulated
	document        []byte // of a policy that the cluster does not have yet
}

func (a *newApp) write(ctx context.Context, s *cli.Streams) error {
	if !fn.ProjectName.MatchString(a.name) {
		return cli.Usagef("the app is called like its folder, and %q is no name: use up to 64 of a-z, 0-9 and '-'", a.name)
	}
	pinned, err := a.pinned(s)
	if err != nil {
		return err
	}
	module, err := a.module()
	if err != nil {
		return err
	}
	if there, err := os.ReadDir(a.dir); err == nil && len(there) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%s is there already, and nothing in it was changed: name a new folder", a.dir), err)
	}
	if err := a.govern(ctx, s, pinned); err != nil {
		return err
	}
	files, err := a.files()
	if err != nil {
		return err
	}
	files = append(files, module...)
	if err := durable.MkdirAll(a.dir, 0o755); err != nil {
		return err
	}
	out := struct {
		Dir   string   `json:"dir"`
		Name  string   `json:"name"`
		Files []string `json:"files"`
		Bound string   `json:"policy,omitempty"`
	}{Dir: a.dir, Name: a.name, Bound: a.policy}
	for _, f := range files {
		if err := filescmd.WriteNew(filepath.Join(a.dir, f.Name), []byte(f.Content)); err != nil {
			return err
		}
		out.Files = append(out.Files, f.Name)
	}
	return s.Print(out, func(w io.Writer) {
		fmt.Fprintf(w, "Wrote %s to %s.\n", strings.Join(out.Files, ", "), a.dir)
		a.next(w)
	})
}

// next says what to do with the new folder.
func (a *newApp) next(w io.Writer) {
	sim, tidy := "", ""
	if world := filepath.Join(filepath.Dir(a.cluster), "world.json"); exists(world) {
		if full, err := filepath.Abs(world); err == nil {
			sim = "  export CLAVIGER_SIM=" + full + "\n"
		}
	}
	if a.source == "" {
		tidy = "  go mod tidy\n"
	}
	file := filepath.Join(a.dir, policyFile)
	switch {
	case a.document != nil:
		fmt.Fprintf(w, `
The cluster does not run, and does not have the app's policy yet. Start 'claviger dev', and create it:

%s  claviger cluster team %s --member %s.pub --key %s
  claviger policy propose %s --key %s
`, sim, policy.DevTeam, a.approver, filepath.Join(filepath.Dir(a.cluster), devOperator), file, a.approver)
	case a.approver != "":
		fmt.Fprintf(w, "The policy %s lets this build in. %s approves the next ones: start one to see the command.\n", DevPolicy(a.name), a.approver)
	case a.policy == "":
		why := "Only this very build will find the app's data."
		if a.hardware {
			why = "The app does not start without a policy, because a new build or a VM's new firmware would lose its data."
		}
		fmt.Fprintf(w, `
%[4]s
Before there is any data, create a policy, which lets in the next builds, too:

  claviger policy new TEAM/%[1]s --approver KEY.pub >%[2]s
  claviger policy propose %[2]s --cluster %[3]s --key KEY

and write the constraint that this prints into main.go, as Policy.
`, a.name, file, a.cluster, why)
	}
	fmt.Fprintf(w, `
Next:

  cd %s
%s  go test
%s  go run .

and in another terminal, in the same folder:

%[3]s  claviger app call %s write 'buy milk'
  claviger app call %[4]s read
`, a.dir, tidy, sim, a.name)
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

// pinned is the cluster file.
func (a *newApp) pinned(s *cli.Streams) (*clusterfile.File, error) {
	if a.cluster == "" {
		a.cluster = filepath.Join(connect.DevDirectory, "cluster.json")
	}
	var err error
	if a.pins, err = s.ReadFile(a.cluster, clusterfile.MaxFile); err != nil {
		return nil, fmt.Errorf("the app needs a cluster to believe: start 'claviger dev' here, or name a cluster file with --cluster: %w", err)
	}
	file, err := clusterfile.Parse(a.pins)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.cluster, err)
	}
	m, err := file.ManifestOf()
	a.hardware = err == nil && !m.Root.Simulated
	return file, nil
}

// policyFile has the text of a policy that the cluster does not have yet.
const policyFile = "policy.yaml"

// missingPolicy is no constraint, so an app with it makes no data.
const missingPolicy = "POLICY:<id>"

// files are those of the new folder.
func (a *newApp) files() (list []fn.NewFile, err error) {
	bound := a.policy
	if bound == "" && a.hardware {
		bound = missingPolicy
	}
	fill := strings.NewReplacer("NAME", a.name, "BOUND", bound)
	err = fs.WalkDir(appFiles, "newapp", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		raw, err := appFiles.ReadFile(name)
		list = append(list, fn.NewFile{Name: strings.TrimSuffix(filepath.Base(name), ".txt"), Content: fill.Replace(string(raw))})
		return err
	})
	if a.document != nil {
		list = append(list, fn.NewFile{Name: policyFile, Content: string(a.document)})
	}
	return append(list, fn.NewFile{Name: "cluster.json", Content: string(a.pins)}, fn.NewFile{Name: ".gitignore", Content: "/" + a.name + "\n/data/\n/go.work*\n/private.pem\n*.sender*\n"}), err
}

// fetched matches a version that the go command finds in the repository: a release, or a commit without changes beside it. released matches
// a release alone.
var (
	released = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+$`)
	fetched  = regexp.MustCompile(`^v[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$`)
)

// checkout is the folder above a source file that has a go.mod, or "" if there is none.
func checkout(file string) string {
	for dir := filepath.Dir(file); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if exists(filepath.Join(dir, "go.mod")) {
			return dir
		}
	}
	return ""
}

// module says where the sources of this module are: in a release, or in a checkout.
func (a *newApp) module() ([]fn.NewFile, error) {
	mod := fmt.Sprintf("module %s\n\ngo %s\n", a.name, goVersion)
	if a.source == "" {
		version := cli.ReadBuild().Version
		if _, here, _, ok := runtime.Caller(0); ok && !released.MatchString(version) {
			a.source = checkout(here)
		}
		if a.source == "" { // not built here, as all that a release has
			if fetched.MatchString(version) {
				mod += fmt.Sprintf("\nrequire %s %s\n", ownModule, version)
			}
			return []fn.NewFile{{Name: "go.mod", Content: mod}}, nil // without a version 'go mod tidy' takes the newest
		}
	}
	if raw, err := os.ReadFile(filepath.Join(a.source, "go.mod")); err != nil || !strings.HasPrefix(string(raw), "module "+ownModule+"\n") {
		return nil, cli.Usagef("--source: %s is no checkout of Claviger; name the folder that has its go.mod", a.source)
	}
	dir, err := filepath.Abs(a.dir)
	if err != nil {
		return nil, err
	}
	source, err := filepath.Abs(a.source)
	if err != nil {
		return nil, err
	}
	if near, err := filepath.Rel(dir, source); err == nil {
		source = filepath.ToSlash(near)
	}
	return []fn.NewFile{{Name: "go.mod", Content: mod}, {Name: "go.work", Content: fmt.Sprintf("go %s\n\nuse (\n\t.\n\t%q\n)\n", goVersion, source)}}, nil
}
