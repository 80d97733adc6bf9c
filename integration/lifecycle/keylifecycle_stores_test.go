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

// storeUser is what apps and function hosts have in common: a daemon with a directory, and perhaps a database.
type storeUser struct {
	c        *column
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
	waitsForPeople = "waiting for approval"
	storesMoved    = "all stores have moved to the newest key version"
)

func newStoreUser(c *column, serving string, inDatabase bool) storeUser {
	s := storeUser{c: c, listen: harness.Address(c.y.T), data: "data/" + c.id, serving: serving}
	if inDatabase {
		s.database = c.y.newDatabase("template1")
	}
	return s
}

func (y *yearWorld) newDatabase(template string) string {
	name := y.unique("stores")
	y.server.Exec(y.T, fmt.Sprintf("create database %s owner %s template %s", name, postgrestest.Role, template))
	return name
}

func (s *storeUser) stores() *storeUser { return s }

func (s *storeUser) url() string {
	if s.database == "" {
		return ""
	}
	return strings.Replace(s.c.y.server.URL(), "/"+postgrestest.Database+"?", "/"+s.database+"?", 1)
}

func (s *storeUser) start() (err error) {
	s.process, err = s.launch()
	return err
}

func (s *storeUser) stop(with syscall.Signal) { endProcess(s.process, with) }

func endProcess(p *processtest.Process, with syscall.Signal) {
	if p != nil {
		p.End(with)
	}
}

func (s *storeUser) backup(file string) error {
	_, err := s.c.command("backup", "create", s.data, file)
	return err
}

// unpack restores a backup into a new directory or database.
func (s *storeUser) unpack(file string) error {
	s.data, s.restored = s.c.y.unique("data/restored-"), true
	if s.database != "" {
		s.database = s.c.y.newDatabase("template1")
	}
	_, err := s.c.command("backup", "restore", file, cmp.Or(s.url(), s.data))
	return err
}

func (s *storeUser) restore(file string, interrupt bool) error {
	if err := s.unpack(file); err != nil {
		return err
	}
	err := s.start()
	if err == nil && interrupt {
		s.stop(syscall.SIGKILL)
		err = s.start()
	}
	if err == nil && !s.process.Says(s.serving) {
		_, err = s.c.command("policy", "registers", s.c.tenant.policyName(), "--accept-all", file, "--key", "approver")
	}
	if err != nil {
		return err
	}
	return s.process.Await(harness.Timeout, s.serving)
}

// call runs a client's command. If it fails after a restore and suggests the flag acceptOlder, it is repeated with that flag.
func (s *storeUser) call(acceptOlder string, args ...string) (string, error) {
	out, err := s.c.command(args...)
	if err != nil && s.restored && strings.Contains(err.Error(), acceptOlder) {
		out, err = s.c.command(append(args, acceptOlder)...)
	}
	s.restored = s.restored && err != nil
	return strings.TrimSpace(out), err
}

var bytesWritten = regexp.MustCompile(`wchar: (\d+)`)

// output returns how many bytes the daemon has written to files and connections.
func (s *storeUser) output() (n int, err error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", s.process.Cmd.Process.Pid))
	if err != nil {
		return 0, err
	}
	_, err = fmt.Sscanf(bytesWritten.FindString(string(raw)), "wchar: %d", &n)
	return n, err
}

// freezeInRotation suspends the daemon once it has written 1 MiB more than before. That is an eighth of the ballast, which the caller must
// have written.
func (s *storeUser) freezeInRotation(before int) error {
	for limit := time.Now().Add(harness.Timeout); time.Now().Before(limit); time.Sleep(time.Millisecond) {
		now, err := s.output()
		if err != nil {
			return err
		}
		if now > before+1<<20 {
			return s.process.Cmd.Process.Signal(syscall.SIGSTOP)
		}
	}
	return errors.New("the stores do not begin to move")
}

// hasMoved reports whether the daemon has logged that its stores use the newest key version.
func (s *storeUser) hasMoved() bool {
	return regexp.MustCompile(fmt.Sprintf(`%s.* version=%d `, storesMoved, s.c.tenant.counter)).MatchString(s.process.Output())
}

func (s *storeUser) awaitMove() error {
	return keepTrying(func() error {
		if !s.hasMoved() {
			return fmt.Errorf("the stores have not moved to version %d", s.c.tenant.counter)
		}
		return nil
	})
}

// appUser drives the app in testdata/diary.
type appUser struct {
	storeUser
	name string
}

func newAppUser(c *column, inDatabase bool) keyUser {
	a := &appUser{newStoreUser(c, "msg=listening", inDatabase), appName(inDatabase)}
	a.launch = func() (*processtest.Process, error) {
		env := []string{
			"DIARY_NAME=" + a.name, "DIARY_POLICY=" + c.tenant.policy, fmt.Sprint("DIARY_VERSION=", c.y.version),
			"CLAVIGER_MACHINE=" + c.machine, "CLAVIGER_DATA=" + a.data, "CLAVIGER_STORE=" + a.url(), "CLAVIGER_LISTEN=" + a.listen,
		}
		if c.y.release == "" {
			env = append(env, "CLAVIGER_SIM_KIND="+string(c.y.kind))
		}
		return c.y.daemon(env, []string{a.serving, waitsForPeople}, "diary")
	}
	return a
}

func appName(inDatabase bool) string {
	if inDatabase {
		return "journal"
	}
	return "diary"
}

func (a *appUser) create() error { return a.start() }

func (a *appUser) letter(topic, text string) (string, error) {
	out, err := a.call("--resume", "app", "call", a.name, topic, text, "--url", "http://"+a.listen, "--as", a.c.id+".sender",
		"--constraint", a.c.binding(a.c.y.kind, a.name))
	if strings.HasPrefix(out, "error: ") {
		return "", errors.New(out)
	}
	return out, err
}

func (a *appUser) write(number int, text string) error {
	_, err := a.letter("write", fmt.Sprint(number, " ", text))
	return err
}

func (a *appUser) read() ([]string, error) {
	out, err := a.letter("read", "all")
	return strings.Fields(out), err
}

func (a *appUser) fill() error {
	_, err := a.letter("fill", "all")
	return err
}

func (a *appUser) holder() string { return "program:" + a.name + "/" }

func (a *appUser) reencrypt(bool) error {
	version, err := a.letter("reencrypt", "all")
	if err == nil {
		_, err = a.letter("moved", version)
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

// hostUser is a function host with one project.
type hostUser struct {
	storeUser
	project    string
	withSecret bool     // false if the earlier release, which has no secrets, deployed the code
	env        []string // of the daemon
	flags      []string // of the commands that call the project
}

func newHostUser(c *column, inDatabase bool) keyUser {
	h := &hostUser{storeUser: newStoreUser(c, "msg=ready", inDatabase), project: c.id}
	adminAddress := harness.Address(c.y.T)
	h.launch = func() (*processtest.Process, error) {
		more, kind := "", ""
		if h.database != "" {
			more = fmt.Sprintf("store: %q\n", h.url())
		}
		if c.y.release == "" {
			kind = ", kind: " + string(c.y.kind)
		}
		c.y.WriteFile(c.id+".yaml", fmt.Sprintf("listen: {api: '%s', admin: '%s'}\ndata: %s\ncluster: cluster.json\nruntime: %q\nopen_to_any_owner: true\n"+
			"log: {level: info, format: text}\nsim: {world: world.json, machine: %s, image: '%d'%s}\n%s",
			h.listen, adminAddress, h.data, c.tenant.policy, c.machine, c.y.version, kind, more))
		return c.y.daemon(h.env, []string{h.serving, waitsForPeople}, "claviger-fn-sim", c.id+".yaml")
	}
	return h
}

func (h *hostUser) create() error {
	if err := h.start(); err != nil {
		return err
	}
	return h.deploy()
}

func (h *hostUser) initProject(flags ...string) error {
	_, err := h.c.command(append([]string{"fn", "init", h.project, "--host", "http://" + h.listen, "--runtime", h.c.binding(h.c.y.kind, hostImage)}, flags...)...)
	return err
}

func (h *hostUser) deploy() error {
	y := h.c.y
	if err := h.initProject(); err != nil {
		return err
	}
	y.WriteFile(h.project+"/index.js", diaryFunctions)
	h.withSecret = y.release == ""
	_, err := h.c.command("fn", "deploy", "--dir", h.project)
	return err
}

func (h *hostUser) function(args ...string) (string, error) {
	return h.call("--accept-older-state-unsafe", slices.Concat([]string{"fn", "call", "--dir", h.project}, h.flags, args)...)
}

func (h *hostUser) write(number int, text string) error {
	if _, err := h.function("write", fmt.Sprint(number), `"`+text+`"`); err != nil || !h.withSecret {
		return err
	}
	file, lines := h.project+"/.env", "LAST="+secretMarker+text+"\n"
	if number == 0 {
		lines += "FIRST=" + secretMarker + text + "\n"
	}
	if err := os.WriteFile(h.c.y.path(file), []byte(lines), 0o600); err != nil {
		return err
	}
	_, err := h.c.command(append([]string{"fn", "secret", "put", "--env-file", file, "--dir", h.project}, h.flags...)...)
	return err
}

func (h *hostUser) read() ([]string, error) {
	out, err := h.function("read", fmt.Sprint(h.withSecret))
	return strings.Fields(strings.Trim(out, `"`)), err
}

func (h *hostUser) fill() (err error) {
	for from := 0; from < 128 && err == nil; from += 16 {
		_, err = h.function("fill", fmt.Sprint(from))
	}
	return err
}

func (h *hostUser) holder() string { return "program:functions/" }

func (h *hostUser) reencrypt(bool) error {
	return errors.New("the cluster holds a key of functions, which their host should have copied")
}
