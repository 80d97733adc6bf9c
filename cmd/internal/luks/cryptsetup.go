//go:build linux

package luks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/claviger/claviger/enclave/secret"
)

// ErrMissing means that cryptsetup is not installed.
var ErrMissing = errors.New("the program cryptsetup is not installed: install the cryptsetup package to use encrypted disks")

// maxOutput limits how many bytes of cryptsetup's output are kept. The metadata of a header is at most 4 MiB.
const maxOutput = 5 << 20

// Error describes a failed call of cryptsetup.
type Error struct {
	Action string
	Code   int    // 1 wrong parameters, 2 no permission (bad key), 3 out of memory, 4 wrong device, 5 device exists or is busy
	Said   string // its standard error, on one line
}

func (e *Error) Error() string {
	if (e.Code == 2 && e.Said == "") || strings.HasPrefix(e.Said, "No key available") {
		return "the key does not open the disk"
	}
	switch {
	case strings.Contains(e.Said, "Cannot initialize device-mapper"):
		return "this kernel has no device mapper, or access was denied: load the modules dm_crypt and dm_integrity, and run the command as root"
	case strings.Contains(e.Said, "reload ioctl"):
		return "the kernel refuses the volume; it may lack the modules dm_crypt, dm_integrity, xts or authenc: 'dmesg' says which: " +
			e.Said
	}
	return fmt.Sprintf("cryptsetup %s: exit code %d: %s", e.Action, e.Code, e.Said)
}

// cryptsetup describes one call of the program. The program's environment has only PATH and LC_ALL, and it receives files
// and keys as inherited file descriptors.
type cryptsetup struct {
	stdin []byte
	files []*os.File
	keys  []secret.Key
}

// inheritedPath returns the path under which the program finds its nth inherited file, counted from 0. The files of
// withFile come first, followed by the keys of withKey. Their descriptors begin at 3, after the standard streams.
func inheritedPath(n int) string { return fmt.Sprintf("/proc/self/fd/%d", 3+n) }

func (c cryptsetup) withFile(f *os.File) cryptsetup {
	c.files = append(c.files, f)
	return c
}

func (c cryptsetup) withKey(key secret.Key) cryptsetup {
	c.keys = append(c.keys, key)
	return c
}

func (c cryptsetup) run(ctx context.Context, args ...string) error {
	_, err := c.output(ctx, args...)
	return err
}

// output runs the program and returns what it prints.
func (c cryptsetup) output(ctx context.Context, args ...string) ([]byte, error) {
	program, err := exec.LookPath("cryptsetup")
	if err != nil {
		return nil, ErrMissing
	}
	cmd := exec.CommandContext(ctx, program, append([]string{"--batch-mode", "--disable-external-tokens"}, args...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "LC_ALL=C"}
	cmd.Stdin = bytes.NewReader(c.stdin)
	stdout := &boundedBuffer{limit: maxOutput}
	stderr := &boundedBuffer{limit: 4 << 10}
	cmd.Stdout = stdout
	cmd.Stderr = stderr
	cmd.ExtraFiles = c.files
	for _, key := range c.keys {
		end, err := pipeWithKey(key)
		if err != nil {
			return nil, err
		}
		defer end.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, end)
	}

	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && ctx.Err() == nil {
		oneLine := strings.Join(strings.Fields(stderr.kept.String()), " ")
		return nil, &Error{Action: args[0], Code: exit.ExitCode(), Said: oneLine}
	}
	return stdout.kept.Bytes(), errors.Join(err, ctx.Err())
}

// pipeWithKey writes a key into a new pipe, and returns the read end. The write does not block, because the whole key fits
// into the pipe's buffer.
func pipeWithKey(key secret.Key) (*os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	raw := key.Reveal()
	defer clear(raw)
	_, err = w.Write(raw)
	if err := errors.Join(err, w.Close()); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// boundedBuffer keeps the first limit bytes that are written to it, and silently discards the rest.
type boundedBuffer struct {
	// The buffer must not be embedded: io.Copy would then call its method ReadFrom, and bypass the limit.
	kept  bytes.Buffer
	limit int
}

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if space := b.limit - b.kept.Len(); space > 0 {
		b.kept.Write(p[:min(space, len(p))])
	}
	return len(p), nil
}

var _ io.Writer = (*boundedBuffer)(nil)
