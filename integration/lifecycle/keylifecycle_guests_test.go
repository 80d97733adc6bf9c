//go:build linux

package lifecycle

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"filippo.io/age"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file has the drivers of the workloads that run in a confidential VM: programs under 'claviger run' and 'claviger
// credentials', and a program with a public key. workloadDriver documents their methods, and doc.go defines the terms.

// guestDriver is the common part of these drivers. The data is in a directory, and a backup is a copy of it.
type guestDriver struct{ workload *workload }

func (g guestDriver) dataDir() string { return "data/" + g.workload.id }
func (g guestDriver) setUp() error {
	return os.MkdirAll(g.workload.env.filePath(g.dataDir()), 0o700)
}
func (g guestDriver) startWorkload() error    { return nil }
func (g guestDriver) stopWith(syscall.Signal) {}

// withGuestFlags appends the flags that identify the simulated guest and its policy.
func (g guestDriver) withGuestFlags(args ...string) []string {
	args = append(args, "--machine", g.workload.machine, "--image", guestImage, "--image-version", fmt.Sprint(g.workload.env.version))
	if g.workload.env.onAWS() {
		args = append(args, "--kind", string(g.workload.env.vm))
	}
	if g.workload.tenant.policy != "" {
		args = append(args, "--policy", g.workload.tenant.policy)
	} else {
		args = append(args, "--require-policy=false")
	}
	return args
}

func (g guestDriver) createBackup(to string) error {
	_, err := g.workload.env.runProgram(nil, "cp", "-r", g.dataDir(), to)
	return err
}

func (g guestDriver) restoreBackup(from string, _ bool) error {
	if err := os.RemoveAll(g.workload.env.filePath(g.dataDir())); err != nil {
		return err
	}
	_, err := g.workload.env.runProgram(g.workload, "cp", "-r", from, g.dataDir())
	return err
}

// programDriver is a program that encrypts a file for each entry. It gets its key from 'claviger run'.
type programDriver struct {
	guestDriver
	key func() (string, error) // in hex
}

func newRunDriver(c *workload) *programDriver {
	p := &programDriver{guestDriver: guestDriver{c}}
	p.key = func() (string, error) { return p.runWithKey("format=hex", "cat k") }
	return p
}

// runWithKey runs a shell script under 'claviger run', with the workload's key in the file k.
func (g guestDriver) runWithKey(settings, script string) (string, error) {
	return g.workload.runClaviger(append(g.withGuestFlags("run", "--key", g.workload.id+"=k,"+settings), "--", "sh", "-c", "cd $CLAVIGER_KEYS && "+script)...)
}

func (g guestDriver) entryFile(number int) string {
	return g.workload.env.filePath(fmt.Sprint(g.dataDir(), "/", number))
}

// decryptAll returns the texts of all files.
func (g guestDriver) decryptAll(decrypt func([]byte) ([]byte, error)) (texts []string, err error) {
	for {
		raw, err := os.ReadFile(g.entryFile(len(texts)))
		if errors.Is(err, fs.ErrNotExist) {
			return texts, nil
		}
		if err == nil {
			raw, err = decrypt(raw)
		}
		if err != nil {
			return texts, fmt.Errorf("entry %d: %w", len(texts), err)
		}
		texts = append(texts, string(raw))
	}
}

func (g guestDriver) holderName() string { return "program:" + g.workload.id + " " }

// newestVersion returns the newest version of the tenant's keys.
func (g guestDriver) newestVersion() (generation, counter string) {
	return fmt.Sprint(g.workload.env.generation), fmt.Sprint(g.workload.tenant.counter)
}

// keepNewest pins the key's name to the newest version. Call it after re-encrypting the data.
func (g guestDriver) keepNewest() error {
	generation, counter := g.newestVersion()
	_, err := g.workload.runClaviger(g.withGuestFlags("run-key", "keep", g.workload.id, generation+"."+counter)...)
	return err
}

func gcmOf(key string) (cipher.AEAD, error) {
	raw, err := hex.DecodeString(strings.TrimSpace(key))
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(raw)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

func (p *programDriver) writeWith(key string, number int, text string) error {
	c, err := gcmOf(key)
	if err != nil {
		return err
	}
	return os.WriteFile(p.entryFile(number), c.Seal(nil, nil, []byte(text), nil), 0o600)
}

var errOtherKey = errors.New("the program has got another key")

// readWith tries each key on each file.
func (p *programDriver) readWith(keys ...string) ([]string, error) {
	return p.decryptAll(func(raw []byte) ([]byte, error) {
		for _, key := range keys {
			c, err := gcmOf(key)
			if err != nil {
				return nil, err
			}
			if text, err := c.Open(nil, nil, raw, nil); err == nil {
				return text, nil
			}
		}
		return nil, errOtherKey
	})
}

func (p *programDriver) writeEntry(number int, text string) error {
	key, err := p.key()
	if err != nil {
		return err
	}
	return p.writeWith(key, number, text)
}

func (p *programDriver) readEntries() ([]string, error) {
	key, err := p.key()
	if err != nil {
		return nil, err
	}
	return p.readWith(key)
}

func (p *programDriver) reencryptData(bool) error {
	generation, counter := p.newestVersion()
	out, err := p.runWithKey("format=hex,version=all", fmt.Sprintf("for f in k.%s.%s k.*; do cat $f; echo; done", generation, counter))
	if err != nil {
		return err
	}
	keys := strings.Fields(out)
	texts, err := p.readWith(keys...)
	for i, text := range texts {
		err = errors.Join(err, p.writeWith(keys[0], i, text))
	}
	if err != nil {
		return err
	}
	return p.keepNewest()
}

// credentialsDriver is a program that gets its key from 'claviger credentials'.
type credentialsDriver struct {
	programDriver
	process *processtest.Process
	socket  string
}

func newCredentialsDriver(c *workload) workloadDriver {
	u := &credentialsDriver{programDriver: programDriver{guestDriver: guestDriver{c}}}
	u.key = u.requestCredential
	return u
}

func (u *credentialsDriver) setUp() error {
	return errors.Join(u.guestDriver.setUp(), u.startWorkload())
}

func (u *credentialsDriver) startWorkload() (err error) {
	u.socket = u.workload.env.uniqueName("socket-")
	u.process, err = u.workload.env.launchDaemon(nil, []string{"msg=ready"}, "claviger", u.withGuestFlags("credentials", "--key", u.workload.id+"=k,format=hex", "--socket", u.socket)...)
	return err
}

func (u *credentialsDriver) stopWith(with syscall.Signal) { endProcess(u.process, with) }

func (u *credentialsDriver) restoreBackup(from string, interrupt bool) error {
	return errors.Join(u.guestDriver.restoreBackup(from, interrupt), u.startWorkload())
}

// requestCredential requests the credential k from the socket, as systemd does.
func (u *credentialsDriver) requestCredential() (string, error) {
	dir, err := os.Open(u.workload.env.Dir) // its name can be too long for a socket
	if err != nil {
		return "", err
	}
	defer dir.Close()
	conn, err := net.DialUnix("unix",
		&net.UnixAddr{Name: "@" + rand.Text() + "/unit/diary.service/k"},
		&net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), u.socket)})
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(harness.Timeout)); err != nil {
		return "", err
	}
	const refusal = 128 // the service signals a refusal with an endless stream, so stop after this many bytes
	key, err := io.ReadAll(io.LimitReader(conn, refusal))
	if len(key) == refusal {
		return "", fmt.Errorf("the credential is refused:\n%s", u.process.Tail())
	}
	return string(key), err
}

// inboxDriver is a program that reads files which others encrypt to its public key.
type inboxDriver struct{ guestDriver }

func (u inboxDriver) writeEntry(number int, text string) error {
	return u.encryptEntries(number, []string{text})
}

// encryptEntries writes entries as a sender does. It needs no enclave.
func (u inboxDriver) encryptEntries(first int, texts []string, version ...string) error {
	out, err := u.workload.runClaviger(slices.Concat([]string{"key", "public", "--age", "--name", u.workload.id, u.workload.env.policyFlag(), u.workload.keyConstraint(u.workload.env.vm, guestImage)}, version)...)
	if _, flags, unpinned := strings.Cut(fmt.Sprint(err), "would get now, add "); unpinned && version == nil {
		return u.encryptEntries(first, texts, strings.Fields(flags)[:4]...)
	}
	if _, flags, rotated := strings.Cut(fmt.Sprint(err), "for the newest, or "); rotated && version == nil {
		return u.encryptEntries(first, texts, strings.Fields(flags)[:2]...) // the pinned version
	}
	if err != nil {
		return err
	}
	to, err := age.ParseX25519Recipient(strings.TrimSpace(out))
	if err != nil {
		return err
	}
	for i, text := range texts {
		var file bytes.Buffer
		w, err := age.Encrypt(&file, to)
		if err != nil {
			return err
		}
		_, err = io.WriteString(w, text)
		if err := errors.Join(err, w.Close(), os.WriteFile(u.entryFile(first+i), file.Bytes(), 0o600)); err != nil {
			return err
		}
	}
	return nil
}

func (u inboxDriver) readEntries() ([]string, error) {
	out, err := u.runWithKey("purpose=age", "cat k")
	if err != nil {
		return nil, err
	}
	identities, err := age.ParseIdentities(strings.NewReader(out))
	if err != nil {
		return nil, err
	}
	return u.decryptAll(func(raw []byte) ([]byte, error) {
		r, err := age.Decrypt(bytes.NewReader(raw), identities...)
		if err != nil {
			return nil, err
		}
		return io.ReadAll(r)
	})
}

func (u inboxDriver) reencryptData(bool) error {
	texts, err := u.readEntries()
	if err != nil {
		return err
	}
	generation, counter := u.newestVersion()
	if err := u.encryptEntries(0, texts, "--generation", generation, "--key-version", counter); err != nil {
		return err
	}
	return u.keepNewest()
}
