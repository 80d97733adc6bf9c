//go:build linux

package images

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestGuestFolder runs the steps of a production build that come before mkosi, with a stand-in for claviger-guest.
func TestGuestFolder(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const script = `. "$0/deploy/image/folder.sh"; cd "$1"
		fail() { echo "$*"; exit 1; }
		folder=app programs=bin work=work inside='' dev=''
		install -D stub bin/claviger; install stub bin/claviger-guest
		mkdir -p work/dist/linux-amd64; touch app/image.conf app/files/etc/claviger/cluster.json
		(cd app; eval "$2")
		check_folder; stage_folder; grep -r OPTIONS work || echo staged`
	for change, want := range map[string]string{
		"rm files/etc/claviger/cluster.json":                                          "could not obtain keys",
		"rm files/etc/claviger/cluster.json; echo allow = guest.yaml >image.conf":     "staged",
		"echo disk_options = --typo >image.conf":                                      "correct disk_options",
		"echo disk_options = --integrity --key disk/b --mkfs ext4 >image.conf":        `disk@data.service.d/image.conf:Environment="OPTIONS=--integrity --key disk/b `,
		"ln -s ../../image.conf files/etc/a":                                          "Replace the link with a copy",
		"ln -s /dev/null files/a; ln -s ../a files/etc/b; ln -s ../usr/c files/etc/c": "staged",
	} {
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, "app/files/etc/claviger/guest.yaml"), "policy: POLICY:"+strings.Repeat("1", 64))
		writeFile(t, filepath.Join(dir, "stub"), "#!/bin/sh\n"+`case $* in --check*) test -e "${2%/*}/cluster.json" ;; *--typo*) exit 2 ;; esac`)
		out, err := exec.Command("bash", "-euo", "pipefail", "-c", script, checkout, dir, change).CombinedOutput()
		if !strings.Contains(string(out), want) {
			t.Errorf("%s: want %q: %v\n%s", change, want, err, out)
		}
	}
}

// TestPersistentDirectory runs the loop of prepare-state on a directory that the guest's /var lacks.
func TestPersistentDirectory(t *testing.T) {
	t.Parallel()
	_, loop, _ := strings.Cut(readFile(t, checkout+"/deploy/image/guest/usr/lib/claviger/prepare-state"), "settings/persist |")
	cmd := exec.Command("sh", "-euc", `sync() { :; }; mount() { ls -d "$2" "$3"; }; echo "$PWD/var/log/journal" |`+
		strings.ReplaceAll(loop, "/srv", "srv")+"stat -c %a srv/persist")
	cmd.Dir = t.TempDir()
	mustFind(t, runOnHost(t, cmd), `(journal\n700\n)$`)
}
