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
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/guest"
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

func (v *vm) commandGroup(name string) commandGroup {
	groups := map[string]func(*cli.Streams, func() guest.Source) *cobra.Command{
		"run": guest.RunCommand, "run-key": guest.RunKeyCommand, "disk": guest.DiskCommand, "agent": guest.AgentCommand,
	}
	return func(s *cli.Streams) *cobra.Command {
		group := groups[name](s, func() guest.Source { return v })
		for _, cmd := range append(group.Commands(), group) {
			if flag := cmd.Flags().Lookup("require-policy"); flag != nil && v.policy == "" {
				must(0, flag.Value.Set("false"))
			}
		}
		return group
	}
}

// runInGuest runs a command in a guest, and returns the files that 'claviger run' has delivered.
func (w *world) runInGuest(place *platform.Place, policy string, args ...string) (map[string][]byte, error) {
	v := &vm{place: place, policy: policy}
	_, err := w.runCommand(w.callContext(), args, v.commandGroup(args[0]))
	return v.files, err
}

func (wl *workload) runInGuest(args ...string) (map[string][]byte, error) {
	return wl.w.runInGuest(wl.launchBuild(), wl.configuredPolicy(), args...)
}

// runProgram encrypts with a key of 'claviger run'. 'claviger credentials' gets its keys by the same code.
type runProgram struct{ baseProgram }

func newRun(wl *workload) program { return runProgram{baseProgram{wl}} }

func (r runProgram) requestKey(settings string) ([]byte, error) {
	if r.wl.keepsRecord {
		settings += ",record=" + filepath.Join(r.wl.dir, recordName)
	}
	return r.runWith(settings)
}

func (r runProgram) runWith(settings string) ([]byte, error) {
	files, err := r.wl.runInGuest("run", noWaiting, "--key", r.wl.name+"=key,purpose="+r.wl.keys[0].purpose+settings, anyProgram)
	return files["key"], err
}

func (r runProgram) startInstance(int) error {
	_, err := r.requestKey("")
	return err
}

// createBackup copies the folder with the record.
func (r runProgram) createBackup(file string) (backupFile, error) {
	return backupFile{file: file}, os.CopyFS(file, os.DirFS(r.wl.dir))
}

func (r runProgram) restoreFrom(b backupFile) error { return os.CopyFS(r.wl.dir, os.DirFS(b.file)) }

func (r runProgram) writeEntry(_ int, e *entry, newest bool) error {
	settings := ""
	if newest {
		settings = ",version=newest"
	}
	key, err := r.requestKey(settings)
	e.sealed = encryptText(key, e.text)
	e.version = r.wl.pinnedVersion()
	if newest {
		e.version = r.wl.newestVersion()
	}
	return err
}

func (r runProgram) readTexts(entries []entry) ([]string, error) {
	key, err := r.requestKey("")
	return eachEntry(entries, func(e entry) (string, error) { return decryptText(key, e.sealed), err })
}

func (r runProgram) declareMoved(v api.Version) error {
	if r.wl.keepsRecord {
		_, err := r.requestKey(",keep=" + versionText(v))
		return err
	}
	_, err := r.wl.runInGuest("run-key", "keep", r.wl.name, versionText(v))
	return err
}

// findVersionByTrial does what an owner must do if the old build refuses a key because its version is ambiguous. It tries each root
// generation on the data and its backup.
func (r runProgram) findVersionByTrial() api.Version {
	v, data := api.Version{Generation: r.wl.w.liveVersions().Generation, Counter: 1}, r.wl.entries
	if r.wl.saved != nil {
		data = slices.Concat(data, r.wl.saved.entries)
	}
	for ; v.Generation > api.FirstGeneration; v.Generation-- {
		key := must(r.requestKey(",version=" + versionText(v)))
		if slices.ContainsFunc(data, func(e entry) bool { return decryptText(key, e.sealed) != "" }) {
			break
		}
	}
	return v
}

func (r runProgram) handOver(again bool) error {
	_, err := r.wl.runInGuest("run-key", "handover", r.wl.name, "--policy", r.wl.w.constraint, fmt.Sprint("--replace-unsafe=", again))
	return err
}

func (r runProgram) stealEntry(e entry, with stolenKey) string {
	return decryptText(with.key.Reveal(), e.sealed)
}

// inbox is a program that decrypts age files, which senders encrypt to its public key.
type inbox struct{ runProgram }

var advisedVersion = regexp.MustCompile(`--generation \d+ --key-version \d+`)

var advisedPin = regexp.MustCompile(`--key-version (\d+) for the pinned one`)

func newInbox(wl *workload) program { return inbox{runProgram{baseProgram{wl}}} }

func (i inbox) writeEntry(_ int, e *entry, newest bool) error {
	if len(i.wl.entries) == 0 { // the cluster records no hold until the reader has requested its key
		if err := i.startInstance(0); err != nil {
			return err
		}
	}
	args := []string{"key", "public", "--age", "--name", i.wl.name, "--policy", i.wl.configuredPolicy()}
	e.version = i.wl.pinnedVersion()
	if newest {
		e.version = i.wl.newestVersion()
	}
	if newest {
		args = append(args, "--generation", fmt.Sprint(e.version.Generation), "--key-version", fmt.Sprint(e.version.Counter))
	}
	recipient, err := i.wl.w.runClaviger(args...)
	if flags := advisedVersion.FindString(fmt.Sprint(err)); flags != "" && errorMentions(err, errors.New("no program has pinned")) { // after a loss
		recipient, err = i.wl.w.runClaviger(append(args, strings.Fields(flags)...)...)
	}
	if pinned := advisedPin.FindStringSubmatch(fmt.Sprint(err)); pinned != nil { // after a rotation
		recipient, err = i.wl.w.runClaviger(append(args, "--key-version", pinned[1])...)
	}
	if err != nil {
		return err
	}
	var file bytes.Buffer
	to := must(age.Encrypt(&file, must(age.ParseX25519Recipient(strings.TrimSpace(recipient)))))
	must(io.WriteString(to, e.text))
	failOnError(to.Close())
	e.sealed = file.Bytes()
	return nil
}

func (i inbox) readTexts(entries []entry) ([]string, error) {
	file, err := i.requestKey("")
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

func (i inbox) stealEntry(e entry, with stolenKey) string {
	r, err := age.Decrypt(bytes.NewReader(e.sealed), must(derive.AgeIdentity(with.key)))
	if err != nil {
		return ""
	}
	return string(must(io.ReadAll(r)))
}

// secrets has one stored secret for each entry. A writer puts it, and 'claviger run' reads it.
type secrets struct{ baseProgram }

func newSecrets(wl *workload) program { return secrets{baseProgram{wl}} }

func (s secrets) writeEntry(_ int, e *entry, newest bool) error {
	e.minCounter = unversioned
	if newest {
		return errUnsupported
	}
	w := s.wl.w
	_, err := w.runClaviger("secret", "put", policyName+"/"+e.name, "--file", w.writeFile(e.name, []byte(e.text)), "--key", w.pathOf("writer"))
	return err
}

func (s secrets) readTexts(entries []entry) ([]string, error) {
	args := []string{"run", noWaiting}
	for _, e := range entries {
		args = append(args, "--secret", e.name+"="+e.name)
	}
	files, err := s.wl.runInGuest(append(args, anyProgram)...)
	return eachEntry(entries, func(e entry) (string, error) { return string(files[e.name]), err })
}

func (secrets) declareMoved(api.Version) error          { return errUnsupported }
func (secrets) createBackup(string) (backupFile, error) { return backupFile{}, errUnsupported }

func (s secrets) stealEntry(e entry, with stolenKey) string {
	got, err := with.attacker.cluster.Secret(s.wl.w.callContext(), s.wl.configuredPolicy(), e.name)
	if err != nil {
		return ""
	}
	return string(got.Value)
}

// transit encrypts with Vault's API of 'claviger agent'.
type transit struct {
	baseProgram
	agents    [2]*process
	addresses [2]string
}

func newTransit(wl *workload) program { return &transit{baseProgram: baseProgram{wl}} }

func (t *transit) startInstance(instance int) (err error) {
	if t.agents[instance].isRunning() {
		return nil
	}
	w, v := t.wl.w, &vm{place: t.wl.launchBuild(), policy: t.wl.configuredPolicy()}
	t.addresses[instance] = w.network.Address().String()
	t.agents[instance], err = w.startProcess(func(ctx context.Context, ready func()) error {
		ready() // the loop below waits until the agent listens
		_, err := w.runCommand(ctx, []string{"agent", "--vault", t.addresses[instance], "--vault-token-file", w.pathOf("token")}, v.commandGroup("agent"))
		return err
	})
	// The node may answer the agent's first request only after a timer. Time is simulated.
	for began := time.Now(); t.agents[instance].isRunning() && time.Since(began) < time.Second; time.Sleep(time.Millisecond) {
		synctest.Wait()
		if conn, refused := w.network.DialContext(w.t.Context(), "tcp", t.addresses[instance]); refused == nil {
			w.logf("the agent listens after %v", time.Since(began))
			return conn.Close()
		}
	}
	return err
}

func (t *transit) stopProcesses() {
	t.agents[0].cancelAndWait()
	t.agents[1].cancelAndWait()
}

type transitData struct {
	Plaintext  []byte `json:"plaintext,omitempty"`
	Ciphertext string `json:"ciphertext,omitempty"`
	Version    uint64 `json:"key_version,omitempty"`
	Oldest     uint64 `json:"min_decryption_version,omitempty"`
}

func (t *transit) postTransit(instance int, path string, data transitData) (transitData, error) {
	if err := t.startInstance(instance); err != nil {
		return transitData{}, err
	}
	w := t.wl.w
	r := must(http.NewRequestWithContext(w.callContext(), "POST", "http://"+t.addresses[instance]+"/v1/transit/"+path, bytes.NewReader(must(json.Marshal(data)))))
	token, _ := os.ReadFile(w.pathOf("token")) // an agent that was refused has written none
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

func (t *transit) writeEntry(instance int, e *entry, newest bool) error {
	asked := transitData{Plaintext: []byte(e.text)}
	if newest {
		asked.Version = t.wl.w.liveVersions().Counter
	}
	got, err := t.postTransit(instance, "encrypt/cards", asked)
	e.sealed, e.version = []byte(got.Ciphertext), api.Version{Generation: api.FirstGeneration, Counter: got.Version}
	return err
}

func (t *transit) readTexts(entries []entry) ([]string, error) {
	return eachEntry(entries, func(e entry) (string, error) {
		got, err := t.postTransit(0, "decrypt/cards", transitData{Ciphertext: string(e.sealed)})
		return string(got.Plaintext), err
	})
}

func (t *transit) declareMoved(v api.Version) error {
	_, err := t.postTransit(0, "keys/cards/config", transitData{Oldest: v.Counter})
	return err
}

// restoreFrom allows the oldest version that the restored ciphertexts name.
func (t *transit) restoreFrom(backupFile) error {
	oldest := uint64(math.MaxUint64)
	for _, e := range t.wl.entries {
		var version uint64
		must(fmt.Sscanf(string(e.sealed), "vault:v%d:", &version))
		oldest = min(oldest, version)
	}
	return t.declareMoved(api.Version{Counter: oldest})
}

// stealEntry decrypts the ciphertext directly, following the format in cmd/internal/agent/vault.
func (t *transit) stealEntry(e entry, with stolenKey) string {
	const saltSize = 24
	raw := must(base64.StdEncoding.DecodeString(strings.Split(string(e.sealed), ":")[2]))
	key := must(with.key.Expand(slices.Concat([]byte("claviger/transit/v1\x00"), raw[:saltSize]), 32))
	text, _ := must(cipher.NewGCM(must(aes.NewCipher(key.Reveal())))).Open(nil, make([]byte, 12), raw[saltSize:], nil)
	return string(text)
}
