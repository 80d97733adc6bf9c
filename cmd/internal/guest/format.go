//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// sectorSize is the size of a new disk's sectors in bytes. Each has a tag of 32 bytes.
const sectorSize = 4096

// formatFlags are the options for formatting a new disk.
type formatFlags struct {
	integrity    bool // existing disks must have integrity protection
	noIntegrity  bool
	mkfs         string // the type of file system to create; empty for none
	previous     string // the device to copy; empty for none
	previousFrom string // another constraint that this device may be bound to
}

var fileSystemType = lazyregexp.New(`^[a-z][a-z0-9]{1,15}$`)

// check validates the flags, so that a mistake is found before anything is formatted. It makes the constraint of --from canonical.
func (f *formatFlags) check() error {
	if f.previousFrom != "" {
		if f.previous == "" {
			return cli.Usagef("--from is for the disk that is copied, so it must go with --previous")
		}
		c, err := userinput.ParseConstraint("from", f.previousFrom)
		if err != nil {
			return err
		}
		f.previousFrom = c.String()
	}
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

const integrityHelp = "refuse an existing disk that has no integrity protection"

func (f *formatFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.integrity, "integrity", false, integrityHelp)
	flags.BoolVar(&f.noIntegrity, "no-integrity-unsafe", false, "format without integrity protection, so that the host can change the data undetected")
	flags.StringVar(&f.mkfs, "mkfs", "", "`type` of the file system to make on a new disk that is not a copy, such as ext4; default none")
	flags.StringVar(&f.previous, "previous", "", "`device` of the earlier disk, whose data the new disk gets")
	flags.StringVar(&f.previousFrom, "from", "", "`constraint` that the earlier disk is bound to, such as POLICY:<id>, if it is not this guest's")
	cmd.MarkFlagsMutuallyExclusive("integrity", "no-integrity-unsafe")
}

func diskFormatCommand(s *cli.Streams, source Source) *cobra.Command {
	var f diskFlags
	var form formatFlags
	cmd := &cobra.Command{
		Use: "format DEVICE NAME", Short: "Format an empty disk with a key from the cluster",
		Long: `Formats a disk with LUKS2 and a key from the cluster. The command refuses a disk that contains data, and no flag overrides this.
To reuse a disk, erase it first.

Each sector gets an authentication tag, so that a change by the host causes a read error. The host can still roll back single
sectors or the whole disk. Formatting writes the whole disk, and needs root and the device mapper.

--previous copies the data of an earlier disk, which must be closed. That is how a disk gets the newest key version, more space,
integrity protection, or another policy. If the command is interrupted, run it again.`,
		Example: "  claviger disk format /dev/vdb data --mkfs ext4\n  claviger disk format /dev/vdc data --previous /dev/vdb", Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			device, mapped := args[0], args[1]
			name, err := f.keyName(mapped)
			if err := errors.Join(err, form.check()); err != nil {
				return err
			}
			return f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				d := &newDisk{session: sess, formatFlags: form, device: device, mapped: mapped, keyName: name}
				if err := d.formatOrRefuse(ctx); err != nil {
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

// newDisk is the device that a command formats if it is empty. No other device is ever formatted.
type newDisk struct {
	*session
	formatFlags
	device, mapped, keyName string
}

// diskState is what a device's header says about its formatting.
type diskState struct {
	inUse        bool   // it has a volume that may contain data
	uuid, origin string // see luks.Volume; empty if unknown
}

// inspectDisk returns the state of a device. It fails for a device that is neither empty nor has a LUKS header.
func inspectDisk(ctx context.Context, device string) (diskState, error) {
	h, err := luks.Read(device)
	if errors.Is(err, luks.ErrNoVolume) {
		return diskState{}, luks.Empty(ctx, device)
	}
	if err != nil {
		return diskState{}, explainDeviceError(device, err)
	}
	defer h.Close()
	v, err := h.Check(ctx)
	if err != nil { // opening the volume reports this, unless a power loss has left an incomplete header and no data
		return diskState{inUse: !luks.Torn(ctx, device)}, nil
	}
	uuid, _ := v.UUID()
	return diskState{inUse: !v.Slots[0].Unfinished, uuid: uuid, origin: v.Origin()}, nil
}

// formatOrRefuse does the work of 'disk format'.
func (d *newDisk) formatOrRefuse(ctx context.Context) error {
	state, err := inspectDisk(ctx, d.device)
	if err != nil {
		return err
	}
	if state.inUse {
		return luks.Empty(ctx, d.device) // says what the device contains
	}
	return d.formatOrCopy(ctx, state)
}

// prepareForOpening copies the previous disk to an empty one, if it is attached. If not, mayFormat says whether to format an empty disk.
func (d *newDisk) prepareForOpening(ctx context.Context, mayFormat bool) (formatted bool, err error) {
	if !isAttached(d.previous) {
		d.previous = ""
	}
	if d.previous == "" && !mayFormat {
		return false, nil
	}
	state, err := inspectDisk(ctx, d.device)
	switch {
	case err != nil:
		return false, err
	case !state.inUse:
		return true, d.formatOrCopy(ctx, state)
	case d.previous != "":
		return false, d.checkWasCopied(ctx, state)
	}
	return false, nil
}

// formatOrCopy formats a device that is empty, or whose formatting was interrupted.
func (d *newDisk) formatOrCopy(ctx context.Context, state diskState) error {
	switch {
	case d.previous != "":
		return d.copyPrevious(ctx)
	case state.origin != "":
		return fmt.Errorf("the copy to %s was interrupted: attach the previous disk again", d.device)
	}
	return d.format(ctx, &diskContent{sectorSize: sectorSize})
}

// format creates a volume with the newest version of the key, fills it, and records its hold. Until all of that is done, the
// volume is marked as unfinished.
func (d *newDisk) format(ctx context.Context, content *diskContent) error {
	// Under its real name, systemd would mount the disk at once, and would give up on the mount when the mapping is closed again.
	temporaryName := d.mapped + ".unfinished"
	if err := closeLeftover(ctx, d.device, temporaryName); err != nil {
		return err
	}
	key, binding, err := d.keyForFormatting(ctx, d.keyName, content.binding.Version)
	if err != nil {
		return fmt.Errorf("%s: %w: %w", d.device, errNoDiskKey, err)
	}
	defer key.Destroy()
	h, err := luks.Format(ctx, d.device, binding, key, luks.Layout{Integrity: !d.noIntegrity, SectorSize: content.sectorSize, Origin: content.uuid})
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
	if err := d.initialize(ctx, v, key, temporaryName, content); err != nil {
		return err
	}
	if err := d.withTimeout(ctx, func(ctx context.Context) error { return d.lowerHold(ctx, v, &binding) }); err != nil {
		return fmt.Errorf("%s: %w", d.device, err)
	}
	if content.data != nil {
		d.recordCopy(ctx, content)
	}
	return v.Finish(ctx)
}

// initialize writes the tags of a new volume, and its data or file system. Meanwhile the volume is open under the given name.
func (d *newDisk) initialize(ctx context.Context, v *luks.Volume, key secret.Key, name string, content *diskContent) (err error) {
	isCopy := content.data != nil
	if !v.Integrity() && !isCopy && d.mkfs == "" {
		return nil
	}
	var mode luks.Mode
	if v.Integrity() {
		mode = luks.NoJournal
	}
	if err := v.Open(ctx, v.Slots[0], key, name, mode); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, luks.Close(context.WithoutCancel(ctx), name)) }()
	if v.Integrity() || isCopy {
		if err := d.fill(ctx, mappedPath(name), content); err != nil {
			return err
		}
	}
	if isCopy || d.mkfs == "" {
		return nil
	}
	if output, err := exec.CommandContext(ctx, "mkfs."+d.mkfs, "-q", mappedPath(name)).CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.%s: %w: %.500s", d.mkfs, err, output)
	}
	return nil
}

// MapperDir is where open disks appear. Tests change it if the kernel has no device mapper.
var MapperDir = "/dev/mapper"

func mappedPath(name string) string { return MapperDir + "/" + name }

// closeLeftover removes a device's mapping of the given name, if a command that was killed has left it.
func closeLeftover(ctx context.Context, device, name string) error {
	if open, _ := luks.Mapped(device); slices.Contains(open, name) {
		return luks.Close(ctx, name)
	}
	return nil
}
