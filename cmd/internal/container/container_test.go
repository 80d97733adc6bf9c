package container

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

var update = flag.Bool("update", false, "rewrite testdata/generated.txt")

func newExampleApplication() *Application {
	image := "sha256:" + strings.Repeat("ab", 32)
	return &Application{
		Networks: []Network{{Name: "back", Internal: true}, {Name: "front"}},
		Services: []Service{{
			Name: "db", Image: image, Args: []Text{Literal("postgres")}, StopSignal: "int", StopGrace: time.Minute, MaxRestarts: 3,
			Files:       []File{{Target: "/run/secrets/password", Secret: "db/password"}},
			Networks:    []Attachment{{Network: "back", Aliases: []string{"store"}}},
			HealthCheck: &HealthCheck{Args: []Text{Literal("pg_isready")}},
			Limits:      Limits{MemoryBytes: 1 << 30, CPUs: 1.5, PIDs: 100},
		}, {
			Name: "web", Image: image, Args: []Text{Literal("serve %n\n$HOME")}, Hostname: "www", Restart: RestartAlways,
			Env:        []Variable{{Name: "TOKEN", Value: Text{{Variable: "TOKEN"}}}},
			Networks:   []Attachment{{Network: "front"}, {Network: "back"}},
			Ports:      []Port{{Protocol: "tcp", Published: 443, Target: 8443}, {Protocol: "udp", Published: 9000, Target: 90, DevOnly: true}},
			DependsOn:  []Dependency{{Service: "db", Condition: Healthy}},
			ExtraHosts: []Host{{Name: "Store", Address: "192.0.2.7"}, {Name: "host.docker.internal", Address: HostGateway}},
			TLS:        &TLS{Target: "/tls", Signal: "SIGRTMIN+3"},
			AgentPort:  8200,
		}},
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestGeneratedFiles(t *testing.T) {
	app := newExampleApplication()
	files, err := app.generateFiles(false)
	must(t, err)
	decoded := new(Application)
	must(t, json.Unmarshal([]byte(files[ManifestFile]), decoded))
	if !reflect.DeepEqual(decoded, app) {
		t.Errorf("the manifest differs from the application:\n%s", files[ManifestFile])
	}
	delete(files, ManifestFile)

	files["firewall in development"] = app.firewall(true)
	for _, s := range app.Services {
		files["names for "+s.Name] = app.Hosts(&s) + s.ResolvConf()
	}
	abbreviate := strings.NewReplacer(startupUnit, "(static/startup.service)\n",
		firewallRules, "(static/firewall.nft)\n", firewallUnit, "(static/firewall.service)\n", commonUnitSettings, "(static/container.service)")
	var got strings.Builder
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintf(&got, "-- %s --\n%s", name, abbreviate.Replace(files[name]))
	}
	const golden = "testdata/generated.txt"
	if *update {
		must(t, os.WriteFile(golden, []byte(got.String()), 0o644))
	}
	want, err := os.ReadFile(golden)
	must(t, err)
	if got.String() != string(want) {
		t.Errorf("the files differ from %s; if that is intended, run this test with -update:\n%s", golden, &got)
	}
}

func TestMountedSecretOverridesNoVariable(t *testing.T) {
	app := newExampleApplication()
	app.Services[0].Files[0].Secret = "env.TOKEN"
	app.Services[1].Args = []Text{{{Variable: "web.MODE", Operator: "-", Operand: Text{{Variable: "MODE"}}}}}
	got := app.OverridableVariables()
	want := []string{"MODE", "web.MODE"}
	if !slices.Equal(got, want) {
		t.Errorf("db mounts env.TOKEN, and web uses TOKEN: secrets may override %q, want %q", got, want)
	}
}

func TestCredentialsDropInExtendsTheUnit(t *testing.T) {
	unit, err := os.ReadFile("../../../deploy/systemd/guest/claviger-credentials.service")
	must(t, err)
	_, command, found := strings.Cut(new(Application).credentialsDropIn(), "ExecStart=\n")
	if !found || !strings.Contains(string(unit), command) {
		t.Errorf("the unit no longer has %q", command)
	}
}

func TestRefusals(t *testing.T) {
	for want, damage := range map[string]func(db *Service){
		`the name "a\nb"`:         func(s *Service) { s.Name = "a\nb" },
		"up to 48":                func(s *Service) { s.Name = strings.Repeat("a", 49) },
		"the host name":           func(s *Service) { s.Hostname = "a b" },
		"the alias":               func(s *Service) { s.Networks[0].Aliases = []string{"a\n192.0.2.1 web"} },
		"the volume name":         func(s *Service) { s.Volumes = []Volume{{Name: "..", Target: "/a"}} },
		"is outside":              func(s *Service) { s.Copies = []Copy{{Source: "../..", Target: "/a"}} },
		"the name of a secret":    func(s *Service) { s.Files[0].Secret = "a --key b" },
		"name for a variable":     func(s *Service) { s.Env = []Variable{{Name: "A=B"}} },
		"not the digest":          func(s *Service) { s.Image = "sha256:../a" },
		"has no command":          func(s *Service) { s.Args = nil },
		"unknown signal":          func(s *Service) { s.StopSignal = "65" },
		"unknown restart policy":  func(s *Service) { s.Restart = "often" },
		"unknown capability":      func(s *Service) { s.CapDrop = []string{"CHWON"} },
		"cannot have NET_RAW":     func(s *Service) { s.CapAdd = []string{"NET_RAW"} },
		"the extra host":          func(s *Service) { s.ExtraHosts = []Host{{Name: "a b", Address: HostGateway}} },
		"neither an IP address":   func(s *Service) { s.ExtraHosts = []Host{{Name: "a", Address: "fe80::1%\n192.0.2.1"}} },
		"unknown ulimit":          func(s *Service) { s.Limits.Ulimits = []Ulimit{{Name: "files"}} },
		"above the hard one":      func(s *Service) { s.Limits.Ulimits = []Ulimit{{Name: "nproc", Soft: -1, Hard: 1}} },
		"tmpfs option":            func(s *Service) { s.Tmpfs = []Tmpfs{{Target: "/a", Options: []string{"bind"}}} },
		"an absolute path":        func(s *Service) { s.Tmpfs = []Tmpfs{{Target: "/a/.."}} },
		"two mounts":              func(s *Service) { s.Tmpfs = []Tmpfs{{Target: "/a"}, {Target: "/a/"}} },
		"no network":              func(s *Service) { s.Networks[0].Network = "other" },
		"use tcp or udp":          func(s *Service) { s.Ports = []Port{{Protocol: "sctp", Published: 1, Target: 1}} },
		"already published by db": func(s *Service) { s.Ports = []Port{{Protocol: "tcp", Published: 443, Target: 1}} },
		"agent cannot have the port": func(s *Service) {
			s.AgentPort = 80
			s.Ports = []Port{{Protocol: "tcp", Published: 1, Target: 80}}
		},
		"only internal networks":    func(s *Service) { s.Ports = []Port{{Protocol: "tcp", Published: 1, Target: 1}} },
		"has no health check":       func(s *Service) { s.HealthCheck = nil },
		"forms a cycle":             func(s *Service) { s.DependsOn = []Dependency{{Service: "web", Condition: Started}} },
		"unknown condition":         func(s *Service) { s.DependsOn = []Dependency{{Service: "web"}} },
		`there is no service "api"`: func(s *Service) { s.DependsOn = []Dependency{{Service: "api", Condition: Started}} },
	} {
		app := newExampleApplication()
		damage(&app.Services[0])
		if _, err := app.generateFiles(false); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("generateFiles: error = %v, want %q", err, want)
		}
	}
}

func TestExpand(t *testing.T) {
	variables := map[string]string{"SET": "${EMPTY}", "EMPTY": "", "BINARY": "canary\x00"}
	for operator, want := range map[string][3]string{
		"":   {"${EMPTY}", "", "missing"},
		"?":  {"${EMPTY}", "", "missing"},
		":?": {"${EMPTY}", "missing", "missing"},
		"-":  {"${EMPTY}", "", "operand"},
		":-": {"${EMPTY}", "operand", "operand"},
		"+":  {"operand", "operand", ""},
		":+": {"operand", "", ""},
	} {
		for i, name := range []string{"SET", "EMPTY", "UNSET"} {
			got, err := Text{{Variable: name, Operator: operator, Operand: Literal("operand")}}.Expand(variables)
			if errors.Is(err, ErrMissingVariable) {
				got = "missing"
			}
			if got != want[i] {
				t.Errorf("${%s%s}: %q, want %q", name, operator, got, want[i])
			}
		}
	}
	_, err := Text{{Variable: "BINARY"}}.Expand(variables)
	if err == nil || strings.Contains(err.Error(), "canary") {
		t.Errorf("expanding a value with a NUL byte: error = %v, want a refusal that does not quote the value", err)
	}
}
