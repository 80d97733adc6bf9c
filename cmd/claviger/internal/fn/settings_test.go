package fn

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/enclave/functions/client"
)

const someHash = "4b276dfc6ca2bb48ad9a8f3cb3d8fc83f24bf5e2f0d31fa1a4dcb5eb3f0f6e3a"

func TestProjectSettings(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"data: code\ncontinues: [" + someHash + "]":                           "",
		"data: sealed\ncontinues:\n  - project\ndiscards: [" + someHash + "]": "",
		"data:\ncontinues: []":                                                "",
		"fetch: [https://a.example, http://127.0.0.1:8080]":                   "",
		"fetch: [a.example]":                                                  `project.yaml: fetch: "a.example" has no scheme: write https:// before it`,
		"fetch: https://a.example":                                            "want a list",
		"limits: {memory: 512MiB, time: 300s, bundle: 2 MiB, result: 64KiB}":  "",
		"limits: {}":               "",
		"limits: {memory: 512MB}":  `project.yaml: limits.memory: "512MB" is not a valid size: use the form 512MiB`,
		"limits: {memory: 512}":    `limits.memory: "512" is not a valid size`,
		"limits: {memory: 0MiB}":   "remove the line to use the default",
		"limits: {memory: -1MiB}":  "is not a valid size",
		"limits: {memory: 2GiB}":   "limits.memory exceeds the maximum of any function host, 512 MiB",
		"limits: {memory: 100KiB}": "at least 8 MiB",
		"limits: {time: 300}":      `limits.time: "300" is not a valid time: use the form 300s`,
		"limits: {time: -5s}":      "is not a valid time",
		"limits: {time: 6m}":       "limits.time exceeds the maximum of any function host, 5m0s",
		"limits: {time: 1us}":      "whole number of milliseconds",
		"limits: {cpu: 1}":         "the keys here are memory, time",
		"limits: 5":                "want keys and their values",
		"logs: owner":              "",
		"logs: all":                `project.yaml: logs is "all": write owner`,
		"schedules: [{every: 15 m, call: f, with: [a]}, {cron: 0 3 * * *, call: f}]":                        "",
		"schedules: [{every: 15, call: f}]":                                                                 `schedules[1]: every: "15" is not a valid interval`,
		"schedules: [{every: 1h, call: f, with: 5}]":                                                        "want the list of arguments",
		"schedules: [{every: 1h, call: f, with: [&a 5]}]":                                                   "anchors",
		"schedules: [{call: f}]":                                                                            "either an interval or a cron expression",
		"schedules: [{cron: 0 3 * *, call: f}]":                                                             `the schedule "0 3 * *"`,
		"callers: [{name: a, key: " + someHash + ", until: 2027-06-30, per_minute: 60, functions: [f, g]}]": "",
		"callers: [{name: a, key: abc}]":                                                                    `"a": key has 64 hex digits`,
		"callers: [{name: a, key: " + someHash + ", until: June}]":                                          "as in 2027-06-30",
		"data: mine":                      `project.yaml: data is "mine": write project, code, sealed or none`,
		"data: Code":                      `write project, code, sealed or none`,
		"data: code\ncontinues: [abc]":    `project.yaml: continues: "abc" is not a valid code hash: 'claviger fn hash' prints one`,
		"data: code\ndiscards: [abc]":     `project.yaml: discards: "abc" is not a valid code hash`,
		"data: code\ncontinues: project":  "want a list",
		"continues: [" + someHash + "]":   "continues requires data: code",
		"data: code\ncontinue: [project]": "continue",
	} {
		p, err := config.Parse[fnProject]([]byte("project: p\n" + text + "\n"))
		if err == nil {
			_, err = p.toSettings(projectFile)
		}
		switch {
		case want == "" && err != nil:
			t.Errorf("%q: %v", text, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
			t.Errorf("%q: %v; want %q", text, err, want)
		}
	}
	s := fnSettings{Data: "code", Continues: []string{" " + strings.ToUpper(someHash), "project"}}
	got, err := s.toSettings(projectFile)
	if err != nil {
		t.Fatalf("convert %+v: %v", s, err)
	}
	if got.Data != client.DataCode {
		t.Errorf("data = %q, want %q", got.Data, client.DataCode)
	}
	if len(got.Continues) != 2 || got.Continues[0].String() != someHash || got.Continues[1] != (client.CodeHash{}) {
		t.Errorf("continues = %v, want %s and the zero hash", got.Continues, someHash)
	}
}

// The arguments of a schedule keep their spelling from YAML to JSON. A valid JSON number stays as written, and other numbers become
// strings.
func TestScheduledArguments(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"[]": "[]", "[1, 1.10, 1e400, 0x1F, 010, -5, +5]": `[1,1.10,1e400,"0x1F","010",-5,"+5"]`,
		"[true, yes, null, ~, 'true', \"1\"]": `[true,"yes",null,null,"true","1"]`, "[a <b>, {k: [1], 2: x}, 2027-01-01]": `["a <b>",{"k":[1],"2":"x"},"2027-01-01"]`,
		"\n  - |\n    1\n  - ü": `["1\n","ü"]`, "[.nan, 18446744073709551616]": `[".nan",18446744073709551616]`,
	} {
		p, err := config.Parse[fnProject]([]byte("schedules:\n- every: 1h\n  call: f\n  with: " + strings.ReplaceAll(text, "\n", "\n  ") + "\n"))
		if err != nil {
			t.Errorf("%q: %v", text, err)
			continue
		}
		s, err := p.toSettings(projectFile)
		if err != nil || string(s.Schedules[0].Args) != want {
			t.Errorf("%q: %s, %v; want %s", text, s.Schedules[0].Args, err, want)
		}
	}
}

func TestCallersUntil(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{"2027-06-30": "2027-07-01T00:00:00Z", " 2027-06-30T18:00:00+02:00 ": "2027-06-30T16:00:00Z"} {
		c, err := (&fnCaller{Name: "a", Key: strings.ToUpper(someHash), Until: text}).parse("callers")
		if got := c.Until.UTC().Format(time.RFC3339); err != nil || got != want {
			t.Errorf("%q: %s, %v; want %s", text, got, err, want)
		}
	}
}

// deployment.json records the data scope, so that callers can require it. The default scope is omitted, which keeps the file readable
// for the first release.
func TestDeploymentFileRecordsTheDataScope(t *testing.T) {
	t.Parallel()
	for _, data := range []string{"", client.DataProject} {
		d := fnDeployment{Sequence: 1}
		d.recordSettings(client.Settings{Data: data}, nil)
		if raw, err := json.Marshal((*storedDeployment)(&d)); err != nil || strings.Contains(string(raw), "data") {
			t.Errorf("deployment with the default scope = %s, %v; want no data field", raw, err)
		}
	}
	one, two := client.HashCode([]byte("1")), client.HashCode([]byte("2"))
	var d fnDeployment
	d.recordSettings(client.Settings{Data: client.DataSealed, Continues: []client.CodeHash{two}}, []client.CodeHash{one, two, {}})
	if d.Data != "sealed" || !slices.Equal(d.Continues, []string{two.String(), one.String(), "project"}) {
		t.Errorf("deployment = %+v, want the scope sealed, continuing hash two, hash one and the project", d)
	}
}

// Users often omit the scheme of a function host, as they would in a browser. The error tells them to add it.
func TestFunctionHostIsAURL(t *testing.T) {
	t.Parallel()
	for _, host := range []string{"127.0.0.1:7401", "localhost:7401", "fn.example", "//fn.example"} {
		_, err := (&fnFlags{}).newClient(t.Context(), host, client.Target{})
		if _, usage := errors.AsType[*cli.UsageError](err); !usage || !strings.Contains(err.Error(), "write http:// or https:// before it") {
			t.Errorf("host %s: got %v, want a usage error about the missing scheme", host, err)
		}
	}
}

// A project whose last caller was removed must not become open to everybody.
func TestEmptyRestrictions(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"callers:", "callers: []", "callers: [{name: a, functions: []}]", "callers: [{name: a, until: ''}]"} {
		if _, err := config.Parse[fnProject]([]byte("project: a\n" + line)); err == nil || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("parse %q: got %v, want an error about the empty value", line, err)
		}
	}
}
