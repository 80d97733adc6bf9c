//go:build ego

package main

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/sealing"
)

// probeCommand does what a program cannot do in EGo, and says what came of it: a test of the imitation. WHAT is a directory to
// try things in, a number of threads to have at a time, or nil.
func probeCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "probe WHAT", Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if args[0] == "nil" {
				var nowhere *errorString
				return errors.New(nowhere.text)
			}
			threads, err := strconv.Atoi(args[0])
			if err != nil {
				return attempts(s.Out, args[0])
			}
			occupy(threads)
			_, err = fmt.Fprintln(s.Out, "alive")
			return err
		},
	}
}

type errorString struct{ text string }

// occupy has n threads at a time.
func occupy(n int) {
	ready, leave, left := make(chan struct{}), make(chan struct{}), make(chan struct{})
	for range n {
		go func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			ready <- struct{}{}
			<-leave
			left <- struct{}{}
		}()
	}
	for range n {
		<-ready
	}
	close(leave)
	for range n {
		<-left
	}
}

var errFine = errors.New("the clock is finer than a tick of the host's kernel")

// attempts prints a line for each attempt below a directory: its name, a colon and the error.
func attempts(out io.Writer, dir string) error {
	name := filepath.Join(dir, "file")
	file, err := os.Create(name)
	if err != nil {
		return err
	}
	defer file.Close()
	full := filepath.Join(dir, "full")
	for _, a := range []struct {
		name string
		do   func() error
	}{
		{"write, sync and rename", func() error {
			_, err := file.WriteString("x")
			return errors.Join(err, file.Sync(), os.Rename(name, name+"2"), os.Rename(name+"2", name))
		}},
		{"list a directory", func() error { _, err := os.ReadDir(dir); return err }},
		{"mode by name", func() error { return os.Chmod(name, 0o600) }},
		{"mode by descriptor", func() error { return file.Chmod(0o600) }},
		{"map a file", func() error {
			_, err := syscall.Mmap(int(file.Fd()), 0, 1, syscall.PROT_READ, syscall.MAP_SHARED)
			return err
		}},
		{"below a descriptor", func() error {
			root, err := os.OpenRoot(dir)
			if err != nil {
				return err
			}
			defer root.Close()
			_, err = root.Stat("file")
			return err
		}},
		{"open below a descriptor", func() error { _, err := os.OpenInRoot(dir, "file"); return err }},
		{"lstat follows links", func() error { return seemsDirectory(filepath.Join(dir, "link of the host")) }},
		{"invented free space", func() error { return seemsHalfEmpty(dir) }},
		{"Unix socket", func() error { _, err := net.Listen("unix", filepath.Join(dir, "socket")); return err }},
		{"TLS roots", hasRoots},
		{"raise the limit on open files", raiseOpenFiles},
		{"open many files", func() error { return openMany(name) }},
		{"remove a full directory", func() error {
			return errors.Join(os.MkdirAll(filepath.Join(full, "a"), 0o700), os.WriteFile(filepath.Join(full, "a", "b"), nil, 0o600), os.RemoveAll(full))
		}},
		{"symbolic link", func() error { return os.Symlink("file", filepath.Join(dir, "link")) }},
		{"pipe", func() error { _, _, err := os.Pipe(); return err }},
		{"child", func() error { _, err := syscall.ForkExec("/none", nil, nil); return err }},
		{"signal", func() error { return syscall.Kill(os.Getpid(), syscall.SIGUSR1) }},
		{"time", coarse},
		{"state in a mount", func() error { return storeState(filepath.Join(dir, "state")) }},
		{"state in memory", func() error { return storeState("counter.state") }},
		{"store in a mount", func() error { return createStore(dir) }},
		{"store in memory", func() error { return createStore("/") }},
		{"sender in memory", func() error { return new(client.Config).ReadSender("/sender") }},
		{"data in a mount", func() error { _, err := daemon.DataPath("new/data", dir); return err }},
		{"data in memory", func() error { _, err := daemon.DataPath("../new/data", dir); return err }},
		{"environment", func() error {
			for _, pair := range os.Environ() {
				if name, _, _ := strings.Cut(pair, "="); !strings.HasPrefix(name, "GO") && !strings.HasPrefix(name, "EDG_") {
					return errors.New(name)
				}
			}
			return nil
		}},
		{"empty root", func() error {
			entries, err := os.ReadDir("/")
			if err == nil && len(entries) != 1 {
				err = fmt.Errorf("%d entries", len(entries))
			}
			return err
		}},
	} {
		if _, err := fmt.Fprintf(out, "%s: %v\n", a.name, a.do()); err != nil {
			return err
		}
	}
	return nil
}

func storeState(name string) error {
	_, err := sealing.File(name).Replace(context.Background(), nil, []byte("blob"))
	return err
}

func createStore(dir string) error {
	key, err := secret.New(make([]byte, 32))
	if err != nil {
		return err
	}
	m, err := persist.Create(context.Background(), persist.Options{Files: persist.Dir(dir), Name: "store", Key: key, NoFreshnessUnsafe: true})
	if err != nil {
		return err
	}
	return m.Close()
}

func seemsDirectory(link string) error {
	info, err := os.Lstat(link)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("its mode is %v", info.Mode())
	}
	return nil
}

func seemsHalfEmpty(dir string) error {
	var stat syscall.Statfs_t
	if err := syscall.Statfs(dir, &stat); err != nil {
		return err
	}
	if stat.Blocks == 0 || stat.Bavail != stat.Blocks/2 {
		return fmt.Errorf("%d of %d blocks are free", stat.Bavail, stat.Blocks)
	}
	return nil
}

// hasRoots looks for the TLS roots that the daemons have compiled in. The enclave has no files with any.
func hasRoots() error {
	roots, err := x509.SystemCertPool()
	if err != nil {
		return err
	}
	if roots.Equal(x509.NewCertPool()) {
		return errors.New("there are none")
	}
	return nil
}

// manyFiles is more than the host allows a probe.
const manyFiles = 200

func raiseOpenFiles() error {
	want := syscall.Rlimit{Cur: 2 * manyFiles, Max: 2 * manyFiles}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &want); err != nil {
		return err
	}
	var got syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &got); err != nil {
		return err
	}
	if got != want {
		return fmt.Errorf("the limit is %+v", got)
	}
	return nil
}

func openMany(name string) error {
	for range manyFiles {
		file, err := os.Open(name)
		if err != nil {
			return err
		}
		defer file.Close()
	}
	return nil
}

// coarse looks at the steps that the clock makes.
func coarse() error {
	for range 3 {
		for last := time.Now(); ; {
			step := time.Since(last)
			if step > 0 && step < 500*time.Microsecond {
				return errFine
			}
			if step > 0 {
				break
			}
		}
	}
	return nil
}
