package grub

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// newMachine returns a machine whose EFI partition loads config from the system partition. more holds pairs of path and
// content for further files on the system partition.
func newMachine(config string, more ...string) *Machine {
	system := fstest.MapFS{"boot/grub/grub.cfg": {Data: []byte(config)}, "boot/vmlinuz": {Data: []byte("kernel")}, "boot/initrd.img": {Data: []byte("initrd")}}
	for i := 0; i+1 < len(more); i += 2 {
		system[more[i]] = &fstest.MapFile{Data: []byte(more[i+1])}
	}
	own := fstest.MapFS{"EFI/debian/grub.cfg": {Data: []byte("search.fs_uuid 1234 root\nset prefix=($root)'/boot/grub'\nconfigfile $prefix/grub.cfg\n")}}
	return &Machine{
		Program: &Program{Prefix: "/EFI/debian", Modules: []string{"normal", "tpm", "test", "ext2"}}, Start: "hd0,gpt1",
		Partitions: []Partition{{"hd0,gpt1", own}, {"hd0,gpt2", system}},
	}
}

const defaultMenuEntry = `
menuentry 'A system' --class x --id first {
	linux /boot/vmlinuz root=/dev/sda2 "quoted word"
	initrd /boot/initrd.img
}
`

// listMeasured boots m, and returns the commands of the system's configuration and the files that GRUB reads, in order.
func listMeasured(t *testing.T, m *Machine) (commands, files []string) {
	t.Helper()
	b, err := m.Boot()
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range b.Events {
		if e.Command {
			commands = append(commands, string(e.Data))
		} else {
			files = append(files, e.Subject)
		}
	}
	const own = 3 // commands in the EFI partition's configuration
	return commands[own:], files
}

func TestBoot(t *testing.T) {
	t.Parallel()
	m := newMachine(defaultMenuEntry, "boot/grub/x86_64-efi/command.lst", "*[: test\n")
	b, err := m.Boot()
	if err != nil {
		t.Fatal(err)
	}
	cmdline := `/boot/vmlinuz root=/dev/sda2 "quoted word"`
	if string(b.Kernel) != "kernel" || string(b.Initrd) != "initrd" || b.Cmdline != "BOOT_IMAGE="+cmdline || b.Events[b.Before].Subject != "/boot/vmlinuz" {
		t.Errorf("boot = %+v, want the kernel, initrd and command line of the menu entry", b)
	}
	commands, files := listMeasured(t, m)
	entry := strings.TrimSuffix(strings.TrimPrefix(defaultMenuEntry, "\nmenuentry 'A system' "), "\n")
	want := []string{"menuentry A system " + entry, "setparams A system", `linux /boot/vmlinuz root=/dev/sda2 quoted word`, cmdline, "initrd /boot/initrd.img"}
	if !slices.Equal(commands, want) {
		t.Errorf("commands = %q, want %q", commands, want)
	}
	want = []string{"(hd0,gpt1)/EFI/debian/grub.cfg", "(hd0,gpt2)/boot/grub/x86_64-efi/command.lst", "(hd0,gpt2)/boot/grub/grub.cfg", "/boot/vmlinuz", "/boot/initrd.img"}
	if !slices.Equal(files, want) {
		t.Errorf("files = %q, want %q", files, want)
	}
	m.Program.Twice = true
	if len(b.Events)+1 != len(mustBoot(t, m).Events) {
		t.Error("the first configuration is not measured twice")
	}
}

func mustBoot(t *testing.T, m *Machine) *Boot {
	t.Helper()
	b, err := m.Boot()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Each script measures the expected commands, separated here by "|". The final menu entry is not compared.
func TestLanguage(t *testing.T) {
	t.Parallel()
	env := "# GRUB Environment Block\nsaved_entry=first\nempty=\n" + strings.Repeat("#", 900)
	for _, c := range []struct{ config, want string }{
		{`echo a'b c'"d $x e"f\ g`, `echo ab cd  ef g`},
		{"set x='1 2'; echo $x \"$x\" ${x}3 \"\" $y z", "set x=1 2|echo 1 2 1 2 1 23  z"},
		{"x=y\nif [ \"$x\" = y ]; then echo yes; else echo no; fi", "x=y|[ y = y ]|echo yes"},
		{"if false; then echo a; elif [ -z \"$x\" -a -f /boot/vmlinuz ]\nthen\necho b\nfi", "false|[ -z  -a -f /boot/vmlinuz ]|echo b"},
		{"if ! [ -e /none -o -d /none ]; then echo no; fi", "! [ -e /none -o -d /none ]|echo no"},
		{"for i in a b c; do if [ $i = b ]; then continue; fi; echo $i; done", "[ a = b ]|echo a|[ b = b ]|continue|[ c = b ]|echo c"},
		{"while [ \"$x\" != 11 ]; do set x=${x}1; done", "[  != 11 ]|set x=1|[ 1 != 11 ]|set x=11|[ 11 != 11 ]"},
		{"until [ \"$x\" = 1 ]; do set x=1; break; done", "[  = 1 ]|set x=1|break"},
		{"function f {\n echo $1 $#\n shift\n echo $1\n return\n echo never\n}\nf a b; echo $?", "f a b|echo a 2|shift|echo b|return|echo 0"},
		{"# not measured\nload_env\necho $saved_entry $empty.", "load_env|echo first ."},
		{"if [ -s $prefix/none ]; then echo a; fi", "[ -s (hd0,gpt2)/boot/grub/none ]"},
		{"insmod ext2; insmod missing; echo $?", "insmod ext2|insmod missing|echo 0"},
		{"if [ 2 -gt 10 ]; then echo a; fi; if [ 3 -le 3 ]; then echo b; fi", "[ 2 -gt 10 ]|[ 3 -le 3 ]|echo b"},
		{"if [ \\( a = b -o a = a \\) -a c ]; then echo b; fi", "[ ( a = b -o a = a ) -a c ]|echo b"},
		{"echo \\\n a", "echo a"},
		{"if loadfont none; then echo a; fi; loadfont other; echo $?", "loadfont none|loadfont other|echo 0"},
		{"function f { for i in \"$@\"; do echo $i x; done; echo $@; echo \"$*\" y; }\nf a 'b c'", "f a b c|echo a x|echo b c x|echo a b c|echo a b c y"},
		{"source /boot/other; echo $x $config_file", "source /boot/other|set x=(hd0,gpt2)/boot|echo (hd0,gpt2)/boot (hd0,gpt2)/boot/grub/grub.cfg"},
	} {
		commands, _ := listMeasured(t, newMachine(c.config+defaultMenuEntry, "boot/grub/grubenv", env, "boot/other", "set x=$config_directory", "boot/grub/fonts/other.pf2", "font"))
		n := slices.IndexFunc(commands, func(s string) bool { return strings.HasPrefix(s, "menuentry") })
		if got := strings.Join(commands[:n], "|"); got != c.want {
			t.Errorf("%s\n got %s\nwant %s", c.config, got, c.want)
		}
	}
}

// A submenu sees only exported variables, except in a GRUB with blscfg, where it sees all.
func TestExportedVariables(t *testing.T) {
	t.Parallel()
	config := "set kept=1\nexport kept\nset lost=1\nset default=1\nmenuentry x { true; }\nsubmenu more { menuentry y { linux /boot/vmlinuz $kept $lost $root; }; }\n"
	if b := mustBoot(t, newMachine(config)); b.Cmdline != "BOOT_IMAGE=/boot/vmlinuz 1 hd0,gpt2" {
		t.Errorf("command line = %q, want $kept and $root, but not $lost", b.Cmdline)
	}
	if b := mustBoot(t, newMachine("export lost\nunset lost\n"+config)); b.Cmdline != "BOOT_IMAGE=/boot/vmlinuz 1 hd0,gpt2" {
		t.Errorf("a variable that was exported before: %s", b.Cmdline)
	}
	m := newMachine(config)
	m.Program.Modules = append(m.Program.Modules, "blscfg")
	if b := mustBoot(t, m); b.Cmdline != "BOOT_IMAGE=/boot/vmlinuz 1 1 hd0,gpt2" {
		t.Errorf("with blscfg: command line = %q, want $kept, $lost and $root", b.Cmdline)
	}
}

func TestDefaultEntry(t *testing.T) {
	t.Parallel()
	menu := `
menuentry One --id one { linux /boot/vmlinuz 1; }
submenu More --id more {
	menuentry Two --id two { linux /boot/vmlinuz 2; }
	menuentry 'Three > 3' { linux /boot/vmlinuz 3; }
}
`
	for choice, want := range map[string]string{"": "1", "0": "1", "one": "1", "7": "1", "more": "2", "1": "2", "1>1": "3", "more>two": "2", "More>Three >> 3": "3"} {
		b := mustBoot(t, newMachine(fmt.Sprintf("set default='%s'\n%s", choice, menu)))
		if got := strings.TrimPrefix(b.Cmdline, "BOOT_IMAGE=/boot/vmlinuz "); got != want {
			t.Errorf("%q starts %s, want %s", choice, got, want)
		}
	}
}

// A value that is known only at boot time gives ErrUnknown with its line. The caller can supply it in Known.
func TestUnknown(t *testing.T) {
	t.Parallel()
	firmware := "# comment\nfwsetup --is-supported\nif [ \"$?\" = 0 ]; then\n  echo yes\nfi\n"
	priority := "gptpriority hd0 2 prioA\nif [ $prioA -lt 1 ]; then echo low; fi\n"
	for _, c := range []struct {
		config, line, key, value, want string
	}{
		{firmware, "grub.cfg, line 3", "fwsetup --is-supported", "0", "[ 0 = 0 ]"},
		{priority, "grub.cfg, line 2", "prioA", "0", "[ 0 -lt 1 ]"},
		{"if loadfont unicode; then set gfxmode=auto; fi\n", "grub.cfg, line 1", "loadfont unicode", "0", "set gfxmode=auto"},
		{"if keystatus --shift; then\n echo held\nfi\n", "grub.cfg, line 1", "keystatus --shift", "1", "keystatus --shift"},
	} {
		m := newMachine(c.config + defaultMenuEntry)
		m.Program.Disk = true
		if b, err := m.Boot(); !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), c.line) || b != nil {
			t.Errorf("boot with %q: got %v, want ErrUnknown at %s", c.config, err, c.line)
		}
		m.Known = map[string]string{c.key: c.value}
		if commands, _ := listMeasured(t, m); !slices.Contains(commands, c.want) {
			t.Errorf("boot with %q: commands = %q, want %q among them", c.config, commands, c.want)
		}
	}
	// Users copy these messages into a shell, so the commands in them must be quoted.
	for config, want := range map[string]string{
		`if loadfont "x'; y; '"; then true; fi`: `'loadfont x'\''; y; '\''=0'`,
		"if cpuid '$(y)'; then true; fi":        "'cpuid $(y)'",
	} {
		m := newMachine(config + "\n" + defaultMenuEntry)
		m.Program.Disk = true
		if _, err := m.Boot(); !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), want) {
			t.Errorf("boot with %q: got %v, want ErrUnknown with %s", config, err, want)
		}
	}
	// A font that GRUB's program lacks comes from the disk.
	m := newMachine("loadfont unicode; echo $?\n"+defaultMenuEntry, "boot/grub/fonts/unicode.pf2", "font")
	m.Program.Disk, m.Known = true, map[string]string{"loadfont unicode": "1"}
	if commands, files := listMeasured(t, m); !slices.Contains(commands, "echo 0") || !slices.Contains(files, "(hd0,gpt2)/boot/grub/fonts/unicode.pf2") {
		t.Errorf("commands = %q, files = %q; want the font loaded from the disk", commands, files)
	}
	// Two partitions can have the file system that GRUB looks for.
	m = newMachine(defaultMenuEntry)
	m.Partitions = append(m.Partitions, Partition{"hd0,gpt3", fstest.MapFS{}})
	if _, err := m.Boot(); !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), "1234") {
		t.Errorf("ambiguous search: got %v, want ErrUnknown that names UUID 1234", err)
	}
	m.Known = map[string]string{"1234": "hd0,gpt2"}
	mustBoot(t, m)
}

func TestBootLoaderSpecification(t *testing.T) {
	t.Parallel()
	file := "# comment\ntitle A title\nversion 1\nlinux /boot/vmlinuz\ninitrd /boot/initrd.img\noptions root=UUID=x $opts $none ro $opts\ngrub_class x\n"
	config := "function load_video { true; }\nset opts='a b'\nset default=one\nblscfg\n"
	commands, files := listMeasured(t, newMachine(config, "loader/entries/one.conf", file))
	linux := "linux (hd0,gpt2)/boot/vmlinuz root=UUID=x a b ro a b"
	want := []string{"set opts=a b", "set default=one", "blscfg", "load_video", "true", "set gfxpayload=keep", "insmod gzio", linux, linux[6:], "initrd (hd0,gpt2)/boot/initrd.img"}
	if !slices.Equal(commands, want) || !slices.Contains(files, "(hd0,gpt2)/loader/entries/one.conf") {
		t.Errorf("commands = %q, files = %q; want %q and one.conf", commands, files, want)
	}
	if _, err := newMachine(config, "loader/entries/one.conf", file, "loader/entries/two.conf", file).Boot(); !errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), "order") {
		t.Errorf("two entries: got %v, want ErrUnsupported about their order", err)
	}
	if _, err := newMachine("smbios --set opts\n"+strings.Replace(config, "set opts", "set none", 1), "loader/entries/one.conf", file).Boot(); !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), "$opts") {
		t.Errorf("options from SMBIOS: got %v, want ErrUnknown that names $opts", err)
	}
	if _, err := newMachine(config, "loader/entries/one.conf", "title no kernel\n").Boot(); !errors.Is(err, ErrNoKernel) {
		t.Errorf("entry without a kernel: got %v, want ErrNoKernel", err)
	}
}

func TestRefusedConfigurations(t *testing.T) {
	t.Parallel()
	deep := strings.Repeat("if true; then ", 60) + "true" + strings.Repeat("; fi", 60)
	for config, want := range map[string]error{
		"if true; then echo":                ErrScript,
		"echo 'no end":                      ErrScript,
		"echo \"no end":                     ErrScript,
		"echo $":                            ErrScript,
		"menuentry x {":                     ErrScript,
		"} echo":                            ErrScript,
		"echo a && echo b":                  ErrScript,
		"while true; do true; done":         ErrScript,
		"function f { f; }\nf":              ErrScript,
		deep:                                ErrScript,
		strings.Repeat("#", 2<<20):          ErrScript,
		"x=xx; while true; do x=$x$x; done": ErrScript,
		"blscfg default":                    ErrUnsupported,
		"insmod gfxterm":                    ErrUnsupported,
		"set theme=/boot/theme":             ErrUnsupported,
		"[ /a -nt /b ]":                     ErrUnsupported,
		"menuentry x { true; }":             ErrNoKernel,
		"menuentry x { linux /none; }":      ErrNoKernel,
		"search --file --set=root /none; linux /boot/vmlinuz": ErrNoKernel,
		"linux (hd1,gpt1)/vmlinuz":                            ErrUnknown,
	} {
		if b, err := newMachine(config+"\n", "boot/grub/x86_64-efi/gfxterm.mod", "module").Boot(); !errors.Is(err, want) || b != nil {
			t.Errorf("boot with %.60q: got %v, want %v and no result", config, err, want)
		}
	}
}

// A hostile configuration is refused before it allocates more than 256 MiB.
func TestMemoryOfConfigurations(t *testing.T) {
	const most = 256 << 20
	for name, config := range map[string]string{
		"submenus within each other": "function f { submenu '" + strings.Repeat("x", 20) + "' { f; }; }\nf",
		"entries before many lines":  "while true; do menuentry a { true; }; done" + strings.Repeat("\n", 1<<12),
		"variables of many menus":    "while [ \"$x\" != " + strings.Repeat("a", 300) + " ]; do set x=${x}a; set v$x=1; export v$x; done; while true; do configfile /boot/none.cfg; done",
		"empty arguments":            "function f { f \"$@\" \"$@\" \"$@\" \"$@\"; }\nf '' ''",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := newMachine(config, "boot/none.cfg", "").Boot()
		runtime.ReadMemStats(&after)
		if n := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, ErrScript) || n > most {
			t.Errorf("%s: allocated %d MiB and got %v, want ErrScript within 256 MiB", name, n>>20, err)
		}
	}
}

func FuzzBoot(f *testing.F) {
	const file = "title x\nlinux /boot/vmlinuz\noptions a $b c\n"
	f.Add(defaultMenuEntry, file)
	f.Add("function f { return 1; }\nif f; then x=$?; fi\nfor i in a b; do break; done"+defaultMenuEntry, file)
	f.Add("submenu a { menuentry b { linux /boot/vmlinuz; } }", file)
	f.Add("function load_video { true; }\nblscfg", file)
	f.Add("blscfg", "linux /x; menuentry { y; }\n")
	f.Fuzz(func(t *testing.T, config, entry string) {
		b, err := newMachine(config, "loader/entries/one.conf", entry).Boot()
		if (b == nil) != (err != nil) {
			t.Fatalf("Boot = %v, %v; want either a result or an error", b, err)
		}
	})
}
