package grub

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// Boot fails if GRUB's behaviour does not follow from the files, or is not modelled. A guess would predict measurements
// that no machine has.
func TestNoGuesses(t *testing.T) {
	t.Parallel()
	for config, want := range map[string]error{
		// GRUB's grammar has no empty lists, and functions only at the top.
		"if true; then fi":                       ErrScript,
		"function f {\n}":                        ErrScript,
		"menuentry x { }":                        ErrScript,
		"if true; then function f { true; }; fi": ErrScript,
		"echo a\x00b":                            ErrScript,

		"if [ -f $cmdpath/more.cfg ]; then true; fi":  ErrUnknown,
		`if [ "$lockdown" != y ]; then true; fi`:      ErrUnknown,
		`if [ "$shim_lock" != y ]; then true; fi`:     ErrUnknown,
		"if background_color 44,0,30; then clear; fi": ErrUnknown,
		"load_env -f /none; echo $?":                  ErrUnknown,
		"if serial --unit=0; then true; fi":           ErrUnknown,
		"search --fs-uuid --set=x 5678":               ErrUnknown, // the only other partition has 1234

		"for f in /boot/*; do echo $f; done":                      ErrUnsupported,
		"x='/boot/vmlinu?'; echo $x":                              ErrUnsupported,
		"insmod /boot/initrd.img":                                 ErrUnsupported,
		"play /boot/initrd.img":                                   ErrUnsupported,
		"probe --set=prefix --label hd0":                          ErrUnsupported,
		"x=1; save_env x; load_env":                               ErrUnsupported,
		"[ a2 -pgt a1 ]":                                          ErrUnsupported,
		"set lang=de_DE":                                          ErrUnsupported,
		"set default=1.0; menuentry 1.0 { linux /boot/vmlinuz; }": ErrUnsupported,
	} {
		m := newMachine(config+defaultMenuEntry, "boot/grub/grubenv", "# GRUB Environment Block\n", "boot/grub/locale/de.mo.gz", "messages")
		m.Program.Modules = append(m.Program.Modules, "regexp")
		if b, err := m.Boot(); !errors.Is(err, want) || b != nil {
			t.Errorf("boot with %q: got %v, want %v and no result", config, err, want)
		}
	}
	m := newMachine("if cpuid -l; then true; fi" + defaultMenuEntry)
	m.Known = map[string]string{"cpuid -l": "yes"}
	if b, err := m.Boot(); !errors.Is(err, ErrUnknown) || b != nil {
		t.Errorf("a word for an exit code: %v", err)
	}
}

// Each configuration runs the same command as in real GRUB. The language rules were compared with grub-emu 2.06.
func TestAsGRUBDoes(t *testing.T) {
	t.Parallel()
	for config, want := range map[string]string{
		"echo a\r\necho b\r":                                 "echo b",
		"x=' b '; echo $x a$x":                               "echo b ab",
		"echo '/boot/*' /boot/\\* a*":                        "echo /boot/* /boot/* a*",
		"set root=(hd0,gpt2); echo $root":                    "echo hd0,gpt2",
		"if [ 0x10 -eq 020 -a 020 -eq 16 ]; then echo y; fi": "echo y",
		"if [ a = b; then true; else echo n; fi":             "echo n",
		"function f { return 3; }\nf; echo $?":               "echo 3",
		"source /none; echo $?":                              "echo 0",
		"echo $cmdpath":                                      "echo (hd0,gpt1)/EFI/BOOT",
		"search --label --set=x boot; echo $x":               "echo hd0,gpt2",
		"probe --set=root x; [ -f /boot/vmlinuz ]; echo $?":  "echo 0",
	} {
		m := newMachine(config + defaultMenuEntry)
		m.Program.Modules = append(m.Program.Modules, "regexp")
		m.Known = map[string]string{"cmdpath": "(hd0,gpt1)/EFI/BOOT", "root": "hd0,gpt2"}
		b, err := m.Boot()
		if err != nil {
			t.Errorf("%q: %v", config, err)
		} else if !slices.ContainsFunc(b.Events, func(e Event) bool { return e.Command && string(e.Data) == want }) {
			t.Errorf("%q does not run %q", config, want)
		}
	}
}

// The default index that selects a submenu does not apply inside it, even with blscfg, where submenus inherit all variables.
func TestDefaultEndsAtItsMenu(t *testing.T) {
	t.Parallel()
	m := newMachine("set default=1\nmenuentry a { true; }\nsubmenu b { menuentry c { linux /boot/vmlinuz c; }; menuentry d { linux /boot/vmlinuz d; }; }\n")
	m.Program.Modules = append(m.Program.Modules, "blscfg")
	if b := mustBoot(t, m); b.Cmdline != "BOOT_IMAGE=/boot/vmlinuz c" {
		t.Errorf("command line = %q, want that of entry c", b.Cmdline)
	}
}

// An empty loop and exponential growth of a variable are refused instead of hanging the prediction.
func TestConfigurationsEnd(t *testing.T) {
	t.Parallel()
	for _, config := range []string{"true; while do done", "x='a '\n" + strings.Repeat("x=\"$x$x\"\n", 20) + "echo $x"} {
		if _, err := newMachine(config + defaultMenuEntry).Boot(); !errors.Is(err, ErrScript) {
			t.Errorf("boot with %.30q: got %v, want ErrScript", config, err)
		}
	}
}
