package docker

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/claviger/claviger/internal/testing/harness"
)

// side is one of the two ways to run the project.
type side interface {
	// start runs the project as it is now, with the volumes of the earlier runs.
	start()
	stop()
	readOutput(service string) string
}

// copyProject returns a new folder with the project, below work.
func copyProject(t *testing.T, f fixture, work string) string {
	project := filepath.Join(work, "shop")
	must(t, os.CopyFS(project, os.DirFS("testdata/shop")))
	writeFile(t, filepath.Join(project, ".env"), "IMAGE="+f.reference+"\n")
	data := filepath.Join(project, "data")
	must(t, os.Mkdir(data, 0o755))
	must(t, os.Chown(data, 1000, 1000))
	return project
}

type dockerSide struct {
	*machine
	project string
}

func newDockerSide(t *testing.T, f fixture) *dockerSide {
	work := t.TempDir()
	tag, err := name.NewTag(f.reference)
	must(t, err)
	must(t, tarball.WriteToFile(filepath.Join(work, "image.tar"), tag, f.image))
	// The default driver for control groups would need D-Bus.
	writeFile(t, filepath.Join(work, "files/etc/docker/daemon.json"), `{"data-root": "/srv/docker", "exec-opts": ["native.cgroupdriver=cgroupfs"]}`)
	d := &dockerSide{machine: bootMachine(t, f.root, work), project: copyProject(t, f, work)}
	d.run("systemctl start docker || { journalctl --unit=docker --lines=30; false; }; docker load --input /work/image.tar")
	t.Log(d.run("docker version --format 'Docker {{.Server.Version}}'; docker compose version; systemctl --version | head -n 1"))
	return d
}

// start leaves the migration for the end, because Compose gives up when it fails.
func (d *dockerSide) start() {
	d.run(`cd /work/shop
		docker compose up --detach $(docker compose config --services | grep -v migration)
		! docker compose up --detach after-migration`)
}

func (d *dockerSide) stop() { d.run("cd /work/shop; docker compose down") }

func (d *dockerSide) readOutput(service string) string {
	return d.run("docker logs shop-" + service + "-1")
}

type guestSide struct {
	*machine // of the current boot
	t        *testing.T
	root     string
	work     string
	project  string
	warnings string // what 'guest check' has printed
}

func newGuestSide(t *testing.T, f fixture) *guestSide {
	g := &guestSide{t: t, root: f.root, work: t.TempDir()}
	g.project = copyProject(t, f, g.work)
	writeFile(t, filepath.Join(g.project, "image.conf"), "measure = --kind nitro-tpm\n")
	writeFile(t, filepath.Join(g.project, "files/etc/claviger/guest.yaml"), fmt.Sprintf("policy: POLICY:%064d\n", 1))
	// The build script is started through the first bash in PATH.
	must(t, os.Mkdir(filepath.Join(g.work, "bin"), 0o755))
	must(t, os.Symlink(harness.Checkout("integration/docker/testdata/stage"), filepath.Join(g.work, "bin/bash")))
	return g
}

func (g *guestSide) guestCommand(subcommand string) *exec.Cmd {
	commands := harness.CommandDir(g.t, "claviger", "claviger-guest")
	cmd := exec.Command(filepath.Join(commands, "claviger"), "guest", subcommand, g.project)
	cmd.Env = []string{
		"PATH=" + filepath.Join(g.work, "bin") + ":" + os.Getenv("PATH"),
		"HOME=" + g.work,
		"FILES=" + filepath.Join(g.work, "files"),
		"CACHE=" + filepath.Join(g.work, "packed"),
	}
	return cmd
}

func (g *guestSide) start() {
	g.warnings = mustRun(g.t, g.guestCommand("check"))
	must(g.t, os.RemoveAll(filepath.Join(g.work, "files")))
	output, err := g.guestCommand("build").CombinedOutput()
	if !strings.Contains(string(output), "the files are staged") {
		g.t.Fatalf("guest build: %v\n%s", err, output)
	}
	g.machine = bootMachine(g.t, g.root, g.work)
	// systemd reads a credential from a file as it does from the server's socket. So the project can have only one secret.
	g.run(`install -D /work/shop/token /run/claviger/credentials
		cd /work/files/usr/lib/systemd/system
		systemctl start container-*.service`)
}

func (g *guestSide) stop() {
	g.run("systemctl stop 'container-*'")
	g.powerOff()
}

// readOutput does not select by unit, which journald may fail to record. The log server uses the identifier too.
func (g *guestSide) readOutput(service string) string {
	return g.run("journalctl --quiet --all --output=cat _UID=0 _TRANSPORT=stdout SYSLOG_IDENTIFIER=container-" + service)
}

// readReports returns the messages of a service's launcher, selected as for 'guest ps'.
func (g *guestSide) readReports(service string) string {
	return g.run("journalctl --quiet --output=cat SYSLOG_IDENTIFIER=claviger-system _UID=0 UNIT=container-" + service + ".service")
}
