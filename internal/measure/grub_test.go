package measure

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/claviger/claviger/internal/measure/grub"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// modules lists the built-in modules of a distribution's GRUB that these configurations need.
var modules = []string{"normal", "tpm", "test", "true", "configfile", "search", "search_fs_uuid", "echo", "loadenv", "linux", "gzio", "part_gpt", "ext2", "all_video",
	"minicmd", "efifwsetup", "terminal", "gptpriority"}

// buildShim is a program with the keys of a shim, and none of its code.
func buildShim(accepted, refused []byte) []byte {
	keys := binary.LittleEndian.AppendUint32(nil, uint32(len(accepted)))
	for _, n := range []int{len(refused), 16, 16 + len(accepted)} {
		keys = binary.LittleEndian.AppendUint32(keys, uint32(n))
	}
	keys = append(append(keys, accepted...), refused...)
	return firmwaretest.Program(firmwaretest.Section{Name: vendorCert, Data: keys}, firmwaretest.Section{Name: ".data", Data: utf16Bytes("MokListTrusted")})
}

func newMapFS(names map[string]string) fstest.MapFS {
	files := make(fstest.MapFS)
	for name, data := range names {
		files[name] = &fstest.MapFile{Data: []byte(data)}
	}
	return files
}

// checkSameEvents compares a measurement register's predicted and recorded events. It skips the digests of the subjects in without,
// whose original contents the test lacks.
func checkSameEvents(t *testing.T, l, recorded *Log, register int, without ...string) {
	t.Helper()
	got, want := l.eventsOf(register), recorded.eventsOf(register)
	if len(got) != len(want) || len(want) == 0 {
		t.Errorf("%s%d has %d events, want %d", l.Kind, register, len(got), len(want))
	}
	for i := range min(len(got), len(want)) {
		if !bytes.Equal(got[i].Digest, want[i].Digest) && !slices.Contains(without, want[i].Subject()) {
			t.Errorf("%s%d: %q, want %q", l.Kind, register, got[i].Subject(), want[i].Subject())
		}
	}
}

// recordedCommand returns the rest of the first GRUB command in the log that begins with word.
func recordedCommand(t *testing.T, l *Log, word string) string {
	t.Helper()
	for _, e := range l.Events {
		if command, ok := strings.CutPrefix(string(bytes.TrimSuffix(e.Data, []byte{0})), "grub_cmd: "+word); ok {
			return command
		}
	}
	t.Fatalf("the log has no GRUB command that begins with %q", word)
	return ""
}

// The prediction matches the recorded log of a VM with Secure Boot and Debian's shim, GRUB 2.12 and kernel.
func TestGRUBAsRecorded(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "grub/events.bin"))
	read := func(name string) string { return string(readLog(t, name)) }
	own := "search.fs_uuid 5b2ac1e0-0f0b-4d0f-9d68-0123456789ab root \nset prefix=($root)'/boot/grub'\nconfigfile $prefix/grub.cfg\n"
	kernel := string(firmwaretest.Program())
	b := &GRUBBoot{Kind: PCR, Disk: gptDisk(), SecureBoot: true, Known: map[string]string{"fwsetup --is-supported": "0"}, Partitions: []grub.Partition{
		{Name: "hd0,gpt1", Files: newMapFS(map[string]string{"EFI/BOOT/BOOTX64.EFI": string(buildShim(nil, nil)), "EFI/BOOT/grubx64.efi": string(firmwaretest.GRUB("/EFI/debian", true, append(modules, "peimage")...)),
			"EFI/debian/grub.cfg": own})},
		{Name: "hd0,gpt2", Files: newMapFS(map[string]string{"boot/vmlinuz": kernel, "boot/initrd.gz": read("boot/initrd.gz"), "boot/second": "no archive",
			"boot/grub/grub.cfg": read("grub/grub.cfg"), "boot/grub/more.cfg": read("grub/more.cfg"), "boot/grub/grubenv": read("grub/grubenv"),
			"boot/grub/x86_64-efi/command.lst": "", "boot/grub/x86_64-efi/fs.lst": "", "boot/grub/x86_64-efi/crypto.lst": "", "boot/grub/x86_64-efi/terminal.lst": ""})},
	}}
	l, err := b.Log()
	if err != nil {
		t.Fatal(err)
	}
	checkSameEvents(t, l, recorded, 8)
	const lists = "(hd0,gpt2)/boot/grub/x86_64-efi/"
	checkSameEvents(t, l, recorded, 9, "/boot/vmlinuz", lists+"command.lst", lists+"fs.lst", lists+"crypto.lst", lists+"terminal.lst")
	if got, want := eventDigests(l, 4), eventDigests(recorded, 4); len(got) != 5 || len(want) != 5 || !slices.Equal(got[:2], want[:2]) {
		t.Errorf("PCR 4: %q, want %q", got, want)
	}
	if len(l.eventsOf(14)) != 3 || len(recorded.eventsOf(14)) != 3 || !slices.Equal(eventDigests(l, 14)[2:], eventDigests(recorded, 14)[2:]) {
		t.Errorf("PCR 14: %q", eventDigests(l, 14))
	}
}

// The predictions match logs from cloud VMs. The configurations are reconstructed from the commands and menu entries in those logs.
func TestGRUBOfClouds(t *testing.T) {
	t.Parallel()
	ubuntu := mustParse(t, readLog(t, "ubuntu-1804-sev.bin"))
	entry := func(l *Log, word string) string { // returns only the body: the log drops the quotes of the title and options
		_, block, _ := strings.Cut(recordedCommand(t, l, word), "{")
		return " {" + block + "\n"
	}
	const id = "06e1e1ff-449b-426c-b154-7ae1cc646a2d"
	config := `
if [ -s $prefix/grubenv ]; then set have_grubenv=true; load_env; fi
if [ "$next_entry" ]; then true; else set default="0"; fi
if [ x$feature_menuentry_id = xy ]; then menuentry_id_option="--id"; fi
export menuentry_id_option
if [ "$prev_saved_entry" ]; then true; fi
function recordfail {
	set recordfail=1
	if [ -n "$have_grubenv" ]; then if [ -z "$boot_once" ]; then save_env recordfail; fi; fi
}
function load_video { if [ x$feature_all_video_module = xy ]; then insmod all_video; fi; }
terminal_input console
terminal_output console
if [ "$recordfail" = 1 ]; then true; elif [ x$feature_timeout_style = xy ]; then set timeout_style=hidden; set timeout=0.1; fi
set menu_color_normal=white/black
set menu_color_highlight=black/light-gray
function gfxmode {
	set gfxpayload="$1"
	if [ "$1" = "keep" ]; then set vt_handoff=vt.handoff=1; fi
}
if [ "$recordfail" != 1 ]; then
	if [ -e $prefix/gfxblacklist.txt ]; then
		if hwmatch $prefix/gfxblacklist.txt 3; then if [ $match = 0 ]; then set linux_gfx_mode=keep; fi; fi
	fi
fi
export linux_gfx_mode
menuentry Ubuntu --class ubuntu --class gnu-linux --class gnu --class os $menuentry_id_option gnulinux-simple-` + id + entry(ubuntu, "menuentry ") + `
submenu 'Advanced options for Ubuntu' $menuentry_id_option gnulinux-advanced-` + id + entry(ubuntu, "submenu ") + `
if [ -f $config_directory/custom.cfg ]; then true; elif [ -z "$config_directory" -a -f $prefix/custom.cfg ]; then true; fi
`
	b := &GRUBBoot{Kind: PCR, Disk: gptDisk(), Known: map[string]string{"hwmatch (hd0,gpt1)/boot/grub/gfxblacklist.txt 3": "0", "match": ""}, Partitions: []grub.Partition{
		{Name: "hd0,gpt15", Files: newMapFS(map[string]string{"EFI/ubuntu/shimx64.efi": string(buildShim(nil, nil)), "EFI/ubuntu/grubx64.efi": string(firmwaretest.GRUB("/EFI/ubuntu", false, modules...)),
			"EFI/ubuntu/grub.cfg": "search.fs_uuid " + id + " root \nset prefix=($root)'/boot/grub'\nconfigfile $prefix/grub.cfg\n"})},
		{Name: "hd0,gpt1", Files: newMapFS(map[string]string{"boot/vmlinuz-5.4.0-1046-gcp": "", "boot/initrd.img-5.4.0-1046-gcp": "", "boot/grub/gfxblacklist.txt": "",
			"boot/grub/grub.cfg": config, "boot/grub/grubenv": "# GRUB Environment Block\n" + strings.Repeat("#", 999),
			"boot/grub/x86_64-efi/command.lst": "", "boot/grub/x86_64-efi/fs.lst": "", "boot/grub/x86_64-efi/crypto.lst": "", "boot/grub/x86_64-efi/terminal.lst": ""})},
	}}
	l, err := b.Log()
	if err != nil {
		t.Fatal(err)
	}
	checkSameEvents(t, l, ubuntu, 8)
	subjects := func(l *Log) (list []string) {
		for _, e := range l.eventsOf(9) {
			list = append(list, e.Subject())
		}
		return list
	}
	if got, want := subjects(l), subjects(ubuntu); !slices.Equal(got, want) || len(want) != 10 {
		t.Errorf("PCR 9: %q, want %q", got, want)
	}

	// In a TDX guest the same events are in RTMR2, after those of shim.
	cos := mustParse(t, readLog(t, "cos-113-tdx.bin"))
	config = "defaultA=2\ndefaultB=3\ngptpriority hd0 2 prioA\ngptpriority hd0 4 prioB\n" +
		"if [ $prioA -lt $prioB ]; then set default=$defaultB; else set default=$defaultA; fi\nset timeout=0\n"
	for _, title := range []string{"local image A", "local image B", "verified image A", "verified image B", "Alternate USB Boot"} {
		config += "menuentry '" + title + "'" + entry(cos, "menuentry "+title)
	}
	b = &GRUBBoot{Kind: RTMR, Disk: gptDisk(), OldFirmware: true, Known: map[string]string{"prioA": "1", "prioB": "0"}, Partitions: []grub.Partition{
		{Name: "hd0,gpt12", Files: newMapFS(map[string]string{"EFI/BOOT/BOOTX64.EFI": string(buildShim(nil, nil)), "EFI/BOOT/grubx64.efi": string(firmwaretest.GRUB("/efi/boot", false, modules...)),
			"efi/boot/grub.cfg": config, "syslinux/vmlinuz.A": ""})},
	}}
	if l, err = b.Log(); err != nil {
		t.Fatal(err)
	}
	checkSameEvents(t, l, cos, 2, "/efi/boot/grub.cfg", "/syslinux/vmlinuz.A")
	checkSameEvents(t, l, cos, 1, "partition table", `\EFI\BOOT\BOOTX64.EFI`, `\EFI\BOOT\grub-lakitu.efi`)
}

// The GRUB of Fedora and Red Hat builds its menu from Boot Loader Specification files. The prediction matches a CoreOS log.
func TestGRUBOfFedora(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "coreos-36.bin"))
	kernel, options, _ := strings.Cut(strings.TrimPrefix(recordedCommand(t, recorded, "linux "), "(hd0,gpt3)"), " ")
	initrd := strings.TrimPrefix(recordedCommand(t, recorded, "initrd "), "(hd0,gpt3)")
	entry := "title Fedora\nlinux " + kernel + "\ninitrd " + initrd + "\noptions " + strings.Replace(options, "ignition.firstboot", "$ignition_firstboot", 1) + "\n"
	own := `
if [ -e (md/md-boot) ]; then true
else
	if [ -f $config_directory/bootuuid.cfg ]; then true; fi
	if [ -n "$BOOT_UUID" ]; then true; else search --label boot --set prefix --no-floppy; fi
fi
set prefix=($prefix)/grub2
configfile $prefix/grub.cfg
`
	config := `
set pager=1
if [ -d (md/md-boot)/grub2 ]; then true
else
	if [ -f $config_directory/bootuuid.cfg ]; then true; fi
	if [ -n "$BOOT_UUID" ]; then true; else search --label boot --set boot --no-floppy; fi
fi
set root=$boot
if [ -f $config_directory/grubenv ]; then load_env -f $config_directory/grubenv; fi
if [ x$feature_menuentry_id = xy ]; then menuentry_id_option="--id"; fi
function load_video { if [ x$feature_all_video_module = xy ]; then insmod all_video; fi; }
serial --speed=115200
terminal_input serial console
terminal_output serial console
if [ x$feature_timeout_style = xy ]; then set timeout_style=menu; set timeout=1; fi
set ignition_firstboot=""
if [ -f "/ignition.firstboot" ]; then
	set ignition_network_kcmdline=''
	source "/ignition.firstboot"
	set ignition_firstboot="ignition.firstboot $ignition_network_kcmdline"
fi
if [ -f $prefix/user.cfg ]; then true; fi
blscfg
`
	b := &GRUBBoot{Kind: PCR, Disk: gptDisk(), Partitions: []grub.Partition{
		{Name: "hd0,gpt2", Files: newMapFS(map[string]string{"EFI/fedora/shimx64.efi": string(buildShim(nil, nil)), "EFI/fedora/grubx64.efi": string(firmwaretest.GRUB("/EFI/fedora", true, append(modules, "blscfg")...)),
			"EFI/fedora/grub.cfg": own})},
		{Name: "hd0,gpt3", Files: newMapFS(map[string]string{"grub2/grub.cfg": config, "grub2/grubenv": "# GRUB Environment Block\n", "ignition.firstboot": "",
			"loader/entries/ostree-1-fedora-coreos.conf": entry, kernel[1:]: "", initrd[1:]: ""})},
	}}
	l, err := b.Log()
	if err != nil {
		t.Fatal(err)
	}
	checkSameEvents(t, l, recorded, 8)
	if got, want := len(l.eventsOf(9)), len(recorded.eventsOf(9)); got != want || want != 8 {
		t.Errorf("PCR 9 has %d events, want %d", got, want)
	}
}

func TestBadGRUBBoots(t *testing.T) {
	t.Parallel()
	loader := string(firmwaretest.GRUB("/EFI/debian", false, modules...))
	for name, c := range map[string]struct {
		disk  []byte
		files map[string]string
		want  error
	}{
		"no disk":             {nil, nil, ErrDisk},
		"nothing to start":    {gptDisk(), nil, ErrBoot},
		"no first program":    {gptDisk(), map[string]string{"EFI/debian/grub.cfg": ""}, ErrBoot},
		"text":                {gptDisk(), map[string]string{"EFI/BOOT/BOOTX64.EFI": "no program"}, ErrImage},
		"other program":       {gptDisk(), map[string]string{"EFI/BOOT/BOOTX64.EFI": string(firmwaretest.Program())}, grub.ErrProgram},
		"shim alone":          {gptDisk(), map[string]string{"EFI/BOOT/BOOTX64.EFI": string(buildShim(nil, nil))}, fs.ErrNotExist},
		"two systems":         {gptDisk(), map[string]string{"EFI/a/shimx64.efi": loader, "EFI/b/shimx64.efi": loader}, ErrBoot},
		"no configuration":    {gptDisk(), map[string]string{"EFI/BOOT/BOOTX64.EFI": loader}, grub.ErrUnsupported},
		"empty configuration": {gptDisk(), map[string]string{"EFI/BOOT/BOOTX64.EFI": loader, "EFI/debian/grub.cfg": ""}, grub.ErrNoKernel},
	} {
		b := &GRUBBoot{Kind: PCR, Disk: c.disk, Partitions: []grub.Partition{{Name: "hd0,gpt1", Files: newMapFS(c.files)}}}
		if l, err := b.Log(); !errors.Is(err, c.want) || l != nil {
			t.Errorf("%s: got %v, want %v and no log", name, err, c.want)
		}
	}
	device := newMapFS(map[string]string{"EFI/BOOT/BOOTX64.EFI": loader})
	device["EFI/BOOT/BOOTX64.EFI"].Mode = fs.ModeDevice
	b := &GRUBBoot{Kind: PCR, Disk: gptDisk(), Partitions: []grub.Partition{{Name: "hd0,gpt1", Files: device}}}
	if l, err := b.Log(); !errors.Is(err, ErrBoot) || l != nil {
		t.Errorf("a device in the place of a program: %v", err)
	}
}
