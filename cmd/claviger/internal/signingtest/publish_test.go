//go:build unix

package signingtest

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/claviger/claviger/internal/testing/imagetest"
)

// fakeBuild stands in for the programs that would run deploy/image/build.
const fakeBuild = `#!/bin/sh -e
while [ "$1" != --out ]; do shift; done
/bin/cp "${0%/*}/image.efi" "$2/claviger.efi"
/bin/cp "${0%/*}/image.efi" "$2/claviger.raw"
`

// prepareGuest writes a guest's folder. The programs on the PATH lack ssh-keygen, so commands sign without starting it.
func prepareGuest(t *testing.T, image []byte) {
	tools := must(filepath.Abs("tools"))
	writeFile("tools/image.efi", image)
	for _, program := range []string{"bash", "sudo", "mmdebstrap", "claviger-guest"} {
		check(os.WriteFile(filepath.Join(tools, program), []byte(fakeBuild), 0o700))
	}
	writeFile("guest/image.conf", "measure = --kind nitro-tpm\nallow = guest.yaml\ntime_servers = ntp.example\n")
	check(os.Mkdir("guest/files", 0o700))
	t.Setenv("PATH", tools)
	t.Setenv("XDG_CACHE_HOME", must(filepath.Abs("cache")))
}

func newGuestImage(t *testing.T) []byte { return imagetest.UnifiedKernel(t, "quiet", "1") }

// publishGuest edits the publisher's file of variables, and publishes it. The file's other lines are as old as the last
// publication, so it must not replace a value that was stored since.
func (w *world) publishGuest(s step) {
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		return
	}
	m := w.model
	before := m.truth
	signer := lastOf(s.list("by"))
	w.runAs(signer, "guest", "publish", "guest", "--policy", m.name, "--env-file", w.newValueFile(), "--yes")
	if m.secret != w.values {
		return
	}
	w.noteEvent("a published secret", true)
	m.truth.published = w.values
	if before.published > 0 && before.published < before.secret {
		w.report(violationf("outdated file/guest publish", "%s has replaced a newer value with an edited file", signer))
	}
}
