package guestimage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/compose"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
)

// Subdirectories of the user's folder.
const (
	filesDir          = "files"
	productionOutput  = "out"
	developmentOutput = "out-dev"
)

// folder is the user's description of a guest. A command sets the first group of fields, and then calls load.
type folder struct {
	s            *cli.Streams
	development  bool
	keepDate     bool     // see compose.Options
	composeFiles []string // empty to search the folder
	profiles     []string
	out          string // the directory for the image; empty for the default

	dir         string
	composeFile string // the first one
	settings    settings
	files       []string         // the entries of files/ that go into the image, relative to it, with parents first
	project     *compose.Project // nil without a Compose file

	hasPrivateKey bool // deploy/image/guest.check will refuse the image
}

func (f *folder) registerFlags(s *cli.Streams, cmd *cobra.Command) {
	f.s = s
	cmd.Flags().StringArrayVarP(&f.composeFiles, "file", "f", nil, "a Compose `file`; repeat it to merge several. FOLDER is by default the directory of the first")
	cmd.Flags().StringArrayVar(&f.profiles, "profile", nil, "also run the services of a Compose `profile`; can be repeated")
}

// load reads and checks the folder that args name. It uses no network, and writes nothing.
func (f *folder) load(ctx context.Context, args []string) error {
	if err := f.locate(args); err != nil {
		return err
	}
	if err := f.loadSettings(); err != nil {
		return err
	}
	if err := f.loadProject(ctx); err != nil {
		return err
	}
	if err := f.listFiles(); err != nil {
		return err
	}
	if err := f.checkForIgnoredFiles(); err != nil {
		return err
	}
	return f.scanFiles()
}

// locate chooses the folder, its Compose file and the output directory.
func (f *folder) locate(args []string) error {
	if len(f.composeFiles) > 0 {
		f.composeFile = f.composeFiles[0]
	}
	f.dir = filepath.Dir(f.composeFile)
	if len(args) > 0 {
		f.dir = args[0]
	}
	info, err := os.Stat(f.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return cli.Usagef("the folder %s does not exist", f.dir)
	}
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return cli.Usagef("%s is not a folder; name a Compose file with --file", f.dir)
	}
	if f.composeFile == "" {
		f.composeFile, _ = compose.Find(f.dir)
	}
	if f.development {
		f.out = filepath.Join(f.dir, developmentOutput)
	} else if f.out == "" {
		f.out = filepath.Join(f.dir, productionOutput)
	}
	return nil
}

func (f *folder) loadSettings() (err error) {
	file := filepath.Join(f.dir, settingsFile)
	if exists(file) {
		f.settings, err = readSettings(f.s, file)
		return err
	}
	if f.composeFile == "" {
		return cli.Usagef("there is neither %s nor %s; name a folder that has one of them", filepath.Join(f.dir, "compose.yaml"), file)
	}
	f.settings = settings{}
	return nil
}

func (f *folder) loadProject(ctx context.Context) error {
	if f.composeFile == "" {
		return nil
	}
	layout, err := cachePath(layoutCache)
	if err != nil {
		return err
	}
	out, err := filepath.Abs(f.out)
	if err != nil {
		return err
	}
	f.project, err = compose.Load(ctx, f.composeFile, compose.Options{
		Development: f.development,
		KeepDate:    f.keepDate,
		LookupEnv:   f.s.LookupEnv,
		FilesNamed:  len(f.composeFiles) > 0,
		MergedFiles: f.composeFiles[min(1, len(f.composeFiles)):],
		Profiles:    f.profiles,
		Warn:        f.warn,
		Progress:    f.s.Notice,
		Cache:       layout,
		Omit:        []string{out, filepath.Dir(layout)},
	})
	return err
}

func (f *folder) warn(message string) { f.s.Notice("warning: " + message) }

// lockAndPull brings compose.lock up to date, and downloads its images. Only update changes a recorded digest: those of the
// named services, or all.
func (f *folder) lockAndPull(ctx context.Context, update bool, services ...string) error {
	if f.project == nil {
		return nil
	}
	if err := f.project.Lock(ctx, update, services...); err != nil {
		return err
	}
	return f.project.Pull(ctx)
}

// fileDate returns the date for the files of the image. It is zero if the recipe's own date applies.
func (f *folder) fileDate() time.Time {
	if f.project == nil {
		return time.Time{}
	}
	return f.project.Date()
}

// application returns the containers of the guest, which may be none.
func (f *folder) application() *container.Application {
	if f.project == nil {
		return &container.Application{}
	}
	return f.project.Manifest()
}

// publishedPort is a port on which the guest accepts connections for a container.
type publishedPort struct {
	Port     uint16 `json:"port"`
	Protocol string `json:"protocol"`
	Service  string `json:"service"`
}

func (p publishedPort) String() string {
	return fmt.Sprintf("%d/%s (%s)", p.Port, p.Protocol, p.Service)
}

func (f *folder) publishedPorts() []publishedPort {
	ports := []publishedPort{}
	for _, service := range f.application().Services {
		for _, p := range service.Ports {
			if f.development || !p.DevOnly {
				ports = append(ports, publishedPort{p.Published, p.Protocol, service.Name})
			}
		}
	}
	return ports
}

// neededSecret is a secret that the guest's policy must have.
type neededSecret struct {
	Name      string   `json:"name"`
	Variables []string `json:"variables,omitempty"` // the fields that it must have
	Optional  []string `json:"optional_variables,omitempty"`
}

func (f *folder) neededSecrets() []neededSecret {
	secrets := []neededSecret{}
	if f.project == nil {
		return secrets
	}
	for _, secret := range f.project.Secrets() {
		secrets = append(secrets, neededSecret{secret.Name, secret.Fields, secret.Optional})
	}
	return secrets
}

// exists reports whether a path has an entry. A broken link or an unreadable entry counts, so that reading it reports the cause.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
