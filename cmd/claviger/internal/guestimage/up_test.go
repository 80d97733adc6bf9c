package guestimage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
)

func TestForwards(t *testing.T) {
	published := []publishedPort{{80, "tcp", "web"}, {5353, "udp", "dns"}}
	probe := func(f forward) error {
		if f.host < 1024 {
			return fs.ErrPermission
		}
		if f.host == 3000 {
			return errors.New("in use")
		}
		return nil
	}
	for flags, want := range map[string]string{
		"":                      "[8080:80/tcp 5353:5353/udp]",
		"9000:80 9000:5353/udp": "[9000:80/tcp 9000:5353/udp]",
		"5353:5353":             "[5353:5353/tcp 8080:80/tcp 5353:5353/udp]",
		"3000:80":               "port 3000: in use",
		"81:80":                 "port 81: permission denied",
		"8080:443":              "two ports of the guest",
		"8080":                  "write HOST:GUEST",
		"70000:80":              "write HOST:GUEST",
		"8080:80/sctp":          "write HOST:GUEST",
	} {
		got := fmt.Sprint(planForwards(strings.Fields(flags), published, probe))
		if !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", flags, got, want)
		}
	}
}

func TestDiskOnlyGrows(t *testing.T) {
	disk := filepath.Join(t.TempDir(), dataDisk)
	clitest.Write(t, disk, "data")
	must(t, growDisk(disk, 6))
	must(t, growDisk(disk, 2))
	if got := clitest.Read(t, disk); got != "data\x00\x00" {
		t.Errorf("after growing to 6 bytes and then to 2, the disk contains %q, want its data and two zero bytes", got)
	}
}

func TestEveryFolderGivesAValidName(t *testing.T) {
	for _, dir := range []string{"/", "/a/My_App v2.0", "/a/日本", "/" + strings.Repeat("a", 200)} {
		if name := nameOfFolder(dir); !api.ValidSlot(name) {
			t.Errorf("the folder %s gives the invalid name %q", dir, name)
		}
	}
}
