//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/kds/api"
)

// formatFlags say how a new disk is protected.
type formatFlags struct {
	integrity bool
	mkfs      string // type of its file system; empty: none
}

var fileSystem = regexp.MustCompile(`^[a-z][a-z0-9]{1,15}$`)

// check finds what is wrong or missing before anything is formatted.
func (f *formatFlags) check() error {
	if f.mkfs == "" {
		return nil
	}
	if !fileSystem.MatchString(f.mkfs) {
		return cli.Usagef("--mkfs %q: write the type of a file system, such as ext4", f.mkfs)
	}
	if _, err := exec.LookPath("mkfs." + f.mkfs); err != nil {
		return cli.Usagef("--mkfs %s: the program mkfs.%s is not installed", f.mkfs, f.mkfs)
	}
	return nil
}

func (f *formatFlags) register(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.integrity, "integrity", false, "require checksums that detect changes by the host; formatting writes the whole disk, and each later write goes to it twice")
	cmd.Flags().StringVar(&f.mkfs, "mkfs", "", "`type` of the file system to make on a new disk, such as ext4; default none")
}

func diskFormatCommand(s *cli.Streams, source Source) *cobra.Command {
	var f diskFlags
	var form formatFlags
	cmd := &cobra.Command{
		Use: "format DEVICE NAME", Short: "Format an empty disk with a key from the cluster",
		Long: `Formats a disk with LUKS2 and a key from the cluster. The command refuses a disk that contains data, and no flag overrides this.
To reuse a disk, erase it first.

--integrity stores an authenticated checksum for each sector, so that a change by the host causes a read error. The host can
still roll back single sectors or the whole disk.`,
		Example: "  claviger disk format /dev/vdb data", Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := f.keyName(args[1])
			if err := errors.Join(err, form.check()); err != nil {
				return err
			}
			return f.open(cmd.Context(), func(ctx context.Context, k *session) error {
				if _, err := form.prepare(ctx, s, k, args[0], args[1], name, false); err != nil {
					return err
				}
				return withVolume(ctx, args[0], func(v *luks.Volume) error {
					k.warnOfDisk(&v.Slots[0].Binding, args[0], args[1])
					return printDisk(s, v, args[0], "formatted", true)
				})
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	form.register(cmd)
	return cmd
}

// prepare makes a volume of a device that is empty, or whose formatting was interrupted. A volume that is there stays as it is, and is
// an error unless it may be there.
func (f *formatFlags) prepare(ctx context.Context, s *cli.Streams, k *session, device, mapped, name string, mayBe bool) (formatted bool, err error) {
	h, err := luks.Read(device)
	switch {
	case err == nil:
		v, err := h.Check(ctx)
		if err := h.Close(); err != nil {
			return false, err
		}
		if (err == nil && v.Slots[0].Unfinished) || (err != nil && luks.Torn(ctx, device)) {
			return true, f.format(ctx, s, k, device, mapped, name)
		}
		if mayBe {
			return false, nil // if something is wrong with it, opening it says what
		}
	case !errors.Is(err, luks.ErrNoVolume):
		return false, missingDevice(device, err)
	}
	if err := luks.Empty(ctx, device); err != nil {
		return false, err
	}
	return true, f.format(ctx, s, k, device, mapped, name)
}

func (f *formatFlags) format(ctx context.Context, s *cli.Streams, k *session, device, mapped, name string) error {
	// The disk gets its own name only when it is finished. systemd would mount it at once, and give up when it is closed again.
	unfinished := mapped + ".unfinished"
	if open, _ := luks.Mapped(device); slices.Contains(open, unfinished) { // a command was killed here
		if err := luks.Close(ctx, unfinished); err != nil {
			return err
		}
	}
	key, reply, err := k.newDiskKey(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", device, errNoDiskKey, err)
	}
	defer key.Destroy()
	h, err := luks.Format(ctx, device, bindingOf(&reply), key, f.integrity)
	if err != nil {
		return err
	}
	defer h.Close()
	v, err := h.Check(ctx)
	if err != nil {
		return err
	}
	if err := v.Test(ctx, v.Slots[0], key); err != nil {
		return err
	}
	if f.integrity || f.mkfs != "" {
		if err := v.Open(ctx, v.Slots[0], key, unfinished, false); err != nil {
			return err
		}
		if err := errors.Join(f.fill(ctx, s, "/dev/mapper/"+unfinished), luks.Close(context.WithoutCancel(ctx), unfinished)); err != nil {
			return err
		}
	}
	if err := k.holdDisk(ctx, v, &v.Slots[0].Binding, reply.Version); err != nil {
		return fmt.Errorf("%s: %w", device, err)
	}
	return v.Finish(ctx)
}

// fill writes what a new disk begins with. Until that is done, the disk counts as unfinished.
func (f *formatFlags) fill(ctx context.Context, s *cli.Streams, data string) error {
	if f.integrity {
		if err := zero(ctx, s, data); err != nil {
			return err
		}
	}
	if f.mkfs == "" {
		return nil
	}
	if said, err := exec.CommandContext(ctx, "mkfs."+f.mkfs, "-q", data).CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.%s: %w: %.500s", f.mkfs, err, said)
	}
	return nil
}

// bindingOf says which key a reply has.
func bindingOf(r *api.KeyReply) luks.Binding {
	return luks.Binding{ClusterID: r.ClusterID, Constraint: r.Constraint, Name: r.Name, Purpose: r.Purpose, Version: r.Version}
}

// zero writes a device once: a sector without a checksum cannot be read.
func zero(ctx context.Context, s *cli.Streams, device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	buf, said := make([]byte, 1<<20), int64(0)
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := f.WriteAt(buf[:min(int64(len(buf)), size-at)], at)
		if err != nil {
			return err
		}
		at += int64(n)
		if part := at * 10 / size; part > said && !s.JSON {
			said = part
			fmt.Fprintf(s.Err, "%s: initializing checksums, %d%% done\n", device, 10*part)
		}
	}
	return f.Sync()
}
