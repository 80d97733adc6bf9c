package grub

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// call is a command with its arguments.
type call struct {
	name      string
	args      []string
	source    *script
	statement *statement
}

// commands are those that are followed. They return their status.
var commands map[string]func(r *run, c call) (value, error)

func init() { // the commands run others, so the table cannot be made in one expression
	commands = map[string]func(r *run, c call) (value, error){
		"[": test, "test": test, "set": set, "unset": unset, "export": export, "load_env": loadEnv, "source": source, ".": source, "configfile": configFile, "insmod": insmod,
		"menuentry": menuEntry, "submenu": menuEntry, "setparams": setParams, "shift": shift, "return": leave, "break": leave, "continue": leave,
		"search": search, "search.fs_uuid": searchOne, "search.fs_label": searchOne, "search.file": searchOne,
		"linux": linux, "linuxefi": linux, "initrd": initrd, "initrdefi": initrd, "loadfont": loadFont, "blscfg": blsCfg,
		"true": always(true), "false": always(false), "echo": always(true), "clear": always(true), "sleep": always(true),
	}
	for name, sets := range asks {
		commands[name] = func(r *run, c call) (value, error) {
			reason := "the outcome of " + quote(strings.Join(append([]string{name}, c.args...), " "))
			if name == "play" && len(c.args) == 1 {
				return value{}, fmt.Errorf("%w: a tune from a file", ErrUnsupported)
			}
			r.saved = r.saved || name == "save_env"
			for _, variable := range sets(c.args) {
				if slices.Contains([]string{"prefix", "lang", "locale_dir", "theme"}, variable) { // see set
					return value{}, fmt.Errorf("%w: the variable %s from %s", ErrUnsupported, variable, name)
				}
				r.env[variable] = value{unknown: reason}
			}
			return value{unknown: reason}, nil
		}
	}
}

// asks are the commands that ask machine, firmware or disk, and the variables that they set.
var asks = map[string]func(args []string) []string{
	"fwsetup": none, "keystatus": none, "cpuid": none, "hwmatch": func([]string) []string { return []string{"match"} },
	"gptpriority": func(args []string) []string { return args[min(2, len(args)):] },
	"smbios":      options, "probe": options, "regexp": options,
	"terminal_input": none, "terminal_output": none, "serial": none, "terminfo": none, "save_env": none, "background_color": none, "play": none,
}

// quote makes one word of a text, for GRUB and for the shell that people copy it to.
func quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

func none([]string) []string { return nil }

// options are the variables in options such as --set=NAME, --set 1:NAME and -s NAME.
func options(args []string) (names []string) {
	for i, a := range args {
		text, ok := strings.CutPrefix(a, "--set=")
		if (a == "--set" || a == "-s") && i+1 < len(args) {
			text, ok = args[i+1], true
		}
		if ok {
			names = append(names, text[strings.IndexByte(text, ':')+1:])
		}
	}
	return names
}

func always(ok bool) func(*run, call) (value, error) {
	return func(*run, call) (value, error) { return truth(ok), nil }
}

// ignored is missing for the commands that succeed without their file.
func ignored(err error) (value, error) {
	_, err = missing(err)
	return exit(true), err
}

func set(r *run, c call) (value, error) {
	args := c.args
	if len(args) == 0 {
		return exit(true), nil
	}
	name, text, ok := strings.Cut(args[0], "=")
	if !ok {
		return exit(false), nil
	}
	return exit(true), r.set(name, text)
}

func unset(r *run, c call) (value, error) {
	args := c.args
	for _, name := range args[:min(1, len(args))] {
		delete(r.env, name)
		if name != "root" && name != "prefix" { // GRUB only empties these
			delete(r.exported, name)
		}
	}
	return exit(len(args) > 0), nil
}

func export(r *run, c call) (value, error) {
	for _, name := range c.args {
		r.exported[name] = true
	}
	return exit(len(c.args) > 0), nil
}

// missing turns an error about a file into a status, if GRUB finds no file either.
func missing(err error) (value, error) {
	if errors.Is(err, fs.ErrNotExist) {
		return exit(false), nil
	}
	return exit(err == nil), err
}

// loadEnv reads variables from a block of 1024 bytes: lines NAME=VALUE, filled up with #.
func loadEnv(r *run, c call) (value, error) {
	args := c.args
	file, measured := r.env["prefix"].text+"/grubenv", true
	for len(args) > 0 && strings.HasPrefix(args[0], "-") {
		name, text, ok := strings.Cut(args[0], "=")
		switch {
		case name == "--skip-sig" || name == "-s":
			measured = false
		case name == "--file" && ok:
			file = text
		case (name == "--file" || name == "-f") && len(args) > 1:
			file, args = args[1], args[1:]
		default:
			return value{}, fmt.Errorf("%w: load_env %s", ErrUnsupported, args[0])
		}
		args = args[1:]
	}
	if r.saved {
		return value{}, fmt.Errorf("%w: load_env after save_env, which changes the file", ErrUnsupported)
	}
	events := r.boot.Events
	raw, err := r.open(file)
	if err != nil {
		return missing(err)
	}
	if !measured {
		r.boot.Events = events
	}
	const signature = "# GRUB Environment Block\n"
	if !bytes.HasPrefix(raw, []byte(signature)) {
		return exit(false), nil
	}
	for line := range strings.Lines(string(raw[len(signature):])) {
		name, text, ok := strings.Cut(strings.TrimSuffix(line, "\n"), "=")
		if strings.HasPrefix(name, "#") || !ok {
			continue
		}
		if strings.Contains(text, "\\") {
			return value{}, fmt.Errorf("%w: a backslash in %s", ErrUnsupported, file)
		}
		if len(args) == 0 || slices.Contains(args, name) {
			if err := r.set(name, text); err != nil {
				return value{}, err
			}
		}
	}
	return exit(true), nil
}

func source(r *run, c call) (value, error) {
	args := c.args
	if len(args) != 1 {
		return exit(false), nil
	}
	if _, err := r.stat(args[0]); err != nil {
		return ignored(err)
	}
	return exit(true), r.config(args[0])
}

// configFile runs another configuration with its own menu, and starts the default entry of that.
func configFile(r *run, c call) (value, error) {
	args := c.args
	if len(args) != 1 {
		return exit(false), nil
	}
	if _, err := r.stat(args[0]); err != nil {
		return ignored(err)
	}
	inner, err := r.within()
	if err != nil {
		return value{}, err
	}
	outer := r.scope
	r.scope = inner
	defer func() { r.scope = outer }()
	if err := r.config(args[0]); err != nil {
		return value{}, err
	}
	return exit(true), r.menu()
}

func insmod(r *run, c call) (value, error) {
	args := c.args
	if len(args) == 0 {
		return exit(false), nil
	}
	if r.machine.Program.has(args[0]) {
		return exit(true), nil
	}
	file := args[0]
	if strings.IndexAny(file, "/(") != 0 {
		file = r.env["prefix"].text + "/x86_64-efi/" + file + ".mod"
	}
	if _, err := r.stat(file); err != nil {
		return ignored(err)
	}
	return value{}, fmt.Errorf("%w: GRUB reads its module %s from the disk", ErrUnsupported, args[0])
}

// loadFont reads a font. GRUB looks for a name in its own program first, and measures nothing if it is there. If it is not, the disk decides.
func loadFont(r *run, c call) (value, error) {
	args := c.args
	for _, name := range args {
		if !strings.HasPrefix(name, "/") && !strings.HasPrefix(name, "(") {
			if r.machine.Program.Disk && r.machine.Known["loadfont "+strings.Join(args, " ")] != "1" {
				return value{unknown: "whether GRUB's program has the font " + name + ": " + quote("loadfont "+name+"=0") + " says so, and =1 that it has not"}, nil
			}
			name = r.env["prefix"].text + "/fonts/" + name + ".pf2"
		}
		if _, err := r.open(name); err != nil {
			return missing(err)
		}
	}
	return exit(true), nil
}

// menuEntry adds an entry, whose source GRUB reads again when it is started: behind a line that sets its parameters.
func menuEntry(r *run, c call) (value, error) {
	args := c.args
	if c.statement.block == "" {
		return value{}, fmt.Errorf("%w: an entry of the menu without a block", ErrUnsupported)
	}
	e := entry{submenu: c.name == "submenu"}
	for args = args[:len(args)-1]; len(args) > 0; args = args[1:] {
		name, text, ok := strings.Cut(args[0], "=")
		switch name {
		case "--unrestricted":
		case "--class", "--users", "--hotkey", "--id":
			if !ok {
				if args = args[1:]; len(args) == 0 {
					return exit(false), nil
				}
				text = args[0]
			}
			if name == "--id" {
				e.id = text
			}
		default:
			if strings.HasPrefix(name, "--") {
				return value{}, fmt.Errorf("%w: %s at an entry of the menu", ErrUnsupported, name)
			}
			e.args = append(e.args, args[0])
		}
	}
	if len(e.args) == 0 {
		return exit(false), nil
	}
	if e.title = e.args[0]; e.id == "" {
		e.id = e.title
	}
	quoted := make([]string, len(e.args))
	for i, a := range e.args {
		quoted[i] = " " + quote(a)
	}
	e.source = c.source.inside(c.statement, "setparams"+strings.Join(quoted, ""))
	r.entries = append(r.entries, e)
	return exit(true), nil
}

func setParams(r *run, c call) (value, error) {
	r.params = c.args
	return exit(true), nil
}

// number is the argument of shift, return and break.
func number(args []string, otherwise int) (int, bool) {
	if len(args) == 0 {
		return otherwise, true
	}
	n, err := strconv.ParseUint(args[0], 10, 31)
	return int(n), err == nil && len(args) == 1
}

func shift(r *run, c call) (value, error) {
	args := c.args
	n, ok := number(args, 1)
	if !ok || n > len(r.params) {
		return exit(false), nil
	}
	r.params = r.params[n:]
	return exit(true), nil
}

// leave is for return, break and continue.
func leave(r *run, c call) (value, error) {
	args := c.args
	switch c.name {
	case "return":
		r.returned = true
		if len(args) == 0 {
			return r.status, nil
		}
		n, ok := number(args, 0)
		if !ok {
			return failed, nil
		}
		return value{text: strconv.Itoa(n)}, nil
	case "continue":
		r.again = true
	default:
		r.again = false
	}
	n, ok := number(args, 1)
	if ok && n > 0 {
		r.breaks = min(n, r.loops)
	}
	return exit(ok && n > 0), nil
}

// linux loads the kernel, and measures its command line.
func linux(r *run, c call) (value, error) {
	args := c.args
	if len(args) == 0 {
		return exit(false), nil
	}
	before := len(r.boot.Events)
	kernel, err := r.open(args[0])
	if err != nil {
		return missing(err)
	}
	words := make([]string, len(args))
	for i, a := range args {
		words[i] = kernelWord(a)
	}
	cmdline := strings.Join(words, " ")
	r.boot.Events = append(r.boot.Events, Event{Command: true, Subject: "kernel_cmdline: " + cmdline, Data: []byte(cmdline)})
	r.boot.Kernel, r.boot.Initrd, r.boot.Cmdline, r.boot.Before, r.loaded = kernel, nil, "BOOT_IMAGE="+cmdline, before, true
	return exit(true), nil
}

// kernelWord is an argument as it stands in the command line of the kernel.
func kernelWord(a string) string {
	var b strings.Builder
	for i := 0; i < len(a); i++ {
		hex := a[i] == '\\' && i+3 < len(a) && a[i+1] == 'x' && isHex(a[i+2]) && isHex(a[i+3])
		if !hex && strings.IndexByte(`\'"`, a[i]) >= 0 {
			b.WriteByte('\\')
		}
		b.WriteByte(a[i])
	}
	if strings.Contains(a, " ") {
		return `"` + b.String() + `"`
	}
	return b.String()
}

func isHex(c byte) bool { return c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'f' }

// initrd loads the initial file system, which can be of several files.
func initrd(r *run, c call) (value, error) {
	args := c.args
	if !r.loaded || len(args) == 0 {
		return exit(false), nil
	}
	// The files are large, so the events and the whole share one buffer.
	var size int64
	for _, name := range args {
		if info, err := r.stat(name); err == nil && info.Size() <= maxRead-r.read-size {
			size += info.Size() + 3
		}
	}
	all := make([]byte, 0, size)
	for _, name := range args {
		if strings.HasPrefix(name, "newc:") {
			return value{}, fmt.Errorf("%w: an archive that GRUB writes", ErrUnsupported)
		}
		var err error
		if all, err = r.openAfter(append(all, make([]byte, -len(all)&3)...), name); err != nil {
			r.read += size // the buffer counts as read, so that a loop cannot allocate it without end
			return missing(err)
		}
	}
	if len(all) == 0 {
		all = nil
	}
	r.boot.Initrd = all
	return exit(true), nil
}
