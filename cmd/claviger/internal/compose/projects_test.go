package compose

import (
	"net/http"
	"os"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/claviger/claviger/cmd/internal/container"
)

func TestKeysAreJudgedByTheirValues(t *testing.T) {
	services := newFolder(t, webWith(`security_opt: ["no-new-privileges:true"]
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_READ_SEARCH, SYS_NICE]
    group_add: [mail, 44]
    extra_hosts: {gateway: host-gateway}
    links: ["db:sql"]
    volumes: [repos:/repos, {type: bind, source: ./plugins, target: /plugins, x-claviger: {exec: true}}, /cache]
  db: {image: localhost:1/db}
  job: {image: localhost:1/job, network_mode: none}
volumes: {repos: {x-claviger: {exec: true}}}`)).loadProject().Manifest().Services
	wantEqual(t, services[0].Networks[0].Aliases, []string{"sql"})
	wantEqual(t, services[1].Networks, nil)
	web := services[2]
	wantEqual(t, web.CapAdd, []string{"CHOWN", "DAC_OVERRIDE"})
	wantEqual(t, web.GroupAdd, []string{"mail", "44"})
	wantEqual(t, web.ExtraHosts, []container.Host{{Name: "gateway", Address: container.HostGateway}})
	wantEqual(t, web.DependsOn, []container.Dependency{{Service: "db", Condition: container.Started}})
	wantEqual(t, []bool{web.Volumes[0].Exec, web.Volumes[1].Exec, web.Volumes[2].Exec}, []bool{true, true, false})

	for keys, reason := range map[string]string{
		"cap_add: [SYS_ADMIN]":                      "SYS_ADMIN",
		"security_opt: [seccomp=unconfined]":        "remove seccomp",
		"security_opt: ['no-new-privileges:false']": "remove no-new",
		"profiles: [production]":                    "would run nothing",
		"depends_on: [web]":                         "cycle",
		"volumes: [./app.yml:/etc/app.yml]":         "does not exist",
		"volumes: [/proc:/host]":                    "outside",

		"cap_drop: [ALL]\n    cap_add: [DAC_READ_SEARCH]": "no container gets DAC_READ_SEARCH",
		"sysctls: [net.ipv4.ip_forward=1]":                "remove net.ipv4.ip_forward",
		"ipc: host":                                       "weaken the isolation",
		"deploy: {restart_policy: {condition: often}}":    "expected none, on-failure or any",

		"\nnetworks: {a: {ipam: {config: [{subnet: 192.0.2.0/24}]}}}":                   "assigns the addresses",
		"\nnetworks: {a: {driver_opts: {com.docker.network.bridge.enable_icc: false}}}": "plain bridge",
		"volumes: [db:/a, old:/b]\nvolumes: {db: {}, old: {external: true, name: db}}":  "Docker keeps it apart",
	} {
		wantText(t, newFolder(t, webWith(keys)).loadExpectingRefusal(), reason)
	}
}

func TestHarmlessKeysAreAccepted(t *testing.T) {
	f := newFolder(t, webWith(`ipc: private
    runtime: runc
    devices: []
    sysctls: {net.core.somaxconn: 1024}
    volumes: [rows:/rows]
volumes: {rows: {external: true}}
networks: {default: {ipam: {driver: default}, driver_opts: {com.docker.network.bridge.name: shop}}}`))
	wantEqual(t, f.loadProject().Manifest().Services[0].Volumes, []container.Volume{{Name: "rows", Target: "/rows"}})
	wantText(t, f.messages, "somaxconn is ignored", "without the data that Docker has", "bridge.name: ignored")
}

func TestRestartPolicyOverridesRestart(t *testing.T) {
	for policy, want := range map[string]container.Service{
		"condition: none":                        {Restart: container.RestartNever},
		"condition: any, delay: 5s":              {Restart: container.RestartAlways},
		"condition: on-failure, max_attempts: 3": {Restart: container.RestartOnFailure, MaxRestarts: 3},
	} {
		web := newFolder(t, webWith("restart: on-failure:9\n    deploy: {restart_policy: {"+policy+"}}")).loadProject().Manifest().Services[0]
		wantEqual(t, container.Service{Restart: web.Restart, MaxRestarts: web.MaxRestarts}, want)
	}
}

// A production build refuses files and profiles that were selected in development, until a production command selects them too.
func TestDevelopmentDoesNotChooseForProduction(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("ports: ['80:80']\n  shell: {image: "+r.tag+", profiles: [debug]}"))
	f.writeFile("closed.yaml", "services: {web: {ports: !reset []}}")
	production := f.options
	development := production
	development.Development = true
	withBothFiles := production
	withBothFiles.FilesNamed = true
	withBothFiles.MergedFiles = []string{f.pathOf("closed.yaml")}
	withProfile := development
	withProfile.Profiles = []string{"debug"}
	withFirstFile := development
	withFirstFile.FilesNamed = true
	runCommands := func(commands ...Options) {
		for _, options := range commands {
			f.options = options
			f.lockAndPull()
		}
		f.options = production
	}

	runCommands(withBothFiles, withProfile, development)
	wantText(t, f.loadExpectingRefusal(), "chosen in development (-f compose.yaml -f closed.yaml --profile debug)")
	// Production can confirm the profile, and later commands then need no flags.
	withProfile.Development = false
	runCommands(withProfile, development)
	wantEqual(t, f.loadProject().Summarize().Profiles, []string{"debug"})

	// Leaving out the second file would open the port.
	runCommands(withFirstFile)
	wantText(t, f.loadExpectingRefusal(), "chosen in development (-f compose.yaml)")
	runCommands(withBothFiles, development)
	wantEqual(t, f.loadProject().Manifest().Services[0].Ports, nil)
}

func TestDataFolderStaysAVolume(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("volumes: ['./data/:/view:ro', ./data:/data, '.:/code:ro']"))
	f.writeFile("app.py", "the program")
	project := f.lockAndPull()
	const name = "folder-data-3a6eb0790f39" // printf data | sha256sum
	wantEqual(t, volumesByTarget(project.Manifest().Services[0]), map[string]string{"/data": name, "/view": name})
	before := stagedFiles(t, project)

	f.writeFile("data/rows", "CANARY")
	wantEqual(t, stagedFiles(t, f.lockAndPull()), before)
	wantText(t, f.messages, "does not get the files in this folder")
}

func TestBuildRefusesACopyThatHasVanished(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("volumes: [./conf:/conf]"))
	f.writeFile("conf/app.conf", "text")
	f.lockAndPull()
	must(t, os.RemoveAll(f.pathOf("conf")))
	wantText(t, f.loadProject().Pull(t.Context()), "out of date", "data folders")
}

func TestSecondFileReplacesWhatIsRefused(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, `services:
  web: {build: ., privileged: true, pid: host, environment: [PASSWORD=CANARY], ports: ["${UNSET}:80"], depends_on: [proxy], profiles: [site]}
  proxy: {image: localhost:1/proxy, network_mode: host}`)
	f.writeFile("own/mine.yaml", r.webWith(`privileged: false
    pid: !reset
    environment: {PASSWORD: "${PASSWORD}"}
    ports: !override ["443:80"]
    depends_on: {proxy: !reset null}
    volumes: [".:/code:ro"]
  proxy: !reset null # CANARY`))
	f.writeFile("app.py", "the program")
	withoutFlags := f.options
	f.options.FilesNamed = true
	f.options.MergedFiles = []string{f.pathOf("own/mine.yaml")}
	f.options.Profiles = []string{"site"}
	staged := stagedFiles(t, f.lockAndPull())
	wantNoCanary(t, staged)

	f.options.Profiles = []string{"*"}
	wantText(t, f.loadProject().Pull(t.Context()), "files and profiles has changed")
	f.options.Profiles = []string{"site", "stie"}
	wantText(t, f.loadExpectingRefusal(), `no service has the profile "stie"`)
	f.options = withoutFlags
	wantEqual(t, stagedFiles(t, f.lockAndPull()), staged)
	must(t, os.Remove(f.pathOf("own/mine.yaml")))
	wantText(t, f.loadExpectingRefusal(), `lists the Compose file "own/mine.yaml"`)
}

func TestUpdateOfOneService(t *testing.T) {
	r := newRegistry(t)
	first := r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("\n  db: {image: "+r.tag+"}"))
	f.lockAndPull()
	second := r.pushImage(newImage(t, v1.Config{Cmd: []string{"new"}}))
	wantText(t, f.loadProject().Lock(t.Context(), true, "wbe"), `no service "wbe"`)
	must(t, os.Rename(f.pathOf("compose.lock"), f.pathOf("reviewed")))
	must(t, os.Symlink("reviewed", f.pathOf("compose.lock")))
	must(t, f.loadProject().Lock(t.Context(), true, "web"))
	wantText(t, f.messages, "--update db")
	wantText(t, f.readFile("reviewed"), second, "version: 1")
	wantEqual(t, f.loadProject().Summarize().Images, []ServiceImage{{"db", r.tag, first}, {"web", r.tag, second}})
}

func TestAbandonedVolumeStaysInTheLockFile(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	f := newFolder(t, r.webWith("volumes: [/cache]"))
	old := f.pulledService().Volumes[0].Name
	f.writeFile("compose.yaml", r.webWith(""))
	for range 2 {
		wantEqual(t, f.lockAndPull().lock.AbandonedVolumes, map[string]string{old: "web:/cache"})
		wantText(t, f.messages, old+" is no longer mounted")
	}
	f.writeFile("compose.yaml", r.webWith("volumes: ["+old+":/elsewhere]\nvolumes: {"+old+": {}}"))
	wantEqual(t, len(f.lockAndPull().lock.AbandonedVolumes), 0)
}

func TestWeakerSignsOfSecretsAreWarnings(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, v1.Config{Cmd: []string{"redis", "--requirepass", "CANARY"}}, "app/ssh2/a", "app/ssh2/b"))
	f := newFolder(t, r.webWith(`volumes: [./conf:/conf:ro]
    environment: {STRIPE_KEY: CANARY, NEO4J_AUTH: a/CANARY, MAIL: "smtp://me@example.org:CANARY@mail", PASSWORD_MIN_LENGTH: 12, TOKEN_URL: a}
x-claviger: {public: [/app/ssh2]}`))
	f.writeFile(".env", "DB_PASSWORD=CANARY\nCOMPOSE_FILE=compose.yaml:closed.yaml")
	f.writeFile("compose.override.yaml", "secrets: {a: {file: conf/a}}")
	f.writeFile("conf/a", "text")
	f.writeFile("conf/redis.conf", "requirepass CANARY")
	f.writeFile("conf/alice.key", strings.Repeat("a1", 32)+"\n")
	f.lockAndPull()
	wantText(t, f.messages, "STRIPE_KEY may", "NEO4J_AUTH may", "MAIL may", "follows --requirepass", "keeps secrets in conf/a",
		"conf/redis.conf has the value of DB_PASSWORD", "operator key", "COMPOSE_FILE: ignored")
	wantNoCanary(t, f.messages)

	f.writeFile("compose.yaml", r.webWith("\nx-claviger: {public: [/app/ssh]}"))
	wantText(t, f.pullError(), "/app/ssh2/a")
	f.writeFile("compose.yaml", r.webWith("\nx-claviger: {public: [services.web.image]}"))
	f.lockAndPull()
}

func TestPodmanLoginBesideDockersFile(t *testing.T) {
	r := newRegistry(t)
	r.pushImage(newImage(t, runnable))
	r.interceptRequests(func(w http.ResponseWriter, request *http.Request) bool {
		if _, password, _ := request.BasicAuth(); password == "CANARY" {
			return false
		}
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		w.WriteHeader(http.StatusUnauthorized)
		return true
	})
	f := newFolder(t, r.webWith(""))
	wantText(t, f.pullError(), "needs a login")
	r.logins.writeFile("containers/auth.json", `{"auths": {"`+r.server.Listener.Addr().String()+`": {"username": "me", "password": "CANARY"}}}`)
	f.lockAndPull()
}
