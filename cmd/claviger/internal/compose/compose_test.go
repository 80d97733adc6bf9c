package compose

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"github.com/claviger/claviger/cmd/internal/container"
)

// folder is a user's folder with a Compose file.
type folder struct {
	t        *testing.T
	dir      string
	env      map[string]string
	options  Options
	messages string // warnings and progress since the last load
}

func newFolder(t *testing.T, composeFile string) *folder {
	f := &folder{t: t, dir: t.TempDir(), env: map[string]string{}}
	record := func(message string) { f.messages += message + "\n" }
	f.options = Options{Cache: t.TempDir(), Warn: record, Progress: record}
	f.options.LookupEnv = func(name string) (string, bool) {
		value, found := f.env[name]
		return value, found
	}
	f.writeFile("compose.yaml", composeFile)
	return f
}

// webWith returns a Compose file with one service, whose image no test pulls.
func webWith(keys string) string {
	return "services:\n  web:\n    image: localhost:1/web\n    " + keys + "\n"
}

func (f *folder) pathOf(name string) string { return filepath.Join(f.dir, name) }

func (f *folder) writeFile(name, content string) {
	f.t.Helper()
	must(f.t, os.MkdirAll(filepath.Dir(f.pathOf(name)), 0o755))
	must(f.t, os.WriteFile(f.pathOf(name), []byte(content), 0o600))
}

func (f *folder) readFile(name string) string {
	f.t.Helper()
	content, err := os.ReadFile(f.pathOf(name))
	must(f.t, err)
	return string(content)
}

func (f *folder) tryLoad() (*Project, error) {
	f.messages = ""
	file, _ := Find(f.dir)
	return Load(f.t.Context(), file, f.options)
}

func (f *folder) loadProject() *Project {
	f.t.Helper()
	project, err := f.tryLoad()
	must(f.t, err)
	return project
}

// loadExpectingRefusal loads a project that must be refused, and returns the error's text.
func (f *folder) loadExpectingRefusal() string {
	f.t.Helper()
	_, err := f.tryLoad()
	if err == nil {
		f.t.Errorf("Load accepted this file, want a refusal:\n%s", f.readFile("compose.yaml"))
	}
	return fmt.Sprint(err)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantText(t *testing.T, got any, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(got), part) {
			t.Errorf("missing %q in:\n%v", part, got)
		}
	}
}

func wantEqual[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %s\nwant %s", asJSON(t, got), asJSON(t, want))
	}
}

func asJSON(t *testing.T, value any) string {
	text, err := json.Marshal(value)
	must(t, err)
	return string(text)
}

const allKeys = `
services:
  db: {image: localhost:1/db, networks: [back]}
  debug: {build: ., profiles: [debug], privileged: true}
  web:
    image: localhost:1/web
    platform: linux/amd64
    privileged: false
    entrypoint: [serve]
    command: --title 'two words' $$HOME
    environment: {DAY: 2030-01-02, 1: 2}
    user: "33:33"
    working_dir: /app
    hostname: www
    container_name: site
    read_only: ${READ_ONLY:-true}
    init: true
    cap_drop: [ALL]
    restart: on-failure:3
    stop_signal: SIGQUIT
    stop_grace_period: 1m30s
    shm_size: 1m
    ulimits: {nproc: 9, nofile: {soft: 1, hard: 2}}
    deploy: {replicas: 1, resources: {limits: {cpus: "0.1", memory: 1G, pids: 7}}}
    ports: ["80:8080", "[::]:80:8080", "127.0.0.1:53-54:53-54/udp", 9000]
    networks: {default: , back: {aliases: [api]}}
    depends_on: {db: {condition: service_healthy}, debug: {condition: service_started, required: false}}
    healthcheck: {test: curl localhost, interval: 2s, retries: 4}
    tmpfs: /tmp:size=1m,exec
    volumes: [data:/data/, "renamed:/old:ro,nocopy", /cache, {type: tmpfs, target: /run, tmpfs: {mode: 01777}}]
    secrets: [{source: key, target: k, uid: "33", mode: 0400}]
    configs: [motd]
    x-claviger: {tls: /tls, tls_signal: USR1, agent: 8200}
networks: {back: {internal: true, driver: bridge}}
volumes: {data: , renamed: {name: old}}
secrets: {key: {external: true}}
configs: {motd: {content: hello}}
`

func TestSupportedKeys(t *testing.T) {
	manifest := newFolder(t, allKeys).loadProject().Manifest()
	wantEqual(t, manifest.Networks, []container.Network{{Name: "back", Internal: true}, {Name: "default"}})
	wantEqual(t, manifest.Services[1:], []container.Service{{
		Name: "web", User: "33:33", WorkingDir: "/app", Hostname: "www", ReadOnly: true, Init: true, CapDrop: []string{"ALL"},
		Args:    literals([]string{"serve", "--title", "two words", "$HOME"}),
		Env:     []container.Variable{{Name: "1", Value: container.Literal("2")}, {Name: "DAY", Value: container.Literal("2030-01-02")}},
		Restart: container.RestartOnFailure, MaxRestarts: 3, StopSignal: "SIGQUIT", StopGrace: 90 * time.Second,
		Limits: container.Limits{
			MemoryBytes: 1 << 30, CPUs: 0.1, PIDs: 7, ShmBytes: 1 << 20,
			Ulimits: []container.Ulimit{{Name: "nofile", Soft: 1, Hard: 2}, {Name: "nproc", Soft: 9, Hard: 9}},
		},
		Ports: []container.Port{
			{Protocol: "tcp", Published: 80, Target: 8080},
			{Protocol: "udp", Published: 53, Target: 53, DevOnly: true},
			{Protocol: "udp", Published: 54, Target: 54, DevOnly: true},
		},
		Networks:    []container.Attachment{{Network: "back", Aliases: []string{"api", "site"}}, {Network: "default", Aliases: []string{"site"}}},
		DependsOn:   []container.Dependency{{Service: "db", Condition: container.Healthy}},
		HealthCheck: &container.HealthCheck{Args: literals([]string{"/bin/sh", "-c", "curl localhost"}), Interval: 2 * time.Second, Retries: 4},
		Tmpfs:       []container.Tmpfs{{Target: "/run", Options: []string{"mode=1777"}}, {Target: "/tmp", Options: []string{"size=1m", "exec"}}},
		Volumes: []container.Volume{
			{Name: "data", Target: "/data"},
			{Name: "old", Target: "/old", ReadOnly: true, NoCopy: true},
			{Name: "web-4f7cfe6fcd420310", Target: "/cache"}, // printf /cache | sha256sum
		},
		Files: []container.File{{Target: "/run/secrets/k", Secret: "key", UID: 33, Mode: 0o400}, {Target: "/motd", Content: container.Literal("hello")}},
		TLS:   &container.TLS{Target: "/tls", Signal: "USR1"},

		AgentPort: 8200,
	}})
}

// Each default file name works, and the encoding, a byte order mark and the line endings do not change the manifest.
func TestFileNamesAndEncodings(t *testing.T) {
	const anchored = "x-base: &base\n  image: localhost:1/web\n  user: nobody\nservices:\n  web:\n    <<: *base\n    user: ${WHO}\n---\n"
	want := newFolder(t, webWith("user: zoë")).loadProject().Manifest()
	encodings := []func(string) string{
		func(text string) string { return strings.TrimSpace(text) },
		func(text string) string { return "\ufeff" + text },
		func(text string) string { return strings.ReplaceAll(text, "\n", "\r\n") },
		func(text string) string {
			encoded, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String(text)
			must(t, err)
			return encoded
		},
	}
	for i, name := range fileNames {
		f := newFolder(t, encodings[i](anchored))
		must(t, os.Rename(f.pathOf("compose.yaml"), f.pathOf(name)))
		f.writeFile(".env", encodings[i]("# who\nexport START='zo'\nWHO=${START}ë\n"))
		wantEqual(t, f.loadProject().Manifest(), want)
		wantEqual(t, f.messages, "")
	}
}

func TestRefusals(t *testing.T) {
	for file, reason := range map[string]string{
		"":                                     "is empty",
		"web: {image: a}":                      "has no services",
		"services:\n\tweb: {}":                 "has tabs",
		"services: {web: {build: .}}":          "push the image to a registry",
		"services: {web: {user: a}}":           "has no image",
		"services: {web: {image: Web}}":        "in lower case",
		"services: {web: {image: a@sha256:1}}": "not the name of an image",
		"services: &a {web: *a}":               "contains itself",
		strings.Repeat("#", maxFile+1):         "bytes",

		"- &a " + strings.Repeat("a", 1<<16) + strings.Repeat("\n- *a", 64): "anchors expand",

		webWith("user:\u00a0a\n    init: true"):   "no-break spaces",
		webWith("image: again"):                   "already defined",
		webWith("user: a\n---\nservices: {}"):     "more text follows",
		webWith("user: !secret a"):                "tags are not supported",
		webWith("enviroment: {}"):                 "services.web.enviroment: this key is unknown",
		webWith("healthcheck: {tset: a}"):         "services.web.healthcheck.tset: this key is unknown",
		webWith("user: ${WHO}"):                   "no value for WHO",
		webWith("command: echo ${A"):              "malformed",
		webWith(`command: "\01\0"`):               "NUL",
		webWith("environment: ['${A}=b']"):        "a name contains a variable",
		webWith("env_file: absent"):               "no such file",
		webWith("platform: linux/arm64"):          "only linux/amd64",
		webWith("deploy: {replicas: 2}"):          "2 replicas",
		webWith("restart: sometimes"):             "expected no, always",
		webWith("stop_signal: SIGNONE"):           "SIGNONE",
		webWith("ports: ['192.0.2.1:80:80']"):     "host chooses",
		webWith("ports: ['80-90:80']"):            "one number",
		webWith("ports: ['80:80', '80:81']"):      "already published",
		webWith("depends_on: [db]"):               "undefined service",
		webWith("x-claviger: {tls: [a]}"):         "directory for the certificate",
		webWith("x-claviger: {agent: true}"):      "expected a port",
		webWith("x-claviger: {agent: 65536}"):     "expected a port",
		webWith("x-claviger: {agent: }"):          "a port for the agent",
		webWith("volumes: [/etc:/a]"):             "outside the Compose file's folder",
		webWith("volumes: [../x:/a:ro]"):          "outside the Compose file's folder",
		webWith("volumes: [~/x:/a:ro]"):           "outside the Compose file's folder",
		webWith("volumes: [./data:/a:ro]"):        "does not exist",
		webWith("volumes: [.:/a]"):                "folder is empty",
		webWith("volumes: [/run/docker.sock:/a]"): "no Docker daemon",

		webWith("\nnetworks: {a: {driver: macvlan}}"):               "plain bridge",
		webWith("volumes: [db:/a]\nvolumes: {db: {driver: nfs}}"):   "encrypted disk",
		webWith("secrets: [env]\nsecrets: {env: {external: true}}"): "choose another name",
	} {
		wantText(t, newFolder(t, file).loadExpectingRefusal(), reason)
	}
}

// Load reports all problems together. The file has every key that keyTable refuses or warns about, and two invalid values that only later
// steps detect.
func TestAllFindingsAreReportedAtOnce(t *testing.T) {
	service := map[string]any{"image": "localhost:1/web", "network_mode": "host", "restart": "never", "stop_signal": "SIGNONE"}
	document := map[string]any{"services": map[string]any{"a": service}}
	var refusals, warnings []string
	for _, pattern := range []string{"", "services.*", "services.*.deploy", "services.*.deploy.resources.reservations", "networks.*", "volumes.*"} {
		where := strings.ReplaceAll(pattern, "*", "a")
		for _, r := range keyTable[pattern] {
			if r.reason == "" {
				continue
			}
			for key := range strings.FieldsSeq(r.keys) {
				setKey(document, joinPath(where, key))
				if r.treatment == refused {
					refusals = append(refusals, joinPath(where, key)+": "+r.reason)
				} else {
					warnings = append(warnings, joinPath(where, key)+": ignored, because "+r.reason)
				}
			}
		}
	}
	f := newFolder(t, asJSON(t, document))
	wantText(t, f.loadExpectingRefusal(), append(refusals, "a.privileged: ", "a.network_mode: ", "a.restart: ", "SIGNONE")...)
	wantText(t, f.messages, append(warnings, "a.logging: ")...)
}

func setKey(mapping map[string]any, path string) {
	key, rest, nested := strings.Cut(path, ".")
	if mapping[key] == nil {
		mapping[key] = map[string]any{}
	}
	if nested {
		setKey(mapping[key].(map[string]any), rest)
	}
}

func TestWarnings(t *testing.T) {
	f := newFolder(t, webWith("build: .\n    ports: [5432]\n    command: run ${FLAGS:--a -b}"))
	f.writeFile("compose.override.yaml", "")
	f.loadProject()
	wantText(t, f.messages, "web.build: ignored", "write 5432:5432", "FLAGS is passed as one argument", "compose.override.yaml: ignored")
}

// The commands explain the keys that they ignore or refuse.
func TestReferenceNamesEverySupportedKeyOfAService(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/reference/compose.md")
	must(t, err)
	for _, r := range keyTable["services.*"] {
		if r.treatment == ignored || r.treatment == refused {
			continue
		}
		for key := range strings.FieldsSeq(r.keys) {
			if !strings.Contains(string(page), "`"+key) {
				t.Errorf("the reference lacks %s", key)
			}
		}
	}
}
