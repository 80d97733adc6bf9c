package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"regexp"
)

// useFunctions deploys the password manager and stores something with it.
func (s *site) useFunctions(want *clusterCase, flags ...string) error {
	if err := errors.Join(s.startFunctions(), s.claviger(nil, append([]string{"fn", "init", "passwords"}, flags...)...), s.mapPorts(s.ports)); err != nil {
		return err
	}
	const token = `"my long token"`
	if err := errors.Join(
		s.claviger(nil, "fn", "deploy", "--dir", "passwords", "--sim", "world.json"),
		s.call(nil, "add", token, `"example.org"`, `"ada"`, `"hunter2"`),
		s.call(nil, "add", token, `"example.com"`, `"bob"`, `"12345"`),
	); err != nil {
		return err
	}
	for _, args := range [][]string{{"get", token, `"example.org"`}, {"get", token, `"example.com"`}, {"list", token}} {
		var reply struct {
			Value any `json:"value"`
		}
		if err := s.call(&reply, args...); err != nil {
			return err
		}
		want.Calls = append(want.Calls, fnCall{args, reply.Value})
	}
	return os.Remove(s.path("passwords/.gitignore")) // it would keep the owner's key out of this folder
}

// useCallers deploys a project whose data its owner cannot read, with a schedule and with keys for its callers.
func (s *site) useCallers(want *clusterCase, flags ...string) error {
	var caller struct{ Key string }
	if err := errors.Join(s.claviger(nil, append([]string{"fn", "init", "vault", "--data", "sealed"}, flags...)...), s.mapPorts(s.ports), s.claviger(&caller, "fn", "key", "acme", "--dir", "vault"),
		os.Remove(s.path("vault/.gitignore"))); err != nil {
		return err
	}
	project, err := os.ReadFile(s.path("vault/project.yaml"))
	if err != nil {
		return err
	}
	project, _, _ = bytes.Cut(project, []byte("callers:")) // the list of 'fn init' ends the file
	project = fmt.Appendf(project, "callers: [{name: acme, key: %s, functions: [add, get], per_minute: 600, at_once: 4, until: 2090-06-30}]\n"+
		"schedules: [{cron: \"30 4 * * 1\", call: list, with: [nobody]}, {every: 1h, call: list, with: [nobody]}]\n"+
		"limits: {memory: 64MiB, time: 5s, snapshot: 16MiB}\nfetch: [https://api.example.org]\nlogs: owner\n", caller.Key)
	call := func(name string, args ...string) []string {
		return append([]string{"fn", "call", "--dir", "vault", "--sim", "world.json", "--key", "vault/acme.key", name, `"my long token"`, `"example.org"`}, args...)
	}
	deploy := []string{"fn", "deploy", "--dir", "vault", "--sim", "world.json"}
	if err := errors.Join(os.WriteFile(s.path("vault/project.yaml"), project, 0o600), s.claviger(nil, deploy...), s.claviger(nil, call("add", `"ada"`, `"hunter2"`)...)); err != nil {
		return err
	}
	const of = "functions with callers, schedules and sealed data"
	if err := s.remember(want, of, []string{"value"}, call("get")...); err != nil {
		return err
	}
	get := want.Readings[len(want.Readings)-1]
	want.Readings = append(want.Readings, reading{Of: of, Args: deploy}, get, reading{Of: of, Args: []string{"fn", "list", "--dir", "vault", "--sim", "world.json"}})
	return s.remember(want, of, []string{"entries"}, "fn", "logs", "--dir", "vault", "--sim", "world.json")
}

// useNoData deploys a project that stores nothing.
func (s *site) useNoData(want *clusterCase) error {
	if err := errors.Join(s.claviger(nil, "fn", "init", "sums"), s.mapPorts(s.ports), os.Remove(s.path("sums/.gitignore")), os.Remove(s.path("sums/index.test.js"))); err != nil {
		return err
	}
	project, err := os.ReadFile(s.path("sums/project.yaml"))
	if err != nil {
		return err
	}
	project = append(regexp.MustCompile(`(?m)^data: .*\n`).ReplaceAll(project, nil), "data: none\n"...)
	return errors.Join(
		os.WriteFile(s.path("sums/project.yaml"), project, 0o600),
		os.WriteFile(s.path("sums/index.js"), []byte("export const sum = (a, b) => a + b;\n"), 0o600),
		s.claviger(nil, "fn", "deploy", "--dir", "sums", "--sim", "world.json"),
		s.remember(want, "functions without data", []string{"value"}, "fn", "call", "--dir", "sums", "--sim", "world.json", "sum", "2", "3"),
	)
}
