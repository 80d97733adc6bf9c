//go:build linux

package launcher

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
)

// writableLayerSize limits what a container writes outside its volumes, as a part of the guest's memory.
const writableLayerSize = "25%"

func mountNew(source, target, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(target, 0o700); err != nil {
		return err
	}
	if err := unix.Mount(source, target, kind, flags|unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mounting %s on %s: %w", kind, target, err)
	}
	return nil
}

// mountRoot mounts the bundle, and in it the service's image below a writable layer. That layer has a tmpfs of its own, so that health
// checks and renewals still work when it is full.
func (l *launch) mountRoot() error {
	if err := mountNew("tmpfs", l.inBundle(""), "tmpfs", unix.MS_NOSUID, "mode=700"); err != nil {
		return err
	}
	image, err := l.mountImage(l.service)
	if err != nil {
		return err
	}
	if err := mountNew("tmpfs", l.inBundle("layer"), "tmpfs", 0, "size="+writableLayerSize); err != nil {
		return err
	}
	upper := l.inBundle("layer/upper")
	work := l.inBundle("layer/work")
	if err := errors.Join(os.Mkdir(upper, 0o755), os.Mkdir(work, 0o700)); err != nil {
		return err
	}
	return mountNew("overlay", l.inBundle("rootfs"), "overlay", 0, "lowerdir="+image+",upperdir="+upper+",workdir="+work)
}

// mountImage mounts the image of a service, unless it already has, and returns the directory.
func (l *launch) mountImage(s *container.Service) (string, error) {
	dir := l.inBundle("images/" + s.Name)
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	device, err := attachLoopDevice(container.ImageFile(s.Image))
	if err != nil {
		return "", fmt.Errorf("attaching the image to a loop device: %w", err)
	}
	defer device.Close()
	return dir, mountNew(device.Name(), dir, "erofs", unix.MS_RDONLY, "")
}

// attachLoopDevice returns a read-only device for a file. The kernel frees it when it is neither open nor mounted.
func attachLoopDevice(name string) (*os.File, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{Fd: uint32(file.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_READ_ONLY | unix.LO_FLAGS_AUTOCLEAR}}
	const attempts = 1000
	for range attempts {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		device, err := os.Open(fmt.Sprint("/dev/loop", number))
		if err != nil {
			return nil, err
		}
		err = unix.IoctlLoopConfigure(int(device.Fd()), &config)
		if err == nil {
			return device, nil
		}
		device.Close()
		if !errors.Is(err, unix.EBUSY) { // otherwise another launcher took the device first
			return nil, err
		}
	}
	return nil, unix.EBUSY
}

// resolveIn returns the real path of a name in an image. It follows links as the container would, so none leads to a file of the guest.
func resolveIn(rootDir, name string) (string, error) {
	root, err := os.Open(rootDir)
	if err != nil {
		return "", err
	}
	defer root.Close()
	how := unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT | unix.RESOLVE_NO_MAGICLINKS}
	fd, err := unix.Openat2(int(root.Fd()), name, &how)
	for errors.Is(err, unix.EAGAIN) { // any concurrent mount or rename interrupts the lookup of ".."
		fd, err = unix.Openat2(int(root.Fd()), name, &how)
	}
	if err != nil {
		return "", fmt.Errorf("%s in the image: %w", name, err)
	}
	defer unix.Close(fd)
	return os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
}

// followDanglingLink returns the missing path to which a name in an image leads, and otherwise the name. crun creates a missing mount
// point, but not behind a link.
func followDanglingLink(rootDir, name string) string {
	const maxLinks = 40 // as in Linux
	for range maxLinks {
		_, err := resolveIn(rootDir, name)
		if !errors.Is(err, fs.ErrNotExist) {
			return name
		}
		parent, err := resolveIn(rootDir, filepath.Dir(name))
		if err != nil {
			return name
		}
		target, err := os.Readlink(filepath.Join(parent, filepath.Base(name)))
		if err != nil {
			return name
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join("/", strings.TrimPrefix(parent, rootDir), target)
		}
		name = target
	}
	return name
}

// describeFullStorage returns a suffix for the report of a failure. The operator cannot read the service's own message about a full disk.
func (l *launch) describeFullStorage() string {
	var suffix string
	if l.service != nil && len(l.service.Volumes) > 0 && isFull(filepath.Dir(container.VolumesDir)) {
		suffix += "; the data disk with its volumes is full or nearly so: enlarge the disk, and reboot"
	}
	if isFull(l.inBundle("layer")) {
		suffix += "; its files outside volumes have filled " + writableLayerSize + " of the guest's memory: put them on a volume"
	}
	if l.layerStrainsMemoryLimit() {
		suffix += "; its files outside volumes are in memory, and use more than half of its mem_limit: put them on a volume"
	}
	return suffix
}

func (l *launch) layerStrainsMemoryLimit() bool {
	if l.service == nil || l.service.Limits.MemoryBytes == 0 {
		return false
	}
	var stat unix.Statfs_t
	if unix.Statfs(l.inBundle("layer"), &stat) != nil {
		return false
	}
	used := int64(stat.Blocks-stat.Bfree) * int64(stat.Bsize)
	return used > l.service.Limits.MemoryBytes/2
}

// isFull allows a margin, because a program often removes the file that it could not complete.
func isFull(dir string) bool {
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) != nil {
		return false
	}
	return stat.Bavail < stat.Blocks/50 || stat.Ffree < stat.Files/50
}
