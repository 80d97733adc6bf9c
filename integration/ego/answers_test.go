//go:build linux && amd64

package ego

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// This file emulates the system calls that succeed in EGo, but with other results than on Linux.

// writeResult writes the result of a call into the guest's memory.
func (g *guest) writeResult(address uint64, result any) answer {
	raw, err := binary.Append(nil, binary.LittleEndian, result)
	if err != nil {
		g.killWithFault(err)
		return answer{}
	}
	if err := g.memory.writeBytes(address, raw); err != nil {
		return answer{errno: unix.EFAULT}
	}
	return answer{}
}

func (g *guest) servePrlimit(a arguments) answer   { return g.pretendLimit(a[1], a[2], a[3]) }
func (g *guest) serveGetrlimit(a arguments) answer { return g.pretendLimit(a[0], 0, a[1]) }
func (g *guest) serveSetrlimit(a arguments) answer { return g.pretendLimit(a[0], a[1], 0) }

// pretendLimit reads and sets a resource limit that is never enforced, as edgelessrt's src/ertlibc/resource.cpp does. The process keeps
// the limits with which its host started it. An address of zero means that the caller does not set the limit, or does not read it.
func (g *guest) pretendLimit(resource, newAddress, oldAddress uint64) answer {
	g.mu.Lock()
	defer g.mu.Unlock()
	old, known := g.pretended[resource]
	if !known {
		old = unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY}
	}
	if newAddress != 0 {
		raw, err := g.memory.readBytes(newAddress, 16)
		if err != nil {
			return answer{errno: unix.EFAULT}
		}
		g.pretended[resource] = unix.Rlimit{Cur: binary.LittleEndian.Uint64(raw), Max: binary.LittleEndian.Uint64(raw[8:])}
	}
	if oldAddress == 0 {
		return answer{}
	}
	if err := errors.Join(g.memory.writeWord(oldAddress, old.Cur), g.memory.writeWord(oldAddress+8, old.Max)); err != nil {
		return answer{errno: unix.EFAULT}
	}
	return answer{}
}

// initialLimits returns the limits that a program sees at its start. The stack size is not EGo's: glibc uses it for each new thread.
func initialLimits() map[uint64]unix.Rlimit {
	return map[uint64]unix.Rlimit{
		unix.RLIMIT_NOFILE: {Cur: 992, Max: 1 << 20},
		unix.RLIMIT_STACK:  {Cur: 8 << 20, Max: 8 << 20},
	}
}

// serveStatfs describes the same half-empty file system for every path and descriptor, as edgelessrt's src/ertlibc/statfs.cpp does.
func (g *guest) serveStatfs(a arguments) answer {
	const blocks = 20_000_000
	return g.writeResult(a[1], unix.Statfs_t{Type: unix.RAMFS_MAGIC, Bsize: 4096, Frsize: 4096, Namelen: 255, Blocks: blocks, Bfree: blocks / 2, Bavail: blocks / 2})
}

func (g *guest) serveLstat(a arguments) answer { return g.statFollowingLinks(a[0], a[1]) }

// serveFstatat handles the calls that are relative to an open directory, or that have flags.
func (g *guest) serveFstatat(a arguments) answer {
	if !onlyWorkingDirectory(0).allowsArguments(a) {
		return g.refuseCall("newfstatat", unix.EBADF)
	}
	if !onlyValues(3, unix.AT_SYMLINK_NOFOLLOW).allowsArguments(a) {
		return g.refuseCall("newfstatat", unix.EINVAL)
	}
	return g.statFollowingLinks(a[1], a[2])
}

// statFollowingLinks is EGo's lstat, which is the same as its stat. A guest's working directory is its root.
func (g *guest) statFollowingLinks(pathAddress, resultAddress uint64) answer {
	path, err := g.memory.readText(pathAddress)
	if err != nil {
		return answer{errno: unix.EFAULT}
	}
	root, err := unix.Open(fmt.Sprintf("/proc/%d/root", g.cmd.Process.Pid), unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return answerWithError(err)
	}
	defer unix.Close(root)
	file, err := unix.Openat2(root, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return answerWithError(err)
	}
	defer unix.Close(file)
	var stat, rootStat unix.Stat_t
	if err := errors.Join(unix.Fstat(file, &stat), unix.Fstat(root, &rootStat)); err != nil {
		return answerWithError(err)
	}
	if stat.Dev == rootStat.Dev {
		stat.Dev = 0 // EGo's memory file system has no device: Mystikos's kernel/ramfs.c
	}
	return g.writeResult(resultAddress, stat)
}

// answerWithError passes the error of one of the supervisor's system calls on to the guest.
func answerWithError(err error) answer {
	errno, ok := errors.AsType[unix.Errno](err)
	if !ok {
		errno = unix.EIO
	}
	return answer{errno: errno}
}

// readText reads a path, which ends with a zero byte.
func (m *memory) readText(at uint64) (string, error) {
	raw := make([]byte, unix.PathMax)
	n, err := m.file.ReadAt(raw, int64(at)) // the mapping may end after the text
	text, _, ended := bytes.Cut(raw[:n], []byte{0})
	if !ended {
		return "", errors.Join(errMemory, err)
	}
	return string(text), nil
}

// serveBind fails for a Unix socket with a path, because EGo hands that path to the host without translating it through the mounts.
func (g *guest) serveBind(a arguments) answer {
	address, err := g.memory.readBytes(a[1], 3) // the family, and the first byte of a path
	if err != nil {
		return answer{errno: unix.EFAULT}
	}
	if binary.LittleEndian.Uint16(address) == unix.AF_UNIX && address[2] != 0 {
		return g.refuseCall("bind of a Unix socket", unix.ENOENT)
	}
	return pass
}

// openatBelow handles the calls that are relative to an open directory, which EGo refuses. It makes an exception for os.RemoveAll, which
// works in EGo because EGo's Go removes files by path. The guest is built with stock Go, which descends by descriptors, so it may open
// directories in that way, but not files.
func (g *guest) openatBelow(a arguments) answer {
	const descends = unix.O_DIRECTORY | unix.O_NOFOLLOW
	if a[2]&descends == descends {
		return pass
	}
	return g.refuseCall("openat", unix.EBADF)
}
