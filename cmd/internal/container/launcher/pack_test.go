//go:build linux

package launcher

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const packCommand = `../../../../deploy/image/pack "$@"`

// makeLayers writes two layers into $1. The second one removes a file of the first, and has a file without an entry for its directory.
const makeLayers = `umask 022
	mkdir -p "$1/a/bin" "$1/a/etc" "$1/a/data" "$1/a/large" "$1/b/implied"
	CGO_ENABLED=0 go build -buildvcs=false -o "$1/a/bin/probe" ./testdata/probe
	cd "$1/a"
	cp "$(command -v busybox)" bin
	for name in $(busybox --list); do [ -e "bin/$name" ] || ln -s busybox "bin/$name"; done
	printf 'root:x:0:0::/root:/bin/sh\napp:x:70:71::/data:/bin/sh\n' >etc/passwd
	printf 'app:x:71:\nextra:x:80:app\n' >etc/group
	echo seed >data/row
	touch --date=@1700000000 data/row removed ../b/.wh.removed ../b/implied/file
	head -c 5000000 /dev/zero >large/file
	ln -s /data link
	chown -R 70:71 data
	chmod 700 data
	tar --numeric-owner -cf ../a.tar *
	cd ..
	tar -C b -cf b.tar .wh.removed implied/file
	gzip --fast --keep a.tar
	zstd --quiet b.tar`

// writeLayout makes an image with BusyBox, as a registry would serve it with Docker's media types.
func writeLayout(t *testing.T) (layout, digest string) {
	layout = t.TempDir()
	runShell(t, makeLayers, layout)
	blobs := filepath.Join(layout, "blobs/sha256")
	must(t, os.MkdirAll(blobs, 0o755))
	store := func(content []byte, err error) string {
		must(t, err)
		hash := fmt.Sprintf("%x", sha256.Sum256(content))
		must(t, os.WriteFile(filepath.Join(blobs, hash), content, 0o644))
		return "sha256:" + hash
	}
	storeFile := func(name string) string { return store(os.ReadFile(filepath.Join(layout, name))) }
	rootfs := object{"type": "layers", "diff_ids": []string{storeFile("a.tar"), storeFile("b.tar")}}
	return layout, store(json.Marshal(object{
		"mediaType": "application/vnd.docker.distribution.manifest.v2+json",
		"config":    object{"digest": store(json.Marshal(object{"os": "linux", "architecture": "amd64", "rootfs": rootfs}))},
		"layers":    []object{{"digest": storeFile("a.tar.gz")}, {"digest": storeFile("b.tar.zst")}},
	}))
}

func TestPackingIsReproducible(t *testing.T) {
	testtier.Release(t)
	needRootAndPrograms(t)
	layout, digest := writeLayout(t)
	cache := t.TempDir()
	first := runShell(t, packCommand, layout, digest, cache)
	second := runShell(t, "umask 077; "+packCommand, layout, digest, t.TempDir())
	runShell(t, `cmp "$@"`, first, second)

	runShell(t, `echo >>"$1/blobs/sha256/$(sha256sum <"$1/b.tar.zst" | cut -c-64)"`, layout)
	if cached := runShell(t, packCommand, layout, digest, cache); cached != first {
		t.Errorf("with a cache: %s, want %s", cached, first)
	}
	if output := runShell(t, "! "+packCommand, layout, digest, t.TempDir()); !strings.Contains(output, "does not match its digest") {
		t.Errorf("packing a damaged layer printed %q, want a digest mismatch", output)
	}
}
