package grub

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
)

// Special files are refused: reading a pipe or device may never end, and GRUB reads neither.
func TestSpecialFiles(t *testing.T) {
	t.Parallel()
	m := newMachine(defaultMenuEntry)
	m.Partitions[1].Files.(fstest.MapFS)["boot/initrd.img"].Mode = fs.ModeNamedPipe
	if b, err := m.Boot(); !errors.Is(err, ErrUnsupported) || b != nil {
		t.Errorf("named pipe as initrd: Boot = %+v, %v; want ErrUnsupported", b, err)
	}
}

// A symbolic link that leaves the partition's directory is an error. GRUB would find the file, so it must not count as missing.
func TestLinksThatLeaveThePartition(t *testing.T) {
	t.Parallel()
	directory := t.TempDir()
	if err := os.Symlink("/boot", filepath.Join(directory, "marker")); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(directory)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	m := newMachine("if search --file --set=x /marker; then echo found; fi\n" + defaultMenuEntry)
	m.Partitions = append(m.Partitions, Partition{"hd0,gpt3", root.FS()})
	m.Known = map[string]string{"1234": "hd0,gpt2"}
	if b, err := m.Boot(); err == nil {
		t.Errorf("Boot succeeded with the events %+v, want an error about the link", b.Events)
	}
}

// Files on a volume that the caller did not supply are unknown, not missing.
func TestVolumesThatAreNotGiven(t *testing.T) {
	t.Parallel()
	for _, config := range []string{
		"if [ -e (lvm/system-root)/font ]; then echo font; fi\n",
		"search --fs-uuid --set=x --hint='lvmid/a/b' 5678\n",
		"search --fs-uuid --set=x ABCD-1234\n", // GRUB's own partition has FAT, too
	} {
		if b, err := newMachine(config + defaultMenuEntry).Boot(); !errors.Is(err, ErrUnknown) || b != nil {
			t.Errorf("boot with %q = %+v, %v; want ErrUnknown", config, b, err)
		}
	}
}
