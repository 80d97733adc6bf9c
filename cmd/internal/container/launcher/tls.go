//go:build linux

package launcher

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/pause"
)

// The container gets a copy of the agent's files, because only root can read those, and because the agent replaces their directory.
// Each name in the copy is a link through currentLink, so one rename replaces the key and the certificate together.
const (
	agentTLSDir         = container.AgentDir + "/tls"
	currentLink         = ".current"
	certificateInterval = time.Second
)

var certificateFiles = []string{"key.pem", "cert.pem", "both.pem", "bundle.pem"}

// waitForCertificate creates the container's TLS directory, if it has one.
func (l *launch) waitForCertificate(ctx context.Context) error {
	if l.service.TLS == nil {
		return nil
	}
	if err := os.Mkdir(l.inBundle("tls"), 0o755); err != nil {
		return err
	}
	for _, name := range certificateFiles {
		if err := os.Symlink(currentLink+"/"+name, l.inBundle("tls/"+name)); err != nil {
			return err
		}
	}
	if err := l.waitForFile(ctx, agentTLSDir, "a certificate from the cluster"); err != nil {
		return err
	}
	_, err := l.copyCertificate()
	return err
}

// followCertificate copies each renewal and signals the service, until ctx ends.
func (l *launch) followCertificate(ctx context.Context, process *os.Process) error {
	signal, err := l.service.TLS.SignalNumber()
	if err != nil {
		return err
	}
	for pause.For(ctx, certificateInterval) == nil {
		renewed, err := l.copyCertificate()
		if err != nil {
			return fmt.Errorf("renewing its certificate: %w", err)
		}
		if renewed {
			_ = process.Signal(unix.Signal(signal)) // fails only if it has just ended
			l.reportf("has a new certificate")
		}
	}
	return nil
}

// copyCertificate makes the copy equal to the agent's files, and reports whether it has a new certificate. If the agent has removed
// its files, as it does after a revocation, the copy becomes empty too.
func (l *launch) copyCertificate() (renewed bool, err error) {
	link := l.inBundle("tls/" + currentLink)
	wanted, wantedErr := readCertificate(agentTLSDir)
	present, presentErr := readCertificate(link)
	if err := errors.Join(wantedErr, presentErr); err != nil {
		return false, err
	}
	if maps.EqualFunc(wanted, present, bytes.Equal) {
		return false, nil
	}
	previous, _ := filepath.EvalSymlinks(link) // empty the first time
	next, err := l.writeCertificate(wanted)
	if err != nil {
		return false, err
	}
	if err := os.Symlink(filepath.Base(next), link+".new"); err != nil {
		return false, err
	}
	if err := os.Rename(link+".new", link); err != nil {
		return false, err
	}
	return wanted != nil, os.RemoveAll(previous)
}

// readCertificate returns the files in the directory to which a link points, or nil if they are missing.
func readCertificate(link string) (map[string][]byte, error) {
	dir, err := filepath.EvalSymlinks(link) // once, so that all files belong to one certificate
	if err != nil {
		return nil, unlessMissing(err)
	}
	files := map[string][]byte{}
	for _, name := range certificateFiles {
		files[name], err = os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, unlessMissing(err)
		}
	}
	return files, nil
}

func unlessMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// writeCertificate writes the files into a new directory, and returns its path.
func (l *launch) writeCertificate(files map[string][]byte) (string, error) {
	dir, err := os.MkdirTemp(l.inBundle("tls"), ".version-")
	if err != nil {
		return "", err
	}
	// PostgreSQL refuses a key that others can read. But an entry point that starts as root may switch to any user.
	mode := fs.FileMode(0o400)
	if l.user.UID == 0 {
		mode = 0o444
	}
	for name, content := range files {
		if err := writeOwnedFile(filepath.Join(dir, name), content, int(l.user.UID), int(l.user.GID), mode); err != nil {
			return "", err
		}
	}
	return dir, os.Chmod(dir, 0o755)
}
