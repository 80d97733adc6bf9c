//go:build linux

package modeltest

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// vm implements guest.Source. It gives a guest command its simulated machine, and captures the files that 'claviger run' would pass to
// a program.
type vm struct {
	place  *platform.Place
	policy string
	files  map[string][]byte
}

// noWaiting ends a command that would otherwise wait for the approvers.
const noWaiting = "--timeout=20s"

// anyProgram is never started, because vm.Start only captures its files.
const anyProgram = "/bin/sh"

func (*vm) Register(*cobra.Command)                                 {}
func (v *vm) Open(context.Context) (*platform.Place, string, error) { return v.place, v.policy, nil }
func (v *vm) Start(files map[string][]byte) error                   { v.files = files; return nil }

func (v *vm) group(name string) commandGroup {
	groups := map[string]func(*cli.Streams, func() guest.Source) *cobra.Command{
		"run": guest.RunCommand, "run-key": guest.RunKeyCommand, "disk": guest.DiskCommand, "agent": guest.AgentCommand,
	}
	return func(s *cli.Streams) *cobra.Command { return groups[name](s, func() guest.Source { return v }) }
}

// guest runs a command in a guest, and returns the files that 'claviger run' has delivered.
func (w *world) guest(place *platform.Place, policy string, args ...string) (map[string][]byte, error) {
	v := &vm{place: place, policy: policy}
	_, err := w.command(w.ctx(), args, v.group(args[0]))
	return v.files, err
}

func (u *user) guest(args ...string) (map[string][]byte, error) {
	return u.w.guest(u.place(), u.policy(), args...)
}

// runProgram encrypts with a key of 'claviger run'. 'claviger credentials' gets its keys by the same code.
type runProgram struct{ plain }

func newRun(u *user) program { return runProgram{plain{u}} }

func (r runProgram) key(settings string) ([]byte, error) {
	if r.u.recorded {
		settings += ",record=" + filepath.Join(r.u.dir, recordName)
	}
	return r.runWith(settings)
}

func (r runProgram) runWith(settings string) ([]byte, error) {
	files, err := r.u.guest("run", noWaiting, "--key", r.u.name+"=key,purpose="+r.u.keys[0].purpose+settings, anyProgram)
	return files["key"], err
}

func (r runProgram) start(int) error {
	_, err := r.key("")
	return err
}

// backup copies the folder with the record.
func (r runProgram) backup(file string) (backupFile, error) {
	return backupFile{file: file}, os.CopyFS(file, os.DirFS(r.u.dir))
}

func (r runProgram) restore(b backupFile) error { return os.CopyFS(r.u.dir, os.DirFS(b.file)) }

func (r runProgram) write(_ int, e *entry, newest bool) error {
	settings := ""
	if newest {
		settings = ",version=newest"
	}
	key, err := r.key(settings)
	e.sealed = encrypt(key, e.text)
	e.version = r.u.pinnedVersion()
	if newest {
		e.version = r.u.newestVersion()
	}
	return err
}

func (r runProgram) read(entries []entry) ([]string, error) {
	key, err := r.key("")
	return eachEntry(entries, func(e entry) (string, error) { return decrypt(key, e.sealed), err })
}

func (r runProgram) sayMoved(v api.Version) error {
	if r.u.recorded {
		_, err := r.key(",keep=" + versionText(v))
		return err
	}
	_, err := r.u.guest("run-key", "keep", r.u.name, versionText(v))
	return err
}

// findVersionByTrial does what an owner must do if the old build refuses a key because its version is ambiguous. It tries each root
// generation on the data and its backup.
func (r runProgram) findVersionByTrial() api.Version {
	v, data := api.Version{Generation: r.u.w.live().Generation, Counter: 1}, r.u.entries
	if r.u.saved != nil {
		data = slices.Concat(data, r.u.saved.entries)
	}
	for ; v.Generation > api.FirstGeneration; v.Generation-- {
		key := must(r.key(",version=" + versionText(v)))
		if slices.ContainsFunc(data, func(e entry) bool { return decrypt(key, e.sealed) != "" }) {
			break
		}
	}
	return v
}

func (r runProgram) handOver(again bool) error {
	_, err := r.u.guest("run-key", "handover", r.u.name, "--policy", r.u.w.constraint, fmt.Sprint("--replace-unsafe=", again))
	return err
}

func (r runProgram) steal(e entry, with loot) string { return decrypt(with.key.Reveal(), e.sealed) }

// inbox is a program that decrypts age files, which senders encrypt to its public key.
type inbox struct{ runProgram }

func newInbox(u *user) program { return inbox{runProgram{plain{u}}} }

func (i inbox) write(_ int, e *entry, newest bool) error {
	if len(i.u.entries) == 0 { // the cluster records no hold until the reader has requested its key
		if err := i.start(0); err != nil {
			return err
		}
	}
	args := []string{"key", "public", "--age", "--name", i.u.name, "--constraint", i.u.policy()}
	e.version = i.u.pinnedVersion()
	if newest {
		e.version = i.u.newestVersion()
	}
	if newest {
		args = append(args, "--generation", fmt.Sprint(e.version.Generation), "--counter", fmt.Sprint(e.version.Counter))
	}
	recipient, err := i.u.w.claviger(args...)
	if err != nil {
		return err
	}
	var file bytes.Buffer
	to := must(age.Encrypt(&file, must(age.ParseX25519Recipient(strings.TrimSpace(recipient)))))
	must(io.WriteString(to, e.text))
	check(to.Close())
	e.sealed = file.Bytes()
	return nil
}

func (i inbox) read(entries []entry) ([]string, error) {
	file, err := i.key("")
	if err != nil {
		return nil, err
	}
	return eachEntry(entries, func(e entry) (string, error) {
		r, err := age.Decrypt(bytes.NewReader(e.sealed), must(age.ParseIdentities(bytes.NewReader(file)))...)
		if err != nil {
			return "", err
		}
		return string(must(io.ReadAll(r))), nil
	})
}

func (i inbox) steal(e entry, with loot) string {
	r, err := age.Decrypt(bytes.NewReader(e.sealed), must(derive.AgeIdentity(with.key)))
	if err != nil {
		return ""
	}
	return string(must(io.ReadAll(r)))
}

// secrets has one stored secret for each entry. A writer puts it, and 'claviger run' reads it.
type secrets struct{ plain }

func newSecrets(u *user) program { return secrets{plain{u}} }

func (s secrets) write(_ int, e *entry, newest bool) error {
	e.promised = forEver
	if newest {
		return errCannot
	}
	w := s.u.w
	_, err := w.claviger("secret", "put", policyName+"/"+e.name, "--file", w.writeFile(e.name, []byte(e.text)), "--key", w.path("writer"))
	return err
}

func (s secrets) read(entries []entry) ([]string, error) {
	args := []string{"run", noWaiting}
	for _, e := range entries {
		args = append(args, "--secret", e.name+"="+e.name)
	}
	files, err := s.u.guest(append(args, anyProgram)...)
	return eachEntry(entries, func(e entry) (string, error) { return string(files[e.name]), err })
}

func (secrets) sayMoved(api.Version) error        { return errCannot }
func (secrets) backup(string) (backupFile, error) { return backupFile{}, errCannot }

func (s secrets) steal(e entry, with loot) string {
	got, err := with.thief.cluster.Secret(s.u.w.ctx(), s.u.policy(), e.name)
	if err != nil {
		return ""
	}
	return string(got.Value)
}

// transit encrypts with Vault's API of 'claviger agent'.
type transit struct {
	plain
	agents    [2]*process
	addresses [2]string
}

func newTransit(u *user) program { return &transit{plain: plain{u}} }

func (t *transit) start(instance int) (err error) {
	if t.agents[instance].runs() {
		return nil
	}
	w, v := t.u.w, &vm{place: t.u.place(), policy: t.u.policy()}
	t.addresses[instance] = w.network.Address().String()
	t.agents[instance], err = w.startProcess(func(ctx context.Context, ready func()) error {
		ready() // the loop below waits until the agent listens
		_, err := w.command(ctx, []string{"agent", "--vault", t.addresses[instance], "--vault-token-file", w.path("token")}, v.group("agent"))
		return err
	})
	// The node may answer the agent's first request only after a timer. Time is simulated.
	for began := time.Now(); t.agents[instance].runs() && time.Since(began) < time.Second; time.Sleep(time.Millisecond) {
		synctest.Wait()
		if conn, refused := w.network.DialContext(w.t.Context(), "tcp", t.addresses[instance]); refused == nil {
			w.logf("the agent listens after %v", time.Since(began))
			return conn.Close()
		}
	}
	return err
}

func (t *transit) stop() {
	t.agents[0].stop()
	t.agents[1].stop()
}

type transitData struct {
	Plaintext  []byte `json:"plaintext,omitempty"`
	Ciphertext string `json:"ciphertext,omitempty"`
	Version    uint64 `json:"key_version,omitempty"`
	Oldest     uint64 `json:"min_decryption_version,omitempty"`
}

func (t *transit) post(instance int, path string, data transitData) (transitData, error) {
	if err := t.start(instance); err != nil {
		return transitData{}, err
	}
	w := t.u.w
	r := must(http.NewRequestWithContext(w.ctx(), "POST", "http://"+t.addresses[instance]+"/v1/transit/"+path, bytes.NewReader(must(json.Marshal(data)))))
	token, _ := os.ReadFile(w.path("token")) // an agent that was refused has written none
	r.Header.Set("X-Vault-Token", string(token))
	res, err := (&http.Transport{DialContext: w.network.DialContext, DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		return transitData{}, err
	}
	defer res.Body.Close()
	var reply struct {
		Data   transitData
		Errors []string
	}
	if err := json.NewDecoder(res.Body).Decode(&reply); err != nil || res.StatusCode != http.StatusOK {
		return transitData{}, errors.Join(fmt.Errorf("%s: %s", res.Status, reply.Errors), err)
	}
	return reply.Data, nil
}

func (t *transit) write(instance int, e *entry, newest bool) error {
	asked := transitData{Plaintext: []byte(e.text)}
	if newest {
		asked.Version = t.u.w.live().Counter
	}
	got, err := t.post(instance, "encrypt/cards", asked)
	e.sealed, e.version = []byte(got.Ciphertext), api.Version{Generation: api.FirstGeneration, Counter: got.Version}
	return err
}

func (t *transit) read(entries []entry) ([]string, error) {
	return eachEntry(entries, func(e entry) (string, error) {
		got, err := t.post(0, "decrypt/cards", transitData{Ciphertext: string(e.sealed)})
		return string(got.Plaintext), err
	})
}

func (t *transit) sayMoved(v api.Version) error {
	_, err := t.post(0, "keys/cards/config", transitData{Oldest: v.Counter})
	return err
}

// restore allows the oldest version that the restored ciphertexts name.
func (t *transit) restore(backupFile) error {
	oldest := uint64(math.MaxUint64)
	for _, e := range t.u.entries {
		var version uint64
		must(fmt.Sscanf(string(e.sealed), "vault:v%d:", &version))
		oldest = min(oldest, version)
	}
	return t.sayMoved(api.Version{Counter: oldest})
}

// steal decrypts the ciphertext directly, following the format in cmd/internal/agent/vault.
func (t *transit) steal(e entry, with loot) string {
	const saltSize = 24
	raw := must(base64.StdEncoding.DecodeString(strings.Split(string(e.sealed), ":")[2]))
	key := must(with.key.Expand(slices.Concat([]byte("claviger/transit/v1\x00"), raw[:saltSize]), 32))
	text, _ := must(cipher.NewGCM(must(aes.NewCipher(key.Reveal())))).Open(nil, make([]byte, 12), raw[saltSize:], nil)
	return string(text)
}

// cryptsetupWrapper lets a disk open without a device mapper. In place of a mapping, the real cryptsetup writes the volume key to DEVICE.key.
const cryptsetupWrapper = `#!/bin/sh
case " $* " in
*" --test-passphrase "*) ;;
*" open "*)
	while [ $# -gt 2 ]; do
		case $1 in --header) header=$2 ;; --key-slot) slot=$2 ;; --key-file) key=$2 ;; esac
		shift
	done
	exec %[1]q luksDump --batch-mode --dump-volume-key --volume-key-file "$1.key" --key-slot "$slot" --key-file "$key" "$header" ;;
esac
exec %[1]q "$@"
`

func wrapCryptsetup(t *testing.T) {
	t.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin")
	real, err := exec.LookPath("cryptsetup")
	if err != nil {
		t.Skip("cryptsetup is not installed")
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cryptsetup"), fmt.Appendf(nil, cryptsetupWrapper, real), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir) // without ssh-keygen, commands sign by themselves
}

// disk encrypts entries with the volume key of a LUKS2 header. A rekey does not change that key, which is a documented limit, so the
// attacker gets only the current header.
type disk struct {
	plain
	volumeKey []byte // while it is open
	counter   uint64 // of its header; 0 before it is formatted
}

func newDisk(u *user) program { return &disk{plain: plain{u}} }

func (d *disk) device() string { return filepath.Join(d.u.dir, "disk") }
func (d *disk) stop()          { d.volumeKey = nil }

func (d *disk) start(int) (err error) {
	if d.volumeKey != nil {
		return nil
	}
	if d.counter == 0 {
		check(errors.Join(os.WriteFile(d.device(), nil, 0o600), os.Truncate(d.device(), luks.HeaderSize+1<<20)))
		if _, err := d.u.guest("disk", "format", d.device(), "data"); err != nil {
			return err
		}
		d.counter = d.u.w.live().Counter
		d.checkSlot(api.Version{})
	}
	if _, err := d.u.guest("disk", "open", noWaiting, d.device(), "data"); err != nil {
		return err
	}
	d.volumeKey = must(os.ReadFile(d.device() + ".key"))
	return os.Remove(d.device() + ".key")
}

func (d *disk) write(_ int, e *entry, _ bool) error {
	err := d.start(0)
	e.sealed = encrypt(d.volumeKey, e.text)
	return err
}

func (d *disk) read(entries []entry) ([]string, error) {
	err := d.start(0)
	return eachEntry(entries, func(e entry) (string, error) { return decrypt(d.volumeKey, e.sealed), err })
}

// sayMoved rekeys the disk, as the guest's timer does.
func (d *disk) sayMoved(v api.Version) error {
	if err := d.start(0); err != nil {
		return err
	}
	before := d.slot()
	if _, err := d.u.guest("disk", "rekey", "--same-policy", d.device(), "data"); err != nil {
		return err
	}
	d.counter = v.Counter
	d.checkSlot(before)
	return nil
}

func (d *disk) backup(file string) (backupFile, error) {
	return backupFile{file: file, counter: d.counter}, exec.Command("/bin/cp", "--sparse=always", d.device(), file).Run()
}

func (d *disk) restore(b backupFile) error {
	d.counter = b.counter
	check(errors.Join(os.Mkdir(d.u.dir, 0o700), exec.Command("/bin/cp", b.file, d.device()).Run()))
	return d.start(0)
}

func (d *disk) steal(e entry, with loot) string {
	ctx := d.u.w.ctx()
	h := must(luks.Read(d.device()))
	defer h.Close()
	v := must(h.Check(ctx))
	if v.Test(ctx, v.Slots[0], with.key) != nil {
		return ""
	}
	return e.text
}
