package docker

import (
	"archive/tar"
	"bytes"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/claviger/claviger/internal/testing/imagetest"
)

const (
	appID = 999
	// ipcLockCapability is cap_ipc_lock=ep, as struct vfs_cap_data of revision 2.
	ipcLockCapability = "\x01\x00\x00\x02" + "\x00\x40\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
)

// fixture has what both sides start from.
type fixture struct {
	root      string // of the machines
	image     v1.Image
	reference string // in a registry on loopback
}

func newFixture(t *testing.T, debianFolder string) fixture {
	packages, err := tarball.LayerFromFile(filepath.Join(debianFolder, "layer.tar.gz"))
	must(t, err)
	root := filepath.Join(debianFolder, "root")
	config := v1.Config{Env: []string{"FROM_IMAGE=yes"}}
	image := imagetest.NewImage(t, config, packages, newSettingsLayer(t, root))
	registry := httptest.NewServer(imagetest.NewRegistry())
	t.Cleanup(registry.Close)
	reference := registry.Listener.Addr().String() + "/services:1"
	imagetest.Push(t, reference, image)
	return fixture{root: root, image: image, reference: reference}
}

// newSettingsLayer has the users and files that the services expect.
func newSettingsLayer(t *testing.T, root string) v1.Layer {
	var layer bytes.Buffer
	archive := tar.NewWriter(&layer)
	add := func(header tar.Header, content string) {
		header.Size = int64(len(content))
		must(t, archive.WriteHeader(&header))
		_, err := io.WriteString(archive, content)
		must(t, err)
	}
	add(tar.Header{Name: "etc/passwd", Mode: 0o644}, "root:*:0:0::/root:/bin/sh\nsshd:*:100:100::/:\napp:*:999:999::/seed:/bin/sh\n")
	add(tar.Header{Name: "etc/group", Mode: 0o644}, "root:x:0:\ntty:x:5:\napp:x:999:\n")
	add(tar.Header{Name: "etc/sudoers", Mode: 0o440}, "Defaults !fqdn\napp ALL=(ALL) NOPASSWD: ALL\n")
	add(tar.Header{Name: "etc/pam.d/sudo", Mode: 0o644}, "account required pam_permit.so\nsession required pam_permit.so\n")
	add(tar.Header{Name: "etc/pam.d/other", Mode: 0o644}, "auth required pam_permit.so\n")
	add(tar.Header{Name: "data/", Mode: 0o755, Uid: appID, Gid: appID}, "")
	add(tar.Header{Name: "seed/", Mode: 0o750, Uid: appID, Gid: appID}, "")
	add(tar.Header{Name: "seed/first", Mode: 0o640, Uid: appID}, "from the image\n")
	add(tar.Header{Name: "dangling", Typeflag: tar.TypeSymlink, Linkname: "/elsewhere", Mode: 0o777}, "")

	echo, err := os.ReadFile(filepath.Join(root, "usr/bin/echo"))
	must(t, err)
	attributes := map[string]string{"SCHILY.xattr.security.capability": ipcLockCapability}
	add(tar.Header{Name: "usr/bin/echo-with-capability", Mode: 0o755, PAXRecords: attributes}, string(echo))
	must(t, archive.Close())
	return static.NewLayer(layer.Bytes(), types.DockerUncompressedLayer)
}
