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
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"filippo.io/age"
	"golang.org/x/crypto/xts"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file has the drivers of the workloads that run in a confidential VM: an encrypted disk, programs under 'claviger run' and 'claviger
// credentials', and a program with a public key. workloadDriver documents their methods, and doc.go defines the terms.

// guestUser is the common part of these drivers. The data is in a directory, and a backup is a copy of it.
type guestUser struct{ c *column }

func (g guestUser) dir() string { return "data/" + g.c.id }
func (g guestUser) create() error {
	return os.MkdirAll(g.c.y.path(g.dir()), 0o700)
}
func (g guestUser) start() error        { return nil }
func (g guestUser) stop(syscall.Signal) {}

// flags appends the flags that identify the simulated guest and its policy.
func (g guestUser) flags(args ...string) []string {
	args = append(args, "--machine", g.c.machine, "--image", guestImage, "--image-version", fmt.Sprint(g.c.y.version))
	if g.c.y.onAWS() {
		args = append(args, "--kind", string(g.c.y.vm))
	}
	if g.c.tenant.policy != "" {
		args = append(args, "--policy", g.c.tenant.policy)
	}
	return args
}

func (g guestUser) backup(to string) error {
	_, err := g.c.y.program(nil, "cp", "-r", g.dir(), to)
	return err
}

func (g guestUser) restore(from string, _ bool) error {
	if err := os.RemoveAll(g.c.y.path(g.dir())); err != nil {
		return err
	}
	_, err := g.c.y.program(g.c, "cp", "-r", from, g.dir())
	return err
}

// cryptsetupWrapper lets disks open without a device mapper. The real cryptsetup does all work on headers and keys. In place of a mapping it
// writes the volume key to NAME.key. The file "interrupt" makes it kill claviger before an old key slot is removed.
const cryptsetupWrapper = `#!/bin/sh
real=%q
case " $* " in
*" --test-passphrase "*) ;;
*" luksKillSlot "*) if [ -e interrupt ]; then rm interrupt; kill -9 $PPID; exit 1; fi ;;
*" open "*)
	while [ $# -gt 2 ]; do
		case $1 in --header) header=$2 ;; --key-slot) slot=$2 ;; --key-file) key=$2 ;; esac
		shift
	done
	exec "$real" luksDump --batch-mode --dump-volume-key --volume-key-file "$2.key" --key-slot "$slot" --key-file "$key" "$header" ;;
esac
exec "$real" "$@"
`

// wrapCryptsetup installs cryptsetupWrapper, and returns its directory for the PATH.
func (y *yearWorld) wrapCryptsetup() string {
	real, err := exec.LookPath("cryptsetup")
	y.check(err)
	dir := y.T.TempDir()
	syscall.ForkLock.RLock() // a process that inherits the open file would make the script busy
	defer syscall.ForkLock.RUnlock()
	y.check(os.WriteFile(filepath.Join(dir, "cryptsetup"), fmt.Appendf(nil, cryptsetupWrapper, real), 0o700))
	return dir
}

// diskUser has one entry in each sector of a LUKS2 volume. The test encrypts sectors with the volume key, as dm-crypt does.
type diskUser struct{ guestUser }

const luksHeader, sectorSize = 16 << 20, 512

func (d diskUser) image() string { return d.dir() + "/disk.img" }

func (d diskUser) disk(verb string) error {
	_, err := d.c.command(d.flags("disk", verb, d.image(), d.c.id)...)
	return err
}

func (d diskUser) create() error {
	name := d.c.y.path(d.image())
	if err := errors.Join(d.guestUser.create(), os.WriteFile(name, nil, 0o600), os.Truncate(name, luksHeader+4<<20)); err != nil {
		return err
	}
	return d.disk("format")
}

// open runs 'disk open', and returns the image file and the cipher for its sectors.
func (d diskUser) open() (*os.File, *xts.Cipher, error) {
	if err := d.disk("open"); err != nil {
		return nil, nil, err
	}
	keyFile := d.c.y.path(d.c.id + ".key")
	key, err := os.ReadFile(keyFile)
	if err = errors.Join(err, os.Remove(keyFile)); err != nil {
		return nil, nil, err
	}
	c, err := xts.NewCipher(aes.NewCipher, key)
	if err != nil {
		return nil, nil, err
	}
	f, err := os.OpenFile(d.c.y.path(d.image()), os.O_RDWR, 0)
	return f, c, err
}

func (d diskUser) write(number int, text string) error {
	f, c, err := d.open()
	if err != nil {
		return err
	}
	sector := make([]byte, sectorSize)
	copy(sector, text)
	c.Encrypt(sector, sector, uint64(number))
	_, err = f.WriteAt(sector, int64(luksHeader+number*sectorSize))
	return errors.Join(err, f.Close())
}

func (d diskUser) read() (texts []string, err error) {
	f, c, err := d.open()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for sector := make([]byte, sectorSize); ; {
		if _, err := f.ReadAt(sector, int64(luksHeader+len(texts)*sectorSize)); err != nil || bytes.Count(sector, []byte{0}) == sectorSize {
			return texts, err
		}
		c.Decrypt(sector, sector, uint64(len(texts)))
		texts = append(texts, string(bytes.TrimRight(sector, "\x00")))
	}
}

func (d diskUser) holder() string { return "disk:disk/" + d.c.id + "@" }

func (d diskUser) reencrypt(interrupt bool) error {
	if interrupt {
		d.c.y.WriteFile("interrupt", "")
		if err := d.disk("rekey"); err == nil || !strings.Contains(err.Error(), "signal: killed") {
			return fmt.Errorf("disk rekey was not killed: %v", err)
		}
		if err := d.c.verify(); err != nil {
			return err
		}
	}
	return d.disk("rekey")
}

// programUser is a program that encrypts a file for each entry. It gets its key from 'claviger run'.
type programUser struct {
	guestUser
	key func() (string, error) // in hex
}

func newRunUser(c *column) *programUser {
	p := &programUser{guestUser: guestUser{c}}
	p.key = func() (string, error) { return p.run("format=hex", "cat k") }
	return p
}

// run runs a shell script under 'claviger run', with the workload's key in the file k.
func (g guestUser) run(settings, script string) (string, error) {
	return g.c.command(append(g.flags("run", "--key", g.c.id+"=k,"+settings), "--", "sh", "-c", "cd $CLAVIGER_KEYS && "+script)...)
}

func (g guestUser) file(number int) string {
	return g.c.y.path(fmt.Sprint(g.dir(), "/", number))
}

// decryptAll returns the texts of all files.
func (g guestUser) decryptAll(decrypt func([]byte) ([]byte, error)) (texts []string, err error) {
	for {
		raw, err := os.ReadFile(g.file(len(texts)))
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

func (g guestUser) holder() string { return "program:" + g.c.id + " " }

// newest returns the newest version of the tenant's keys.
func (g guestUser) newest() (generation, counter string) {
	return fmt.Sprint(g.c.y.generation), fmt.Sprint(g.c.tenant.counter)
}

// keepNewest pins the key's name to the newest version. Call it after re-encrypting the data.
func (g guestUser) keepNewest() error {
	generation, counter := g.newest()
	_, err := g.c.command(g.flags("run-key", "keep", g.c.id, generation+"."+counter)...)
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

func (p *programUser) writeWith(key string, number int, text string) error {
	c, err := gcmOf(key)
	if err != nil {
		return err
	}
	return os.WriteFile(p.file(number), c.Seal(nil, nil, []byte(text), nil), 0o600)
}

var errOtherKey = errors.New("the program has got another key")

// readWith tries each key on each file.
func (p *programUser) readWith(keys ...string) ([]string, error) {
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

func (p *programUser) write(number int, text string) error {
	key, err := p.key()
	if err != nil {
		return err
	}
	return p.writeWith(key, number, text)
}

func (p *programUser) read() ([]string, error) {
	key, err := p.key()
	if err != nil {
		return nil, err
	}
	return p.readWith(key)
}

func (p *programUser) reencrypt(bool) error {
	generation, counter := p.newest()
	out, err := p.run("format=hex,version=all", fmt.Sprintf("for f in k.%s.%s k.*; do cat $f; echo; done", generation, counter))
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

// credentialsUser is a program that gets its key from 'claviger credentials'.
type credentialsUser struct {
	programUser
	process *processtest.Process
	socket  string
}

func newCredentialsUser(c *column) keyUser {
	u := &credentialsUser{programUser: programUser{guestUser: guestUser{c}}}
	u.key = u.ask
	return u
}

func (u *credentialsUser) create() error {
	return errors.Join(u.guestUser.create(), u.start())
}

func (u *credentialsUser) start() (err error) {
	u.socket = u.c.y.unique("socket-")
	u.process, err = u.c.y.daemon(nil, []string{"msg=ready"}, "claviger", u.flags("credentials", "--key", u.c.id+"=k,format=hex", "--socket", u.socket)...)
	return err
}

func (u *credentialsUser) stop(with syscall.Signal) { endProcess(u.process, with) }

func (u *credentialsUser) restore(from string, interrupt bool) error {
	return errors.Join(u.guestUser.restore(from, interrupt), u.start())
}

// ask requests the credential k from the socket, as systemd does.
func (u *credentialsUser) ask() (string, error) {
	dir, err := os.Open(u.c.y.Dir) // its name can be too long for a socket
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

// inboxUser is a program that reads files which others encrypt to its public key.
type inboxUser struct{ guestUser }

func (u inboxUser) write(number int, text string) error {
	return u.encrypt(number, []string{text})
}

// encrypt writes entries as a sender does. It needs no enclave.
func (u inboxUser) encrypt(first int, texts []string, version ...string) error {
	out, err := u.c.command(slices.Concat([]string{"key", "public", "--age", "--name", u.c.id, "--constraint", u.c.binding(u.c.y.vm, guestImage)}, version)...)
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
		if err := errors.Join(err, w.Close(), os.WriteFile(u.file(first+i), file.Bytes(), 0o600)); err != nil {
			return err
		}
	}
	return nil
}

func (u inboxUser) read() ([]string, error) {
	out, err := u.run("purpose=age", "cat k")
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

func (u inboxUser) reencrypt(bool) error {
	texts, err := u.read()
	if err != nil {
		return err
	}
	generation, counter := u.newest()
	if err := u.encrypt(0, texts, "--generation", generation, "--counter", counter); err != nil {
		return err
	}
	return u.keepNewest()
}
