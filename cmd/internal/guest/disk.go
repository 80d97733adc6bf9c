//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/await"
	"github.com/claviger/claviger/kds/api"
)

// diskPurpose is the purpose of disk keys. cryptsetup uses such a key as a passphrase.
const diskPurpose = "raw/32"

// DiskCommand returns the command group 'disk', which manages disks that are encrypted with a cluster's keys.
func DiskCommand(s *cli.Streams, source func() Source) *cobra.Command {
	return cli.Group("disk", "Manage a guest's encrypted disks",
		diskOpenCommand(s, source()),
		diskFormatCommand(s, source()),
		diskTestCommand(s, source()),
		diskRekeyCommand(),
		diskStatusCommand(s),
		diskCloseCommand(s),
	)
}

// diskFlags are the flags of the commands that need a disk's key.
type diskFlags struct {
	flags
	key string
}

func (f *diskFlags) register(s *cli.Streams, source Source, cmd *cobra.Command, timeout time.Duration) {
	f.flags.register(s, source, cmd, timeout)
	cmd.Flags().StringVar(&f.key, "key", "", "`name` of the disk's key; default disk/NAME")
}

// keyName returns the name of the key for the disk with the given name: the value of --key, or else disk/<name>.
func (f *diskFlags) keyName(name string) (string, error) {
	if strings.ContainsAny(name, "/ ") || strings.HasPrefix(name, "-") || len(name) > 100 {
		return "", cli.Usagef("%q cannot be the name of a disk: use up to 100 characters, without slashes, spaces or a leading dash", name)
	}
	if f.key != "" {
		return f.key, nil
	}
	return "disk/" + name, nil
}

// diskResult is the output of the disk commands.
type diskResult struct {
	Device    string      `json:"device"`
	Key       string      `json:"key"`
	BoundTo   string      `json:"bound_to"`
	Version   api.Version `json:"version"`
	Holder    string      `json:"holder,omitempty"` // as in 'key inventory'; only under a policy, and not from 'disk status'
	ClusterID api.ID      `json:"cluster_id"`
	Integrity bool        `json:"integrity"`
	Others    int         `json:"other_key_slots"`
	Formatted bool        `json:"formatted,omitempty"`
	Open      []string    `json:"open"` // the paths in /dev/mapper at which the disk is open
}

// reportDisk prints a volume's description with its holder. The argument outcome says what the command has done or found, and
// formatted says whether the command has just formatted the disk.
func (sess *session) reportDisk(ctx context.Context, s *cli.Streams, v *luks.Volume, outcome string, formatted bool) error {
	if !sess.keys.Governed() {
		return printDisk(s, v, outcome, "", formatted)
	}
	holder, err := sess.diskHolder(ctx, v, v.Slots[0].Name)
	if err != nil {
		return err
	}
	return printDisk(s, v, outcome, api.Holder{Kind: api.HolderDisk, Name: holder.Name}.String(), formatted)
}

// printDisk is like reportDisk, but needs no session. The holder may be empty.
func printDisk(s *cli.Streams, v *luks.Volume, outcome, holder string, formatted bool) error {
	device := v.Device()
	slot := v.Slots[0] // the newest key slot
	out := diskResult{
		Device:    device,
		Key:       slot.Name,
		BoundTo:   slot.Constraint,
		Version:   slot.Version,
		Holder:    holder,
		ClusterID: slot.ClusterID,
		Integrity: v.Integrity(),
		Others:    v.Others(),
		Formatted: formatted,
		Open:      []string{},
	}
	names, err := luks.Mapped(device)
	if err != nil {
		return err
	}
	for _, name := range names {
		out.Open = append(out.Open, "/dev/mapper/"+name)
	}
	return s.Print(out, func(w io.Writer) {
		row := func(name, format string, args ...any) {
			fmt.Fprintf(w, "%-15s %s\n", name, fmt.Sprintf(format, args...))
		}
		row("disk", "%s: %s", device, outcome)
		row("key", "%s, version %d.%d, of cluster %s", slot.Name, slot.Version.Generation, slot.Version.Counter, slot.ClusterID)
		row("bound to", "%s", slot.Constraint)
		if holder != "" {
			row("holder", "%s", holder)
		}
		if out.Integrity {
			row("integrity", "modified data is detected; a rollback is not")
		} else {
			row("integrity", "none: the host can corrupt data undetected")
		}
		if out.Others > 0 {
			row("attention", "%d more key slots open it without the cluster", out.Others)
		}
		for _, name := range out.Open {
			row("open at", "%s", name)
		}
	})
}

// openFlags are the flags of 'disk open'.
type openFlags struct {
	diskFlags
	form            formatFlags
	format, discard bool
}

func diskOpenCommand(s *cli.Streams, source Source) *cobra.Command {
	var f openFlags
	var retry bool
	cmd := &cobra.Command{
		Use: "open DEVICE NAME", Short: "Make an encrypted disk available as /dev/mapper/NAME",
		Long: `Requests the key version that the disk's header names from the cluster, and opens the disk. The key does not depend on the
machine, so you can move or restore the disk to another one.

The host could attach a disk whose key it knows. Therefore the command opens only disks of the policy that the configuration or --policy
names. Without a policy, it opens only disks of exactly this image. With --integrity, it refuses a disk that has no integrity protection.

--format-if-empty formats an empty disk, as 'claviger disk format' does. A disk that contains data is never formatted.
If the device of --previous exists and has more than 0 bytes, an empty disk gets a copy of it, also without --format-if-empty.
Any other disk is then refused, unless it is a finished copy of that device.

If the disk's key version is disabled, the command waits until the approvers enable it. With a --timeout below 15m it fails at once.`,
		Example: "  claviger disk open /dev/vdb data --format-if-empty --mkfs ext4\n  mount /dev/mapper/data /srv",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			open := func() error { return f.run(cmd.Context(), args[0], args[1]) }
			if retry {
				return retryUntilReleased(cmd.Context(), s.Err, open)
			}
			return open()
		},
	}
	f.register(s, source, cmd, startTimeout)
	f.form.register(cmd)
	cmd.Flags().BoolVar(&f.format, "format-if-empty", false, "format the disk if it contains only zeros")
	cmd.Flags().BoolVar(&f.discard, "allow-discards", false,
		"pass discards (TRIM) to a disk without integrity protection; this saves space, but shows the host which blocks are in use")
	cmd.Flags().BoolVar(&retry, "retry", false, "keep trying while there is no quote, or the cluster is unreachable or refuses the key")
	return cmd
}

// errNoDiskKey marks failures that a change in the cluster or the network can resolve.
var errNoDiskKey = errors.New("no key for this disk")

// retryUntilReleased repeats open until the cluster releases the key. Nobody can log in to a guest to restart a failed unit.
func retryUntilReleased(ctx context.Context, log io.Writer, open func() error) error {
	const pause = 30 * time.Second
	for {
		err := open()
		retryable := errors.Is(err, errNoDiskKey) || errors.Is(err, await.ErrLimit) || errors.Is(err, context.DeadlineExceeded)
		if ctx.Err() != nil || !retryable {
			return err
		}
		fmt.Fprintf(log, "claviger: %s\nclaviger: trying again in %s\n", cli.Plain(err.Error()), pause)
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}

// run opens a device as /dev/mapper/<mapped>, and formats it first if the flags ask for that.
func (f *openFlags) run(ctx context.Context, device, mapped string) error {
	if f.form.mkfs != "" && !f.format {
		return cli.Usagef("--mkfs is for a new disk, so it must go with --format-if-empty")
	}
	keyName, err := f.keyName(mapped)
	if err := errors.Join(err, f.form.check()); err != nil {
		return err
	}
	openAs, err := luks.Mapped(device)
	if err != nil {
		return explainDeviceError(device, err)
	}
	return f.withSession(ctx, func(ctx context.Context, sess *session) error {
		if slices.Contains(openAs, mapped) {
			return withVolume(ctx, device, func(v *luks.Volume) error { return f.reportOpenDisk(ctx, sess, v, device, keyName) })
		}
		d := &newDisk{session: sess, formatFlags: f.form, device: device, mapped: mapped, keyName: keyName}
		formatted, err := d.prepareForOpening(ctx, f.format)
		if err != nil {
			return err
		}
		return withVolume(ctx, device, func(v *luks.Volume) error {
			if err := f.openVolume(ctx, sess, v, mapped, keyName); err != nil {
				return err
			}
			return sess.reportDisk(ctx, f.s, v, "open", formatted)
		})
	})
}

// openVolume maps a volume that this guest accepts, and prints the warnings about it.
func (f *openFlags) openVolume(ctx context.Context, sess *session, v *luks.Volume, mapped, keyName string) error {
	if err := requireIntegrity(f.form.integrity, v, v.Device()); err != nil {
		return err
	}
	var mode luks.Mode
	if f.discard && v.Integrity() {
		sess.warn("--allow-discards has no effect, because " + v.Device() + " has integrity protection")
	} else if f.discard {
		mode = luks.AllowDiscards
	}
	return sess.withSlotKey(ctx, v, keyName, onlyOwnPolicy, func(s luks.Slot, key secret.Key) error {
		if err := v.RemoveStaleMark(ctx); err != nil {
			return err
		}
		if err := v.Open(ctx, s, key, mapped, mode); err != nil {
			return err
		}
		sess.warnIfDiskHasNoPolicy(&s.Binding, v.Device(), mapped)
		sess.warnIfDiskWasCopied(ctx, v, &s.Binding)
		sess.warnIfDiskNeedsACopy(ctx, v, &s.Binding)
		return nil
	})
}

// reportOpenDisk prints the description of a disk that is already open. It fails unless this command would have accepted the disk,
// because an earlier command may have opened it with weaker options.
func (f *openFlags) reportOpenDisk(ctx context.Context, sess *session, v *luks.Volume, device, name string) (err error) {
	// One acceptable key slot is enough. If there is none, err is the refusal of the last slot.
	for _, s := range v.Slots {
		err = sess.checkBinding(&s.Binding, device, name)
		if err == nil {
			break
		}
	}
	if err := errors.Join(err, requireIntegrity(f.form.integrity, v, device)); err != nil {
		return err
	}
	const notNewlyFormatted = false
	return sess.reportDisk(ctx, f.s, v, "already open", notNewlyFormatted)
}

func diskTestCommand(s *cli.Streams, source Source) *cobra.Command {
	var f diskFlags
	var integrity bool
	cmd := &cobra.Command{
		Use: "test DEVICE NAME", Short: "Check that this guest can open a disk, without changing it",
		Long: `Requests the disk's key and tests it against the header, without opening the disk. This also works on a disk that is in use, and on
a disk image file. The cluster records which key version this copy of the disk needs.`,
		Example: "  claviger disk test /dev/vdb data", Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			device := args[0]
			name, err := f.keyName(args[1])
			if err != nil {
				return err
			}
			return f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				return withVolume(ctx, device, func(v *luks.Volume) error {
					if err := requireIntegrity(integrity, v, device); err != nil {
						return err
					}
					testKey := func(slot luks.Slot, key secret.Key) error { return v.Test(ctx, slot, key) }
					if err := sess.withSlotKey(ctx, v, name, onlyOwnPolicy, testKey); err != nil {
						return err
					}
					const notNewlyFormatted = false
					return sess.reportDisk(ctx, s, v, "its key opens it", notNewlyFormatted)
				})
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	cmd.Flags().BoolVar(&integrity, "integrity", false, integrityHelp)
	return cmd
}

// diskRekeyCommand tells the units and scripts of earlier releases what has replaced their command.
func diskRekeyCommand() *cobra.Command {
	refuse := func(*cobra.Command, []string) error {
		return cli.Usagef("a disk changes its key only by a copy, which --previous makes: %s", copyAdvice)
	}
	return &cobra.Command{
		Use: "rekey", Short: "Replaced by 'claviger disk format --previous'", Hidden: true,
		FParseErrWhitelist: cobra.FParseErrWhitelist{UnknownFlags: true},
		Args:               refuse, RunE: refuse,
	}
}

func diskStatusCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "status DEVICE", Short: "Show a disk's key, policy and device mappings",
		Long:    "Reads the disk's header. This needs neither the cluster nor a TEE.",
		Example: "  claviger disk status /dev/vdb", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			const notNewlyFormatted = false
			return withVolume(cmd.Context(), args[0], func(v *luks.Volume) error { return printDisk(s, v, "a Claviger volume", "", notNewlyFormatted) })
		},
	}
}

func diskCloseCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "close NAME", Short: "Close an encrypted disk and remove /dev/mapper/NAME",
		Long:    "Closes a disk and erases its key from the kernel's memory. Unmount the disk first.",
		Example: "  umount /srv && claviger disk close data", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := luks.Close(cmd.Context(), args[0]); err != nil {
				return err
			}
			return s.Print(map[string]string{"closed": args[0]}, func(w io.Writer) { fmt.Fprintf(w, "%s is closed.\n", args[0]) })
		},
	}
}

// withVolume reads and checks the header of a device, and passes the volume to the callback.
func withVolume(ctx context.Context, device string, use func(*luks.Volume) error) error {
	h, err := luks.Read(device)
	if err != nil {
		return explainDeviceError(device, err)
	}
	defer h.Close()
	v, err := h.Check(ctx)
	if err != nil {
		return err
	}
	return use(v)
}

// onlyOwnPolicy is the argument from of withSlotKey for any disk but the source of a copy.
const onlyOwnPolicy = ""

// withSlotKey finds the newest LUKS key slot that this guest accepts, fetches its key, and passes both to the callback.
func (sess *session) withSlotKey(ctx context.Context, v *luks.Volume, name, from string, use func(luks.Slot, secret.Key) error) error {
	device := v.Device()
	var refused error
	for _, s := range v.Slots {
		if err := sess.checkBinding(&s.Binding, device, name, from); err != nil {
			refused = errors.Join(refused, err)
			continue
		}
		key, err := sess.slotKey(ctx, v, &s.Binding, device)
		if err != nil {
			return fmt.Errorf("%s: %w: %w", device, errNoDiskKey, err)
		}
		defer key.Destroy()
		return use(s, key)
	}
	return refused
}
