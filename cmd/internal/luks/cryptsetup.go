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

// ErrMissing says that there is no cryptsetup.
var ErrMissing = errors.New("the program cryptsetup is not installed: install the cryptsetup package to use encrypted disks")

// maxOutput bounds what is read of cryptsetup, in bytes. The metadata of a header have at most 4 MiB.
const maxOutput = 5 << 20

// Error is a failure of cryptsetup with what it said.
type Error struct {
	Action string
	Code   int // 1 wrong parameters, 2 no permission (bad key), 3 out of memory, 4 wrong device, 5 device exists or is busy
	Said   string
}

func (e *Error) Error() string {
	if (e.Code == 2 && e.Said == "") || strings.HasPrefix(e.Said, "No key available") {
		return "the key does not open the disk"
	}
	switch {
	case strings.Contains(e.Said, "Cannot initialize device-mapper"):
		return "this kernel has no device mapper, or access was denied: load the module dm_crypt, and run the command as root"
	case strings.Contains(e.Said, "reload ioctl"):
		return "the kernel refuses the volume; it may lack the modules dm_crypt and xts, or dm_integrity and authenc with --integrity: 'dmesg' says which: " + e.Said
	}
	return fmt.Sprintf("cryptsetup %s: exit code %d: %s", e.Action, e.Code, e.Said)
}

// cryptsetup is one call of the program. It has no environment but the path, and gets files by number.
type cryptsetup struct {
	stdin []byte
	files []*os.File
	keys  []secret.Key
}

// inherited names a file for the program: first those of with, then the keys.
func inherited(n int) string { return fmt.Sprintf("/proc/self/fd/%d", 3+n) }

func (c cryptsetup) with(f *os.File) cryptsetup    { c.files = append(c.files, f); return c }
func (c cryptsetup) key(key secret.Key) cryptsetup { c.keys = append(c.keys, key); return c }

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
	out, said := &bounded{limit: maxOutput}, &bounded{limit: 4 << 10}
	cmd.Stdout, cmd.Stderr = out, said
	cmd.ExtraFiles = c.files
	for _, key := range c.keys {
		end, err := pipe(key)
		if err != nil {
			return nil, err
		}
		defer end.Close()
		cmd.ExtraFiles = append(cmd.ExtraFiles, end)
	}
	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && ctx.Err() == nil {
		return nil, &Error{args[0], exit.ExitCode(), strings.Join(strings.Fields(said.String()), " ")}
	}
	return out.Bytes(), errors.Join(err, ctx.Err())
}

// pipe returns the reading end of a pipe with a key, which its buffer holds as a whole.
func pipe(key secret.Key) (*os.File, error) {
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

// bounded keeps the first bytes that are written to it, and takes the rest.
type bounded struct {
	bytes.Buffer
	limit int
}

func (b *bounded) Write(p []byte) (int, error) {
	if room := b.limit - b.Len(); room > 0 {
		b.Buffer.Write(p[:min(room, len(p))])
	}
	return len(p), nil
}

var _ io.Writer = (*bounded)(nil)
