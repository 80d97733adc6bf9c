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

	"github.com/claviger/claviger/enclave/functions/client"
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

// languageDriver drives a project in Python or Go. With PostgreSQL it has two hosts, which take turns writing and must read the same data.
// Only the first host has the Python interpreter's file, and only until its first restart.
type languageDriver struct {
	*hostDriver
	language string
	second   *hostDriver // nil: the project is in files
}

const withoutInterpreter = python.Variable + "=no-interpreter"

func languageKind(language string, inDatabase bool) workloadKind {
	return workloadKind{title: language, id: "host", make: func(w *workload) workloadDriver {
		u := &languageDriver{hostDriver: newHostDriver(w, inDatabase).(*hostDriver), language: language}
		u.withSecret = true
		if inDatabase {
			h := newHostDriver(&workload{env: w.env, tenant: w.tenant, id: w.id + "-second"}, false).(*hostDriver)
			h.project = u.project
			h.withSecret = true
			h.env = []string{withoutInterpreter}
			h.flags = []string{"--host", "http://" + h.listen}
			u.second = h
		}
		return u
	}}
}

// setUp deploys the project before it starts the second host. Otherwise the first host could relay the deployment to the second, which has
// no interpreter.
func (u *languageDriver) setUp() error {
	if err := errors.Join(u.hostDriver.startWorkload(), u.initProject("--"+u.language)); err != nil {
		return err
	}
	u.env = []string{withoutInterpreter}
	if u.language == "python" {
		u.workload.env.WriteFile(u.project+"/main.py", diaryInPython)
	} else if err := u.buildModule(); err != nil {
		return err
	}
	return u.thenStartSecond(u.workload.retryRequest(func() error {
		_, err := u.workload.runClaviger("fn", "deploy", "--dir", u.project)
		return err
	}))
}

func (u *languageDriver) buildModule() error {
	env := u.workload.env
	env.WriteFile(u.project+"/main.go", diaryInGo)
	if _, err := env.runProgram(u.workload, "sh", u.project+"/build.sh"); err != nil {
		return err
	}
	module, err := os.Stat(env.filePath(u.project + "/plugin.wasm"))
	if err == nil && module.Size() <= client.MaxCode {
		return fmt.Errorf("a module of %d bytes is not deployed in gzip", module.Size())
	}
	return err
}

func (u *languageDriver) startWorkload() error {
	return u.thenStartSecond(u.hostDriver.startWorkload())
}

func (u *languageDriver) restoreBackup(file string, interrupt bool) error {
	return u.thenStartSecond(u.hostDriver.restoreBackup(file, interrupt))
}

// thenStartSecond starts the second host, if there is one, with an empty disk. If first is an error, it returns that instead.
func (u *languageDriver) thenStartSecond(first error) error {
	if first != nil || u.second == nil {
		return first
	}
	u.second.database = u.database
	u.second.data = u.workload.env.uniqueName("data/second-")
	u.second.workload.machine = u.workload.machine + "-second"
	return u.second.startWorkload()
}

func (u *languageDriver) stopWith(with syscall.Signal) {
	u.hostDriver.stopWith(with)
	if u.second != nil {
		u.second.stopWith(with)
	}
}

func (u *languageDriver) writeEntry(number int, text string) error {
	if u.second != nil && number%2 == 1 {
		return u.second.writeEntry(number, text)
	}
	return u.hostDriver.writeEntry(number, text)
}

func (u *languageDriver) readEntries() ([]string, error) {
	texts, err := u.hostDriver.readEntries()
	if err != nil || u.second == nil {
		return texts, err
	}
	others, err := u.second.readEntries()
	if err == nil && !slices.Equal(texts, others) {
		err = fmt.Errorf("the first host has %q, and the second %q", texts, others)
	}
	return texts, err
}

// verifySecondAlone stops the first host, and reads all entries from the second. That host cannot relay the calls, so it must run the code
// itself.
func (u *languageDriver) verifySecondAlone() error {
	if u.second == nil {
		return nil
	}
	u.hostDriver.stopWith(syscall.SIGTERM)
	return (&workload{workloadDriver: u.second, env: u.workload.env, id: u.second.workload.id, entries: u.workload.entries}).verifyEntries()
}

// playLanguages plays events with projects in Python and Go. The hosts restart after each event, because they keep keys and code in memory.
func playLanguages(t *testing.T, inDatabase bool, events ...lifecycleEvent) {
	interpreter := pythontest.Folder(t)
	env := newLifecycleEnv(t, "")
	env.Env = append(env.Env, python.Variable+"="+interpreter)
	for _, language := range []string{"python", "go"} { // hosts with separate stores need separate policies
		env.createWorkloads(env.addTenant(language, true), []workloadKind{languageKind(language, inDatabase)})
	}
	for _, e := range events {
		if e.name == restoreEvent.name {
			env.forEachWorkload(func(w *workload) error { return errors.Join(w.saveBackup(), w.addEntry("after the backup")) })
		}
		env.playEvent(e, false)
		if t.Failed() {
			return
		}
		env.forEachWorkload(func(w *workload) error {
			return errors.Join(w.workloadDriver.(*languageDriver).verifySecondAlone(), w.restartWith(syscall.SIGTERM), w.verifyEntries())
		})
	}
	// The host must refuse a new Python project. This proves that it has run without the interpreter's file.
	other := *env.allWorkloads()[0].workloadDriver.(*languageDriver).hostDriver
	other.project = "other"
	env.requireNoError(other.initProject("--python"))
	env.requireNoError(keepTrying(func() error {
		if _, err := other.workload.runClaviger("fn", "deploy", "--dir", other.project); err == nil {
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
	t.Run("files", func(t *testing.T) { playLanguages(t, false, allEvents...) })
	t.Run("PostgreSQL", func(t *testing.T) { playLanguages(t, true, allEvents...) })
}
