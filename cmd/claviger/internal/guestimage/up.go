package guestimage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

const (
	dataDisk     = "data.raw" // in the output directory, as in deploy/image/boot
	previousDisk = "previous.raw"
	minMemoryMiB = 512
)

// upFlags holds the command line of 'claviger guest up'.
type upFlags struct {
	folder
	update, rebuild bool
	name, world     string
	imageVersion    string
	ports           []string
	memoryMiB       uint32
	cpus            uint8
	diskGiB         uint16
	qemuOptions     []string

	approver string // the key file of the development policy; set by prepareCluster
}

func upCommand(s *cli.Streams) *cobra.Command {
	u := upFlags{folder: folder{development: true}}
	cmd := &cobra.Command{
		Use: "up [FOLDER]", Short: "Build a development image, and boot it in QEMU",
		Long: `Builds a development image in FOLDER/out-dev, unless nothing has changed, and boots it. The image uses the simulator and has a root
shell, so it protects nothing. The command needs Linux on x86-64 and a running 'claviger dev', and uses sudo for the build.

It records the digests of new images in compose.lock, creates the policy dev/NAME, and forwards the published ports from 127.0.0.1.
If you may not open a port below 1024, it adds 8000 to its number. It stores each secret of the Compose file at the first run, and
again when its local value has changed or the secret has been deleted.

The simulated measurements depend on --name and --image-version, and not on your files. The new policy allows version 1. To rehearse
an update or a revocation, pass another version, and allow it with the command that is printed.

The terminal shows the guest's journal, and is also its shell. The line 'all services are up' appears when each container is running
and healthy, or has completed. Type 'poweroff' to stop. The data stays in FOLDER/out-dev/data.raw.
A larger --disk-size renames that file to previous.raw, and the guest copies it. To rehearse a key rotation, rename it yourself.
Arguments after -- are passed to QEMU.` + folderHelp,
		Example: "  claviger guest up\n  claviger guest up notes --port 8443:443 --memory 4096",
		Args:    checkOneFolder,
		RunE: func(cmd *cobra.Command, args []string) error {
			if dash := cmd.ArgsLenAtDash(); dash >= 0 {
				u.qemuOptions = args[dash:]
				args = args[:dash]
			}
			if err := u.checkFlags(); err != nil {
				return err
			}
			if err := u.load(cmd.Context(), args); err != nil {
				return err
			}
			return u.run(cmd.Context())
		},
	}
	u.registerFlags(s, cmd)
	flags := cmd.Flags()
	flags.BoolVar(&u.update, "update", false, updateHelp)
	flags.BoolVar(&u.rebuild, "rebuild", false, "build with Debian's current packages, even if nothing has changed")
	flags.StringVar(&u.name, "name", "", "`name` of the policy in the team dev; default the name of the folder")
	flags.StringVar(&u.world, "sim", "", connect.WorldHelp)
	flags.StringVar(&u.imageVersion, "image-version", "1", "`version` of the image; each version has a different measurement")
	flags.StringArrayVar(&u.ports, "port", nil, "forward a port of 127.0.0.1 to the guest, as `HOST:GUEST` or HOST:GUEST/udp; may be repeated")
	flags.Uint32Var(&u.memoryMiB, "memory", 2048, "`MiB` of memory")
	flags.Uint8Var(&u.cpus, "vcpus", 2, "`number` of virtual processors")
	flags.Uint16Var(&u.diskGiB, "disk-size", 1, "`GiB` of the data disk; a smaller one is copied to a new disk of this size, and a larger one stays")
	return cmd
}

var validImageVersion = lazyregexp.New(`^[\w.-]{1,64}$`)

func (u *upFlags) checkFlags() error {
	switch {
	case u.name != "" && !api.ValidSlot(u.name):
		return cli.Usagef("--name %.80q: use up to %d of a-z, 0-9 and '-'", u.name, api.MaxSlot)
	case !validImageVersion.MatchString(u.imageVersion):
		return cli.Usagef("--image-version %.80q: use up to 64 letters, digits, '.', '_' and '-'", u.imageVersion)
	case u.memoryMiB < minMemoryMiB:
		return cli.Usagef("--memory is in MiB, and must be at least %d", minMemoryMiB)
	case u.cpus == 0 || u.diskGiB == 0:
		return cli.Usagef("--vcpus and --disk-size must be at least 1")
	}
	return nil
}

// run takes the quick steps first, so that a mistake does not show only after the download and the build.
func (u *upFlags) run(ctx context.Context) error {
	programs, err := findPrograms(u.development)
	if err != nil {
		return err
	}
	forwards, err := planForwards(u.ports, u.publishedPorts(), probePort)
	if err != nil {
		return err
	}
	dir, err := filepath.Abs(u.dir)
	if err != nil {
		return err
	}
	u.name = cmp.Or(u.name, nameOfFolder(dir))
	if err := u.prepareCluster(ctx); err != nil {
		return err
	}
	if err := u.lockAndPull(ctx, u.update); err != nil {
		return err
	}
	if err := u.addDevLogReader(); err != nil {
		return err
	}

	w, err := newWorkspace(&u.folder, programs, nil)
	if err != nil {
		return err
	}
	defer w.remove()
	if err := w.updateDevelopmentImage(ctx, u.rebuild); err != nil {
		return err
	}
	if err := prepareDisk(u.out, int64(u.diskGiB)<<30); err != nil {
		return err
	}
	return u.boot(ctx, w, dir, forwards)
}

var notInName = lazyregexp.New(`[^a-z0-9-]+`)

// nameOfFolder derives the name of a policy from an absolute path. Like deploy/image/boot, it follows links.
func nameOfFolder(dir string) string {
	if resolved, err := filepath.EvalSymlinks(dir); err == nil {
		dir = resolved
	}
	name := notInName.ReplaceAllString(strings.ToLower(filepath.Base(dir)), "-")
	return name[:min(len(name), api.MaxSlot)]
}

// prepareDisk makes sure that a directory has a data disk of at least size bytes. A disk with integrity protection cannot grow, so
// a smaller one becomes the previous disk, which the guest copies.
func prepareDisk(dir string, size int64) error {
	name, previous := filepath.Join(dir, dataDisk), filepath.Join(dir, previousDisk)
	if info, err := os.Lstat(name); err == nil {
		if info.Size() >= size || !info.Mode().IsRegular() {
			return nil
		}
		if exists(previous) {
			return fmt.Errorf("cannot enlarge the disk while %s exists. If the guest has finished copying it, delete it. If not, delete %s", previous, name)
		}
		if err := os.Rename(name, previous); err != nil {
			return err
		}
	}
	if info, err := os.Stat(previous); err == nil {
		size = max(size, info.Size())
	}
	disk, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(disk.Truncate(size), disk.Close())
}

// boot runs deploy/image/boot on the user's terminal, until the guest is off.
func (u *upFlags) boot(ctx context.Context, w *workspace, dir string, forwards []forward) error {
	forwards, err := u.forwardLogPort(forwards)
	if err != nil {
		return err
	}
	args := []string{w.script("boot"), dir, "--name", u.name, "--image-version", u.imageVersion}
	if err := checkKVM(ctx); err != nil {
		u.s.Notice("The guest runs in a slow emulator, because " + err.Error() + ".")
	} else {
		args = append(args, "--kvm")
	}
	for _, f := range forwards {
		u.s.Notice(fmt.Sprintf("Forwarding %s to port %d/%s of the guest.", f.hostAddress(), f.guest, f.protocol))
		args = append(args, "--port", f.String())
	}
	args = append(args, "--", "-m", fmt.Sprint(u.memoryMiB), "-smp", fmt.Sprint(u.cpus))

	cmd := newProcess(ctx, u.s, append(args, u.qemuOptions...)...)
	cmd.Env = append(cmd.Env, connect.SimVariable+"="+u.world, "PATH="+filepath.Join(w.dir, programsDir)+":"+u.s.Getenv("PATH"))
	cmd.Stdin = u.s.In
	cmd.Stdout = u.s.Out
	cmd.Stderr = u.s.Err
	if err := cmd.Run(); err != nil && ctx.Err() == nil {
		return fmt.Errorf("cannot run the guest: %w", err)
	}
	return nil
}

// checkOneFolder accepts at most one argument before --. Those after it are for QEMU.
func checkOneFolder(cmd *cobra.Command, args []string) error {
	if dash := cmd.ArgsLenAtDash(); dash >= 0 {
		args = args[:dash]
	}
	if len(args) > 1 {
		return cli.Usagef("name one folder; the guest always runs all services")
	}
	return nil
}
