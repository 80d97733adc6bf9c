//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

// formatFlags are the options for formatting a new disk.
type formatFlags struct {
	integrity bool
	mkfs      string // the type of file system to create; empty for none
}

var fileSystemType = lazyregexp.New(`^[a-z][a-z0-9]{1,15}$`)

// check validates --mkfs, so that a mistake is found before anything is formatted.
func (f *formatFlags) check() error {
	if f.mkfs == "" {
		return nil
	}
	if !fileSystemType.MatchString(f.mkfs) {
		return cli.Usagef("--mkfs %q: write the type of a file system, such as ext4", f.mkfs)
	}
	if _, err := exec.LookPath("mkfs." + f.mkfs); err != nil {
		return cli.Usagef("--mkfs %s: the program mkfs.%s is not installed", f.mkfs, f.mkfs)
	}
	return nil
}

func (f *formatFlags) register(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.integrity, "integrity", false,
		"require checksums that detect changes by the host; formatting writes the whole disk, and each later write goes to it twice")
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
			device, mapped := args[0], args[1]
			name, err := f.keyName(mapped)
			if err := errors.Join(err, form.check()); err != nil {
				return err
			}
			return f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				const refuseExisting = false
				if _, err := form.formatIfEmpty(ctx, s, sess, device, mapped, name, refuseExisting); err != nil {
					return err
				}
				return withVolume(ctx, device, func(v *luks.Volume) error {
					sess.warnIfDiskHasNoPolicy(&v.Slots[0].Binding, device, mapped)
					const newlyFormatted = true
					return sess.reportDisk(ctx, s, v, "formatted", newlyFormatted)
				})
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	form.register(cmd)
	return cmd
}

// formatIfEmpty formats a device that is empty, or whose formatting was interrupted. It never changes an existing volume. Such a
// volume is an error, unless allowExisting is set.
func (f *formatFlags) formatIfEmpty(ctx context.Context, s *cli.Streams, sess *session, device, mapped, name string,
	allowExisting bool) (formatted bool, err error) {
	h, err := luks.Read(device)
	if err != nil && !errors.Is(err, luks.ErrNoVolume) {
		return false, explainDeviceError(device, err)
	}
	hasHeader := err == nil
	if hasHeader {
		v, checkErr := h.Check(ctx)
		if err := h.Close(); err != nil {
			return false, err
		}
		unfinished := checkErr == nil && v.Slots[0].Unfinished
		torn := checkErr != nil && luks.Torn(ctx, device) // a power loss has left an incomplete header, and no data
		if unfinished || torn {
			return true, f.format(ctx, s, sess, device, mapped, name)
		}
		if allowExisting {
			return false, nil // opening the volume will report checkErr
		}
	}

	if err := luks.Empty(ctx, device); err != nil { // fails unless the device is empty
		return false, err
	}
	return true, f.format(ctx, s, sess, device, mapped, name)
}

// format creates a volume on a device with the newest version of a key. It also records the disk's hold, which tells the cluster
// that the disk needs this version.
func (f *formatFlags) format(ctx context.Context, s *cli.Streams, sess *session, device, mapped, keyName string) error {
	// Map the disk under a temporary name until it is finished. Under its real name, systemd would mount the disk at once,
	// and would give up on the mount when this function closes the mapping again.
	temporaryName := mapped + ".unfinished"
	if open, _ := luks.Mapped(device); slices.Contains(open, temporaryName) { // left by a command that was killed
		if err := luks.Close(ctx, temporaryName); err != nil {
			return err
		}
	}

	key, reply, err := sess.keyForFormatting(ctx, keyName)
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
		const noDiscards = false
		if err := v.Open(ctx, v.Slots[0], key, temporaryName, noDiscards); err != nil {
			return err
		}
		initErr := f.initializeData(ctx, s, "/dev/mapper/"+temporaryName)
		closeErr := luks.Close(context.WithoutCancel(ctx), temporaryName)
		if err := errors.Join(initErr, closeErr); err != nil {
			return err
		}
	}
	if err := sess.holdDisk(ctx, v, &v.Slots[0].Binding, reply.Version); err != nil {
		return fmt.Errorf("%s: %w", device, err)
	}
	return v.Finish(ctx)
}

// initializeData writes the checksums and the file system of a new volume, which is open at the given path. The disk stays marked
// as unfinished until that is done.
func (f *formatFlags) initializeData(ctx context.Context, s *cli.Streams, path string) error {
	if f.integrity {
		if err := writeZeros(ctx, s, path); err != nil {
			return err
		}
	}
	if f.mkfs == "" {
		return nil
	}
	if output, err := exec.CommandContext(ctx, "mkfs."+f.mkfs, "-q", path).CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.%s: %w: %.500s", f.mkfs, err, output)
	}
	return nil
}

// bindingOf returns the binding that identifies the key in a reply.
func bindingOf(r *api.KeyReply) luks.Binding {
	return luks.Binding{ClusterID: r.ClusterID, Constraint: r.Constraint, Name: r.Name, Purpose: r.Purpose, Version: r.Version}
}

// writeZeros fills a device with zeros, and prints its progress. With integrity protection, a sector has no checksum until it is
// written, and so cannot be read.
func writeZeros(ctx context.Context, s *cli.Streams, device string) error {
	f, err := os.OpenFile(device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	buf := make([]byte, 1<<20)
	var printedTenths int64
	for at := int64(0); at < size; {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := f.WriteAt(buf[:min(int64(len(buf)), size-at)], at)
		if err != nil {
			return err
		}
		at += int64(n)
		if tenths := at * 10 / size; tenths > printedTenths && !s.JSON {
			printedTenths = tenths
			fmt.Fprintf(s.Err, "%s: initializing checksums, %d%% done\n", device, 10*tenths)
		}
	}
	return f.Sync()
}
