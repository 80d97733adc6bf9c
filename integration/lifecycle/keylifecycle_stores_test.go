//go:build linux

package lifecycle

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
)

// This file has the drivers of the workloads that have encrypted stores: apps and function hosts. workloadDriver documents their methods,
// and doc.go defines the terms.

// storeDriver is what apps and function hosts have in common: a daemon with a directory, and perhaps a database.
type storeDriver struct {
	workload *workload
	listen   string
	data     string
	database string // its name; empty: the stores are in files
	process  *processtest.Process
	launch   func() (*processtest.Process, error)
	serving  string // the log message that shows that the daemon serves
	restored bool   // a backup was just restored, so clients may have seen newer data
}

// Log messages of apps and function hosts.
const (
	waitsForApproval = "waiting for approval"
	storesMoved      = "all stores have moved to the newest key version"
)

func newStoreDriver(w *workload, serving string, inDatabase bool) storeDriver {
	s := storeDriver{workload: w, listen: harness.Address(w.env.T), data: "data/" + w.id, serving: serving}
	if inDatabase {
		s.database = w.env.newDatabase("template1")
	}
	return s
}

func (env *lifecycleEnv) newDatabase(template string) string {
	name := env.uniqueName("stores")
	env.server.Exec(env.T, fmt.Sprintf("create database %s owner %s template %s", name, postgrestest.Role, template))
	return name
}

func (s *storeDriver) asStore() *storeDriver { return s }

func (s *storeDriver) databaseURL() string {
	if s.database == "" {
		return ""
	}
	return strings.Replace(s.workload.env.server.URL(), "/"+postgrestest.Database+"?", "/"+s.database+"?", 1)
}

func (s *storeDriver) startWorkload() (err error) {
	s.process, err = s.launch()
	return err
}

func (s *storeDriver) stopWith(with syscall.Signal) { endProcess(s.process, with) }

func endProcess(p *processtest.Process, with syscall.Signal) {
	if p != nil {
		p.End(with)
	}
}

func (s *storeDriver) createBackup(file string) error {
	_, err := s.workload.runClaviger("backup", "create", s.data, file)
	return err
}

// unpackBackup restores a backup into a new directory or database.
func (s *storeDriver) unpackBackup(file string) error {
	s.data, s.restored = s.workload.env.uniqueName("data/restored-"), true
	if s.database != "" {
		s.database = s.workload.env.newDatabase("template1")
	}
	_, err := s.workload.runClaviger("backup", "restore", file, cmp.Or(s.databaseURL(), s.data))
	return err
}

func (s *storeDriver) restoreBackup(file string, interrupt bool) error {
	if err := s.unpackBackup(file); err != nil {
		return err
	}
	err := s.startWorkload()
	if err == nil && interrupt {
		s.stopWith(syscall.SIGKILL)
		err = s.startWorkload()
	}
	if err == nil && !s.process.Says(s.serving) {
		_, err = s.workload.runClaviger("policy", "registers", s.workload.tenant.policyName(), "--accept-all", file, "--key", "approver")
	}
	if err != nil {
		return err
	}
	return s.process.Await(harness.Timeout, s.serving)
}

// runClient runs a client's command. If it fails after a restore and suggests the flag acceptOlder, it is repeated with that flag.
func (s *storeDriver) runClient(acceptOlder string, args ...string) (string, error) {
	out, err := s.workload.runClaviger(args...)
	if err != nil && s.restored && strings.Contains(err.Error(), acceptOlder) {
		out, err = s.workload.runClaviger(append(args, acceptOlder)...)
	}
	s.restored = s.restored && err != nil
	return strings.TrimSpace(out), err
}

var bytesWritten = regexp.MustCompile(`wchar: (\d+)`)

// countWrittenBytes returns how many bytes the daemon has written to files and connections.
func (s *storeDriver) countWrittenBytes() (n int, err error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", s.process.Cmd.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(bytesWritten.FindString(string(raw)), "wchar: %d", &n)
	return n, err
}

// freezeInRotation suspends the daemon once it has written 1 MiB more than before. That is an eighth of the ballast, which the caller must
// have written.
func (s *storeDriver) freezeInRotation(before int) error {
	for limit := time.Now().Add(harness.Timeout); time.Now().Before(limit); time.Sleep(time.Millisecond) {
		now, err := s.countWrittenBytes()
		if err != nil {
			return err
		}
		if now > before+1<<20 {
			return s.process.Cmd.Process.Signal(syscall.SIGSTOP)
		}
	}
	return errors.New("the stores do not begin to move")
}

// isReencrypted reports whether the daemon has logged that its stores use the newest key version.
func (s *storeDriver) isReencrypted() bool {
	return regexp.MustCompile(fmt.Sprintf(`%s.* version=%d `, storesMoved, s.workload.tenant.counter)).MatchString(s.process.Output())
}

func (s *storeDriver) awaitReencryption() error {
	return keepTrying(func() error {
		if !s.isReencrypted() {
			return fmt.Errorf("the stores have not moved to version %d", s.workload.tenant.counter)
		}
		return nil
	})
}

// appDriver drives the app in testdata/diary.
type appDriver struct {
	storeDriver
	name string
}

func newAppDriver(w *workload, inDatabase bool) workloadDriver {
	a := &appDriver{newStoreDriver(w, "msg=listening", inDatabase), appName(inDatabase)}
	a.launch = func() (*processtest.Process, error) {
		env := []string{
			"DIARY_NAME=" + a.name, "DIARY_POLICY=" + w.tenant.policy, fmt.Sprint("DIARY_VERSION=", w.env.version),
			"CLAVIGER_MACHINE=" + w.machine, "CLAVIGER_DATA=" + a.data, "CLAVIGER_STORE=" + a.databaseURL(), "CLAVIGER_LISTEN=" + a.listen,
		}
		if w.env.release == "" {
			env = append(env, "CLAVIGER_SIM_KIND="+string(w.env.kind))
		}
		return w.env.launchDaemon(env, []string{a.serving, waitsForApproval}, "diary")
	}
	return a
}

func appName(inDatabase bool) string {
	if inDatabase {
		return "journal"
	}
	return "diary"
}

func (a *appDriver) setUp() error { return a.startWorkload() }

func (a *appDriver) sendMessage(topic, text string) (string, error) {
	out, err := a.runClient("--resume", "app", "call", a.name, topic, text, "--url", "http://"+a.listen, "--as", a.workload.id+".sender",
		a.workload.env.policyFlag(), a.workload.keyConstraint(a.workload.env.kind, a.name))
	if strings.HasPrefix(out, "error: ") {
		return "", errors.New(out)
	}
	return out, err
}

func (a *appDriver) writeEntry(number int, text string) error {
	_, err := a.sendMessage("write", fmt.Sprint(number, " ", text))
	return err
}

func (a *appDriver) readEntries() ([]string, error) {
	out, err := a.sendMessage("read", "all")
	return strings.Fields(out), err
}

func (a *appDriver) writeBallast() error {
	_, err := a.sendMessage("fill", "all")
	return err
}

func (a *appDriver) holderName() string { return "program:" + a.name + "/" }

func (a *appDriver) reencryptData(bool) error {
	version, err := a.sendMessage("reencrypt", "all")
	if err == nil {
		_, err = a.sendMessage("moved", version)
	}
	return err
}

// diaryFunctions is the project of the function hosts. It stores each entry together with the current project key and code key, so that
// read notices a changed key. The secrets FIRST and LAST must end with the texts of the first and the last entry.
const diaryFunctions = `
const keys = () => crypto.getProjectKey() + crypto.getCodeKey();
const ballast = (i) => String(i % 10).repeat(64 << 10);
export async function write(number, text) { await kv.put('entry/' + number, JSON.stringify({text, keys: keys()})); }
export async function fill(from) { for (let i = from; i < from + 16; i++) await kv.put('ballast/' + i, ballast(i)); }
export async function read(withSecret) {
	const texts = [], now = keys();
	for (let entry; entry = await kv.get('entry/' + texts.length, 'json');) {
		if (entry.keys !== now) throw new Error('the keys have changed since ' + entry.text);
		texts.push(entry.text);
	}
	if (withSecret && texts.length > 0 && !(env.FIRST?.endsWith(texts[0]) && env.LAST?.endsWith(texts.at(-1)))) throw new Error('the secrets have changed');
	for (let i = 0, filled = await kv.get('ballast/0', 'text'); filled && i < 128; i++) {
		if (await kv.get('ballast/' + i, 'text') !== ballast(i)) throw new Error('ballast/' + i + ' has changed');
	}
	return texts.join(' ');
}
`

// hostDriver is a function host with one project.
type hostDriver struct {
	storeDriver
	project    string
	withSecret bool     // false if the earlier release, which has no secrets, deployed the code
	env        []string // of the daemon
	flags      []string // of the commands that call the project
}

func newHostDriver(w *workload, inDatabase bool) workloadDriver {
	h := &hostDriver{storeDriver: newStoreDriver(w, "msg=ready", inDatabase), project: w.id}
	adminAddress := harness.Address(w.env.T)
	h.launch = func() (*processtest.Process, error) {
		more, kind := "", ""
		if h.database != "" {
			more = fmt.Sprintf("store: %q\n", h.databaseURL())
		}
		if w.env.release == "" {
			kind = ", kind: " + string(w.env.kind)
		}
		w.env.WriteFile(w.id+".yaml", fmt.Sprintf("listen: {api: '%s', admin: '%s'}\ndata: %s\ncluster: cluster.json\nruntime: %q\nopen_to_any_owner: true\n"+
			"log: {level: info, format: text}\nsim: {world: world.json, machine: %s, image: '%d'%s}\n%s",
			h.listen, adminAddress, h.data, w.tenant.policy, w.machine, w.env.version, kind, more))
		return w.env.launchDaemon(h.env, []string{h.serving, waitsForApproval}, "claviger-fn-sim", w.id+".yaml")
	}
	return h
}

func (h *hostDriver) setUp() error {
	if err := h.startWorkload(); err != nil {
		return err
	}
	return h.deployDiary()
}

func (h *hostDriver) initProject(flags ...string) error {
	_, err := h.workload.runClaviger(append([]string{"fn", "init", h.project, "--host", "http://" + h.listen, "--runtime", h.workload.keyConstraint(h.workload.env.kind, hostImage)}, flags...)...)
	return err
}

func (h *hostDriver) deployDiary() error {
	env := h.workload.env
	if err := h.initProject(); err != nil {
		return err
	}
	env.WriteFile(h.project+"/index.js", diaryFunctions)
	h.withSecret = env.release == ""
	_, err := h.workload.runClaviger("fn", "deploy", "--dir", h.project)
	return err
}

func (h *hostDriver) callFunction(args ...string) (string, error) {
	return h.runClient("--accept-older-state-unsafe", slices.Concat([]string{"fn", "call", "--dir", h.project}, h.flags, args)...)
}

func (h *hostDriver) writeEntry(number int, text string) error {
	if _, err := h.callFunction("write", fmt.Sprint(number), `"`+text+`"`); err != nil || !h.withSecret {
		return err
	}
	file, lines := h.project+"/.env", "LAST="+secretMarker+text+"\n"
	if number == 0 {
		lines += "FIRST=" + secretMarker + text + "\n"
	}
	if err := os.WriteFile(h.workload.env.filePath(file), []byte(lines), 0o600); err != nil {
		return err
	}
	_, err := h.workload.runClaviger(append([]string{"fn", "secret", "put", "--env-file", file, "--dir", h.project}, h.flags...)...)
	return err
}

func (h *hostDriver) readEntries() ([]string, error) {
	out, err := h.callFunction("read", fmt.Sprint(h.withSecret))
	return strings.Fields(strings.Trim(out, `"`)), err
}

func (h *hostDriver) writeBallast() (err error) {
	for from := 0; from < 128 && err == nil; from += 16 {
		_, err = h.callFunction("fill", fmt.Sprint(from))
	}
	return err
}

func (h *hostDriver) holderName() string { return "program:functions/" }

func (h *hostDriver) reencryptData(bool) error {
	return errors.New("the cluster holds a key of functions, which their host should have copied")
}
