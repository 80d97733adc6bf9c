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

func TestLargerDiskKeepsTheEarlierOne(t *testing.T) {
	dir := t.TempDir()
	disk, previous := filepath.Join(dir, dataDisk), filepath.Join(dir, previousDisk)
	clitest.Write(t, disk, "data")
	must(t, prepareDisk(dir, 6))
	must(t, prepareDisk(dir, 2))
	if err := prepareDisk(dir, 8); err == nil {
		t.Error("the disk was enlarged again, although the previous one may have the only data")
	}
	if got, earlier := clitest.Read(t, disk), clitest.Read(t, previous); got != strings.Repeat("\x00", 6) || earlier != "data" {
		t.Errorf("the disk contains %q and the previous one %q, want six zero bytes and the data", got, earlier)
	}
}

func TestEveryFolderGivesAValidName(t *testing.T) {
	for _, dir := range []string{"/", "/a/My_App v2.0", "/a/日本", "/" + strings.Repeat("a", 200)} {
		if name := nameOfFolder(dir); !api.ValidSlot(name) {
			t.Errorf("the folder %s gives the invalid name %q", dir, name)
		}
	}
}
