//go:build linux

package lifecycle

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// This file repeats the key lifecycle tests with functions in Python and in Go (as WebAssembly). doc.go defines the terms.

// diaryInPython and diaryInGo are ports of diaryFunctions. They store entries, and fail if the project's keys or secrets have changed.
const diaryInPython = `
from claviger import env, keys, kv

def _keys() -> str:
    return (keys.project() + keys.code()).hex()

def write(number: int, text: str) -> None:
    kv.put_json(f"entry/{number}", {"text": text, "keys": _keys()})

def read(_with_secret: bool) -> str:
    texts: list[str] = []
    while entry := kv.get_json(f"entry/{len(texts)}"):
        if not entry["keys"] or entry["keys"] != _keys():
            raise ValueError("the keys have changed since " + entry["text"])
        texts.append(entry["text"])
    if texts and not (env["FIRST"].endswith(texts[0]) and env["LAST"].endswith(texts[-1])):
        raise ValueError("the secrets have changed")
    return " ".join(texts)
`

const diaryInGo = `package main

import (
	"errors"
	"strconv"
	"strings"
)

//go:wasmimport extism:host/user project_key
func projectKey() block

//go:wasmimport extism:host/user code_key
func codeKey() block

//go:wasmimport extism:host/env config_get
func configGet(name block) block

func keys() string { return string(projectKey().bytes()) + string(codeKey().bytes()) }

func secret(name string) string { return string(configGet(newBlock([]byte(name))).bytes()) }

//go:wasmexport write
func write() int32 {
	number, text, _ := strings.Cut(strings.Trim(string(input()), "[]"), ",")
	kvPut("entry/"+number, []byte(strings.Trim(text, " \"")+" "+keys()))
	return 0
}

//go:wasmexport read
func read() int32 {
	var texts []string
	for {
		entry, found := kvGet("entry/" + strconv.Itoa(len(texts)))
		if !found {
			break
		}
		text, then, _ := strings.Cut(string(entry), " ")
		if then == "" || then != keys() {
			return fail(errors.New("the keys have changed since " + text))
		}
		texts = append(texts, text)
	}
	if len(texts) > 0 && !(strings.HasSuffix(secret("FIRST"), texts[0]) && strings.HasSuffix(secret("LAST"), texts[len(texts)-1])) {
		return fail(errors.New("the secrets have changed"))
	}
	return output([]byte(strings.Join(texts, " ")))
}

func main() {}
`

// languageUser drives a project in Python or Go. With PostgreSQL it has two hosts, which take turns writing and must read the same data.
// Only the first host has the Python interpreter's file, and only until its first restart.
type languageUser struct {
	*hostUser
	language string
	second   *hostUser // nil: the project is in files
}

const withoutInterpreter = python.Variable + "=no-interpreter"

func languageKind(language string, inDatabase bool) userKind {
	return userKind{title: language, id: "host", make: func(c *column) keyUser {
		u := &languageUser{hostUser: newHostUser(c, inDatabase).(*hostUser), language: language}
		u.withSecret = true
		if inDatabase {
			h := newHostUser(&column{y: c.y, tenant: c.tenant, id: c.id + "-second"}, false).(*hostUser)
			h.project = u.project
			h.withSecret = true
			h.env = []string{withoutInterpreter}
			h.flags = []string{"--host", "http://" + h.listen}
			u.second = h
		}
		return u
	}}
}

// create deploys the project before it starts the second host. Otherwise the first host could relay the deployment to the second, which has
// no interpreter.
func (u *languageUser) create() error {
	if err := errors.Join(u.hostUser.start(), u.initProject("--"+u.language)); err != nil {
		return err
	}
	u.env = []string{withoutInterpreter}
	if u.language == "python" {
		u.c.y.WriteFile(u.project+"/main.py", diaryInPython)
	} else if err := u.buildModule(); err != nil {
		return err
	}
	return u.andSecond(u.c.request(func() error {
		_, err := u.c.command("fn", "deploy", "--dir", u.project)
		return err
	}))
}

func (u *languageUser) buildModule() error {
	y := u.c.y
	y.WriteFile(u.project+"/main.go", diaryInGo)
	if _, err := y.program(u.c, "sh", u.project+"/build.sh"); err != nil {
		return err
	}
	module, err := os.Stat(y.path(u.project + "/plugin.wasm"))
	if err == nil && module.Size() <= functions.MaxCode {
		return fmt.Errorf("a module of %d bytes is not deployed in gzip", module.Size())
	}
	return err
}

func (u *languageUser) start() error { return u.andSecond(u.hostUser.start()) }

func (u *languageUser) restore(file string, interrupt bool) error {
	return u.andSecond(u.hostUser.restore(file, interrupt))
}

// andSecond starts the second host, if there is one, with an empty disk. If first is an error, it returns that instead.
func (u *languageUser) andSecond(first error) error {
	if first != nil || u.second == nil {
		return first
	}
	u.second.database = u.database
	u.second.data = u.c.y.unique("data/second-")
	u.second.c.machine = u.c.machine + "-second"
	return u.second.start()
}

func (u *languageUser) stop(with syscall.Signal) {
	u.hostUser.stop(with)
	if u.second != nil {
		u.second.stop(with)
	}
}

func (u *languageUser) write(number int, text string) error {
	if u.second != nil && number%2 == 1 {
		return u.second.write(number, text)
	}
	return u.hostUser.write(number, text)
}

func (u *languageUser) read() ([]string, error) {
	texts, err := u.hostUser.read()
	if err != nil || u.second == nil {
		return texts, err
	}
	others, err := u.second.read()
	if err == nil && !slices.Equal(texts, others) {
		err = fmt.Errorf("the first host has %q, and the second %q", texts, others)
	}
	return texts, err
}

// secondAlone stops the first host, and reads all entries from the second. That host cannot relay the calls, so it must run the code
// itself.
func (u *languageUser) secondAlone() error {
	if u.second == nil {
		return nil
	}
	u.hostUser.stop(syscall.SIGTERM)
	return (&column{keyUser: u.second, y: u.c.y, id: u.second.c.id, entries: u.c.entries}).verify()
}

// playLanguages plays events with projects in Python and Go. The hosts restart after each event, because they keep keys and code in memory.
func playLanguages(t *testing.T, inDatabase bool, events ...yearEvent) {
	interpreter := pythontest.Folder(t)
	y := newYearWorld(t, "")
	y.Env = append(y.Env, python.Variable+"="+interpreter)
	for _, language := range []string{"python", "go"} { // hosts with separate stores need separate policies
		y.openUsers(y.addTenant(language, true), []userKind{languageKind(language, inDatabase)})
	}
	for _, e := range events {
		if e.name == restoreEvent.name {
			y.each(func(c *column) error { return errors.Join(c.save(), c.add("after the backup")) })
		}
		y.play(e, false)
		if t.Failed() {
			return
		}
		y.each(func(c *column) error {
			return errors.Join(c.keyUser.(*languageUser).secondAlone(), c.restart(syscall.SIGTERM), c.verify())
		})
	}
	// The host must refuse a new Python project. This proves that it has run without the interpreter's file.
	other := *y.users()[0].keyUser.(*languageUser).hostUser
	other.project = "other"
	y.check(other.initProject("--python"))
	y.check(keepTrying(func() error {
		if _, err := other.c.command("fn", "deploy", "--dir", other.project); err == nil {
			t.Fatal("deploying a new Python project succeeded, want a refusal because the host has no interpreter")
		} else if !strings.Contains(err.Error(), "does not have the Python interpreter") {
			return err
		}
		return nil
	}))
}

// TestKeyLifecycleLanguagesAfterARecovery checks that a Python project and a gzipped WebAssembly module keep their data, secrets and keys
// through a recovery, on two hosts with PostgreSQL.
func TestKeyLifecycleLanguagesAfterARecovery(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	playLanguages(t, true, recoveryEvent)
}

// TestKeyLifecycleLanguages plays all events, with projects in files and in PostgreSQL.
func TestKeyLifecycleLanguages(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	t.Run("files", func(t *testing.T) { playLanguages(t, false, yearEvents...) })
	t.Run("PostgreSQL", func(t *testing.T) { playLanguages(t, true, yearEvents...) })
}
