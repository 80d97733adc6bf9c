package compose

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var projectList = flag.String("compose.projects", "", "a `file` with the Compose files of one project on each line, for TestListedProjectsMatchDocker")

// comparison checks the rule that a service gets what Docker would give it, or a message says what differs.
type comparison struct {
	*folder
	project          *Project
	docker           *types.Project
	fields           map[string]string
	partners         map[string]string // maps each volume of the guest to its storage in Docker, and the reverse
	equal, explained int
}

// loadAsDocker lets compose-go read the files, .env and the env files by itself.
func (f *folder) loadAsDocker(files []string) *types.Project {
	env := map[string]string{}
	if _, err := os.Stat(f.pathOf(".env")); err == nil {
		env, err = dotenv.GetEnvFromFile(f.env, []string{f.pathOf(".env")})
		must(f.t, err)
	}
	maps.Copy(env, f.env)
	details := types.ConfigDetails{WorkingDir: f.dir, ConfigFiles: types.ToConfigFiles(files), Environment: env}
	docker, err := loader.LoadWithContext(f.t.Context(), details, func(o *loader.Options) {
		o.SetProjectName("shop", true)
		o.Profiles = f.options.Profiles
	})
	must(f.t, err)
	return docker
}

func (f *folder) compareWithDocker(files ...string) *comparison {
	f.options.Development = true
	f.options.FilesNamed = true
	f.options.MergedFiles = files[1:]
	project, err := Load(f.t.Context(), files[0], f.options)
	must(f.t, err)
	// Supply what the command asks for, as a user would.
	if missing := project.variables.missingFrom(project.variables.fields); len(missing) > 0 {
		wantText(f.t, f.messages, strings.Join(missing, ", ")+": not set")
		for _, name := range missing {
			f.env[name] = "supplied-" + name
		}
		project, err = Load(f.t.Context(), files[0], f.options)
		must(f.t, err)
	}
	c := &comparison{folder: f, project: project, docker: f.loadAsDocker(files), partners: map[string]string{}}
	c.fields, err = project.variables.readSecretFields()
	must(f.t, err)
	c.fields = keepListedFields(project, c.fields)
	var names []string
	for _, s := range project.Manifest().Services {
		names = append(names, s.Name)
		c.compareProcess(s, c.docker.Services[s.Name])
		c.comparePorts(s, c.docker.Services[s.Name])
		c.compareMounts(s, c.docker.Services[s.Name])
	}
	c.expectSameOrExplained("services", names, c.docker.ServiceNames())
	return c
}

// keepListedFields returns the secret of a user who stores only the variables that the commands list.
func keepListedFields(project *Project, fields map[string]string) map[string]string {
	stored := map[string]string{}
	for _, secret := range project.Secrets() {
		for _, name := range slices.Concat(secret.Fields, secret.Optional) {
			if value, isSet := fields[name]; isSet {
				stored[name] = value
			}
		}
	}
	return stored
}

// expectSameOrExplained compares a value in the guest and in Docker. They may differ only if one warning has all the given phrases.
func (c *comparison) expectSameOrExplained(what string, inGuest, inDocker any, phrases ...string) {
	c.t.Helper()
	if fmt.Sprintf("%q", inGuest) == fmt.Sprintf("%q", inDocker) {
		c.equal++
		return
	}
	for message := range strings.Lines(c.messages) {
		lacks := func(phrase string) bool { return !strings.Contains(message, phrase) }
		if len(phrases) > 0 && !slices.ContainsFunc(phrases, lacks) {
			c.explained++
			return
		}
	}
	c.t.Errorf("%s differs without a message:\nguest  %q\nDocker %q", what, inGuest, inDocker)
}

func expandEnvironment(t *testing.T, s container.Service, fields map[string]string) map[string]string {
	t.Helper()
	env := map[string]string{}
	for _, variable := range s.Env {
		value, err := variable.Value.Expand(fields)
		if variable.Optional && errors.Is(err, container.ErrMissingVariable) {
			continue
		}
		must(t, err)
		env[variable.Name] = value
	}
	return env
}

func (c *comparison) compareProcess(s container.Service, docker types.ServiceConfig) {
	c.expectSameOrExplained(s.Name+"'s environment", expandEnvironment(c.t, s, c.fields), docker.Environment.ToMapping())
	args, err := container.ExpandArgs(s.Args, c.fields)
	must(c.t, err)
	inDocker := slices.Concat(docker.Entrypoint, docker.Command)
	var excuse []string
	if differsOnlyInSplitting(args, inDocker) {
		excuse = []string{"services." + s.Name + ".", "passed as one argument"}
	}
	c.expectSameOrExplained(s.Name+"'s command", args, inDocker, excuse...)
	c.expectSameOrExplained(s.Name+"'s user", s.User, docker.User)
}

// differsOnlyInSplitting ignores spaces and quotes, and what follows a shell operator at which Docker's command ends.
func differsOnlyInSplitting(inGuest, inDocker []string) bool {
	strip := strings.NewReplacer(" ", "", "\t", "", "\n", "", `"`, "", "'", "", `\`, "").Replace
	rest, found := strings.CutPrefix(strip(strings.Join(inGuest, "")), strip(strings.Join(inDocker, "")))
	return found && (rest == "" || strings.ContainsAny(rest[:1], ";&|<>"))
}

func (c *comparison) comparePorts(s container.Service, docker types.ServiceConfig) {
	inGuest, inDocker := map[string]bool{}, map[string]bool{}
	for _, port := range s.Ports {
		inGuest[fmt.Sprintf("%d:%d/%s loopback=%t", port.Published, port.Target, port.Protocol, port.DevOnly)] = true
	}
	for _, port := range docker.Ports {
		if port.Published == "" {
			c.expectSameOrExplained(s.Name+"'s port", "none", "random", fmt.Sprintf("%s.ports: %d is not published", s.Name, port.Target))
			continue
		}
		loopback := strings.HasPrefix(port.HostIP, "127.") || port.HostIP == "::1"
		inDocker[fmt.Sprintf("%s:%d/%s loopback=%t", port.Published, port.Target, port.Protocol, loopback)] = true
	}
	c.expectSameOrExplained(s.Name+"'s ports", sortedKeys(inGuest), sortedKeys(inDocker))
}

func (c *comparison) compareMounts(s container.Service, docker types.ServiceConfig) {
	volumes := map[string]container.Volume{}
	for _, volume := range s.Volumes {
		volumes[volume.Target] = volume
	}
	for _, mount := range docker.Volumes {
		what := s.Name + "'s mount at " + mount.Target
		volume, isVolume := volumes[mount.Target]
		delete(volumes, mount.Target)
		copied := slices.IndexFunc(s.Copies, func(c container.Copy) bool { return c.Target == mount.Target })
		switch {
		case isVolume:
			c.compareVolume(what, volume, mount)
		case copied >= 0:
			trees := c.project.copies.trees
			i := slices.IndexFunc(trees, func(t *tree) bool { return t.destination == s.Copies[copied].Source })
			c.expectSameOrExplained(what, c.pathOf(trees[i].source), filepath.Clean(mount.Source))
			c.expectSameOrExplained(what+", read-only", "true", fmt.Sprint(mount.ReadOnly), trees[i].source, "the service cannot change it")
		case slices.ContainsFunc(s.Tmpfs, func(t container.Tmpfs) bool { return t.Target == mount.Target }):
			c.expectSameOrExplained(what, "tmpfs", mount.Type, filepath.Base(mount.Source), "is empty")
		default:
			c.expectSameOrExplained(what, "nothing", mount.Source, mount.Source+" is ignored")
		}
	}
	c.expectSameOrExplained(s.Name+"'s further volumes", sortedKeys(volumes), []string{})
}

// compareVolume checks that two mounts share a volume exactly if they share their storage in Docker.
func (c *comparison) compareVolume(what string, volume container.Volume, mount types.ServiceVolumeConfig) {
	c.expectSameOrExplained(what, "volume", mount.Type, "becomes the volume "+volume.Name)
	c.expectSameOrExplained(what+", read-only", fmt.Sprint(volume.ReadOnly), fmt.Sprint(mount.ReadOnly))
	storage := what // an anonymous volume
	if mount.Type == types.VolumeTypeBind {
		storage = filepath.Clean(mount.Source)
	} else if mount.Source != "" {
		storage = c.docker.Volumes[mount.Source].Name
	}
	for one, other := range map[string]string{"guest " + volume.Name: storage, "Docker " + storage: volume.Name} {
		if partner, found := c.partners[one]; found {
			c.expectSameOrExplained(what+", shared with", other, partner)
		}
		c.partners[one] = other
	}
}

// generator writes random projects. It uses only the names A to D for variables and mount points, so that they often collide.
type generator struct{ *rand.Rand }

// pickOne returns a random choice, with one of the names A to D in place of each @.
func (g generator) pickOne(choices ...string) string {
	return strings.ReplaceAll(choices[g.IntN(len(choices))], "@", string(rune('A'+g.IntN(4))))
}

func (g generator) pickSome(choices ...string) []string {
	picked := []string{}
	for _, i := range g.Perm(len(choices))[:g.IntN(len(choices)+1)] {
		picked = append(picked, g.pickOne(choices[i]))
	}
	return picked
}

func (g generator) makeReference() string {
	return g.pickOne("plain", "$$@", "${@}", "${@:-}", "${@-}", "${@:-default}", "${@-two words}", "${@:+--flag}", "x${@:-${B:-y}}")
}

func (g generator) makeEnvFile(label string) string {
	lines := g.pickSome("@="+label, "@=same", "@=", "@", "export @='a $b'", `@="${@:-no} `+label+`"`, "@=${A}$$4", "@: "+label+" # note", "@=a;b")
	return strings.Join(lines[:len(lines)/2], "\n") + "\n"
}

func (g generator) makeServiceKeys(t *testing.T, number int, tags ...string) string {
	port := fmt.Sprint(number + 1)
	keys := map[string]any{
		"environment": g.pickSome("@", "@="+g.makeReference(), "E="+g.makeReference()),
		"env_file":    g.pickSome("one.env", "two.env", ".env"),
		"command":     "run " + g.makeReference() + ` "` + g.makeReference() + `" end`,
		"entrypoint":  []string{"start", g.makeReference()},
		"user":        g.pickOne("app", "${WHO:-nobody}"),
		"ports":       g.pickSome(port+"80:80", "${BIND:-127.0.0.1}:"+port+"81:81", port+"53-"+port+"54:53-54/udp", "9000"),
		"volumes": g.pickSome("rows:/@", "named:/@:ro", "/anonymous", "./data:/@", "${PWD}/data/:/@", "./da-ta:/@", "./da/ta:/@", "../outside:/@",
			"./conf:/@:ro", "./conf:/@", "./empty:/@:ro", "/etc/localtime:/etc/localtime:ro"),
	}
	var text strings.Builder
	for _, key := range sortedKeys(keys) {
		if g.IntN(3) > 0 {
			fmt.Fprintf(&text, "    %s: %s %s\n", key, g.pickOne(tags...), asJSON(t, keys[key]))
		}
	}
	return text.String()
}

func (g generator) makeProject(t *testing.T) (f *folder, files []string) {
	first := "volumes: {rows: {}, named: {name: other}}\nservices:\n"
	second := "services:\n"
	for i, profiles := range []string{"[]", "[]", g.pickOne("[extra]", "[extra, debug]")} {
		first += fmt.Sprintf("  s%d:\n    image: localhost:1/web\n    profiles: %s\n%s", i, profiles, g.makeServiceKeys(t, i, ""))
		second += fmt.Sprintf("  s%d:\n    init: true\n%s", i, g.makeServiceKeys(t, i, "", "", "!override", "!reset"))
	}
	f = newFolder(t, first)
	f.writeFile("second.yaml", second)
	f.writeFile("conf/app.conf", "text")
	f.writeFile("empty/.keep", "")
	f.writeFile(".env", g.makeEnvFile("dot")+g.pickOne("", "BIND=0.0.0.0\nWHO=root\n"))
	f.writeFile("one.env", g.makeEnvFile("one"))
	f.writeFile("two.env", g.makeEnvFile("two"))
	f.env["PWD"] = f.dir
	for _, assignment := range g.pickSome("@=shell", "@=", "BIND=") {
		name, value, _ := strings.Cut(assignment, "=")
		f.env[name] = value
	}
	f.options.Profiles = g.pickSome("extra")
	return f, []string{f.pathOf("compose.yaml"), f.pathOf("second.yaml")}[:1+g.IntN(2)]
}

func compareGeneratedProjects(t *testing.T, firstSeed, count uint64) {
	var equal, explained int
	for seed := firstSeed; seed < firstSeed+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f, files := generator{rand.New(rand.NewPCG(seed, 0))}.makeProject(t)
			c := f.compareWithDocker(files...)
			equal += c.equal
			explained += c.explained
			if t.Failed() {
				t.Log(files, f.env, f.readFile("compose.yaml"), f.readFile("second.yaml"))
			}
		})
	}
	if equal == 0 {
		t.Error("nothing was compared")
	}
	t.Logf("%d values are equal, and %d differ with a message", equal, explained)
}

func TestGeneratedProjectsMatchDocker(t *testing.T) { compareGeneratedProjects(t, 0, 10) }

func TestManyGeneratedProjectsMatchDocker(t *testing.T) {
	testtier.Long(t)
	compareGeneratedProjects(t, 10, 300)
}

func TestListedProjectsMatchDocker(t *testing.T) {
	example, err := filepath.Abs("../../../../examples/compose/compose.yaml")
	must(t, err)
	projects := [][]string{{example}}
	if *projectList != "" {
		text, err := os.ReadFile(*projectList)
		must(t, err)
		projects = nil
		for line := range strings.Lines(string(text)) {
			projects = append(projects, strings.Fields(line))
		}
	}
	for _, files := range projects {
		t.Run(files[len(files)-1], func(t *testing.T) {
			f := newFolder(t, "")
			f.dir = filepath.Dir(files[0])
			f.env = map[string]string{"PWD": f.dir, "HOME": t.TempDir()}
			c := f.compareWithDocker(files...)
			t.Logf("%d values are equal, and %d differ with a message", c.equal, c.explained)
		})
	}
}
